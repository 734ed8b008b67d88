"""Migrations from real Kafka releases with real applications, failovers and an upgrade. `.ci/long migration` runs all scenarios.

    PYTHONPATH=target/long/python:tests/python/bucket python3 tests/python/mirror/mirror_suite.py target/release flink

It needs confluent-kafka, a JDK, Maven, Go and OpenSSL.
"""

import argparse
import contextlib
import faulthandler
import sys
import tempfile
from pathlib import Path

from cutover import connect, consumers, flink
from migration import page
from mirror_rig import Rig
from moved_address import dns, failover_consumers, switch
from same_inputs import compacted_across_leaders, same_inputs
from share_defaults import share_defaults
from source_kinds import kafka_2_6, kafka_3_9, kafka_4_4, oauth
from standby import failover, failover_behind, failover_unanswered
from upgraded_mirror import upgrade
from way_back import way_back

SCENARIOS = {
    "page": page,
    "way-back": way_back,
    "flink": flink,
    "connect": connect,
    "consumers": consumers,
    "same-inputs": same_inputs,
    "compacted-across-leaders": compacted_across_leaders,
    "failover": failover,
    "failover-behind": failover_behind,
    "failover-unanswered": failover_unanswered,
    "failover-consumers": failover_consumers,
    "failover-ahead": lambda rig: failover_consumers(rig, is_ahead=True),
    "switch": switch,
    "switch-to-higher-epochs": lambda rig: switch(rig, is_copy_higher=True),
    "dns": dns,
    "dns-to-higher-epochs": lambda rig: dns(rig, is_copy_higher=True),
    "kafka-2.6": kafka_2_6,
    "kafka-3.9": kafka_3_9,
    "kafka-4.4": kafka_4_4,
    "oauth": oauth,
    "share-defaults": share_defaults,
    "upgrade": upgrade,
}
DEADLINE_S = 900
LOG_LINES_SHOWN = 30


def show_logs(directory: Path) -> None:
    for log in sorted([*directory.glob("*.log"), *directory.glob("*/tidemark-?.log")]):
        lines = [line[:400] for line in log.read_text(errors="replace").splitlines() if " DEBUG " not in line]
        print(f"--- {log.relative_to(directory)}", *lines[-LOG_LINES_SHOWN:], sep="\n", file=sys.stderr)


def absolute(path: str) -> Path:
    return Path(path).resolve()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("programs", type=absolute, help="the directory with tidemark and tidemarkd")
    parser.add_argument("scenarios", nargs="*", help=f"some of: {', '.join(SCENARIOS)} [default: all]")
    parser.add_argument("--previous", type=absolute, help="for `upgrade`: the programs of the previous release")
    parser.add_argument("--oldest-source", type=absolute, help="for `upgrade`: the programs of release 0.3.0")
    parser.add_argument("--keep", type=Path, help="a directory in which data and logs are kept")
    arguments = parser.parse_args()
    if unknown := set(arguments.scenarios) - SCENARIOS.keys():
        parser.error(f"unknown scenarios: {', '.join(unknown)}")
    for name in arguments.scenarios or SCENARIOS:
        faulthandler.dump_traceback_later(DEADLINE_S, exit=True)
        with contextlib.ExitStack() as stack:
            kept = arguments.keep and tempfile.mkdtemp(prefix=f"{name}-", dir=arguments.keep)
            directory = Path(kept or stack.enter_context(tempfile.TemporaryDirectory())).resolve()
            try:
                SCENARIOS[name](Rig(directory, arguments.programs, arguments.previous, arguments.oldest_source, stack))
            except BaseException:
                show_logs(directory)
                raise
        print(f"{name}: ok", flush=True)


if __name__ == "__main__":
    main()
