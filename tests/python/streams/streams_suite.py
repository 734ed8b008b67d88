"""Kafka Streams with its own group protocol (KIP-1071), on Tidemark and on Apache Kafka. `.ci/long streams` runs all scenarios.

    export PYTHONPATH=target/long/python:tests/python/bucket:tests/python/mirror
    python3 tests/python/streams/streams_suite.py target/release static-member

Kafka's results are saved in a file, and Kafka runs only the scenarios that the file lacks. In a report of differences, `-` marks
Kafka's lines and `+` Tidemark's. It needs confluent-kafka, a JDK, Maven and OpenSSL.
"""

import argparse
import contextlib
import dataclasses
import faulthandler
import json
import shutil
import sys
import time
import traceback
from collections.abc import Callable, Iterator
from pathlib import Path

import edges
import group_tools
from application import Rig
from failures import control, failures
from jvm import Jvm
from systems import LONG_SESSION_MS, SHORT_SESSION_MS, OnKafka, OnTidemark, System
from third_party import ROOT
from transcript import Transcript, compare

SCENARIOS: dict[str, Callable[[Rig], None]] = {
    "groups": group_tools.groups,
    "settings": group_tools.settings,
    "missing-source": edges.missing_source,
    "copartitioning": edges.copartitioning,
    "no-create": edges.no_create,
    "no-access": edges.no_access,
    "shutdown": edges.shutdown,
    "switch": edges.switch,
    "changed-topology": edges.changed_topology,
    "pattern": edges.pattern,
    "source-as-changelog": edges.source_as_changelog,
    "static-member": edges.static_member,
    "growth": edges.growth,
    "control": control,
    "failures": failures,
}
STREAMS_PROTOCOL_ONLY = ("groups", "settings")
OUTPUT = ROOT / "target/long/streams"
DEADLINE_S = 600


def run(programs: Path | None, names: list[str], protocol: str) -> Iterator[tuple[str, Transcript | None]]:
    """Runs on Kafka if there are no programs. A scenario that fails has no transcript. All but `failures` share a cluster."""
    label = "tidemark" if programs else "kafka"
    for has_kills in (False, True):
        if not (chosen := [name for name in names if (name == "failures") == has_kills]):
            continue
        directory = OUTPUT / (f"{label}-failures" if has_kills else label)
        shutil.rmtree(directory, ignore_errors=True)
        directory.mkdir(parents=True)
        with contextlib.ExitStack() as stack:
            faulthandler.dump_traceback_later(DEADLINE_S, exit=True)
            session_ms = SHORT_SESSION_MS if has_kills else LONG_SESSION_MS
            system: System
            if programs:
                system = OnTidemark(directory, stack, session_ms, programs)
            else:
                system = OnKafka(directory, stack, session_ms, has_kills)
            jvm = Jvm(directory / "jvm.log", system.operator_file, stack)
            for name in chosen:
                faulthandler.dump_traceback_later(DEADLINE_S, exit=True)
                began, rig = time.monotonic(), Rig(system, jvm, directory, protocol, contextlib.ExitStack())
                try:
                    with rig.stack:
                        SCENARIOS[name](rig)
                except Exception:
                    traceback.print_exc()
                    print(f"{name} on {label}: FAILED after {list(rig.transcript.steps)[-1:]}; see {directory}", flush=True)
                    yield name, None
                else:
                    print(f"{name} on {label}: ran in {time.monotonic() - began:.0f} s", flush=True)
                    yield name, rig.transcript


def save(path: Path, transcripts: dict[str, Transcript]) -> None:
    path.write_text(json.dumps({name: dataclasses.asdict(it) for name, it in transcripts.items()}, indent=1) + "\n")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("programs", help="the directory with tidemark and tidemarkd, or `kafka` to run only Kafka, and again")
    parser.add_argument("scenarios", nargs="*", help=f"some of: {', '.join(SCENARIOS)} [default: all]")
    parser.add_argument("--protocol", choices=["streams", "classic"], default="streams", help="the applications' group.protocol")
    parser.add_argument("--saved", type=Path, help="Kafka's results [default: target/long/streams/kafka-PROTOCOL.json]")
    arguments = parser.parse_intermixed_args()
    if unknown := set(arguments.scenarios) - SCENARIOS.keys():
        parser.error(f"unknown scenarios: {', '.join(unknown)}")
    names, only_kafka = arguments.scenarios or list(SCENARIOS), arguments.programs == "kafka"
    if arguments.protocol == "classic":
        if unfit := [name for name in arguments.scenarios if name in STREAMS_PROTOCOL_ONLY]:
            parser.error(f"these scenarios need the streams protocol: {', '.join(unfit)}")
        names = [name for name in names if name not in STREAMS_PROTOCOL_ONLY]
    saved = arguments.saved or OUTPUT / f"kafka-{arguments.protocol}.json"
    kafka = {name: Transcript(**it) for name, it in json.loads(saved.read_text()).items()} if saved.exists() else {}
    failed, tidemark = [], {}
    for name, transcript in run(None, [name for name in names if only_kafka or name not in kafka], arguments.protocol):
        if transcript is None:
            failed.append(name)
            continue
        kafka[name] = transcript
        save(saved, kafka)
    names = [] if only_kafka else [name for name in names if name not in failed]
    for name, transcript in run(Path(arguments.programs).resolve(), names, arguments.protocol):
        if transcript is None:
            failed.append(name)
            continue
        tidemark[name] = transcript
        save(OUTPUT / f"tidemark-{arguments.protocol}.json", tidemark)
        if reports := compare(name, kafka[name], transcript):
            print(f"{name} DIFFERS from Kafka:", *reports, sep="\n", flush=True)
            failed.append(name)
    if failed:
        sys.exit(f"failed: {' '.join(failed)}")
    print("ok")


if __name__ == "__main__":
    main()
