"""Runs scenarios with real brokers and Kafka clients against an object store on loopback. Prints `ok` at the end.

    python3 tests/python/bucket/suite.py target/debug moto round-trip faults

It needs confluent-kafka and moto[s3]; `.ci/long bucket` installs those and the other stores.
"""

import argparse
import faulthandler
import json
import re
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from backlog import backlog
from disaster import disaster
from doubles import Proxy, serving
from mishaps import faults
from pipelines import applications
from processes import environment
from site_rig import Site
from stores import BUCKET, STORES
from tiering import boundary, round_trip

DEADLINE_S = 900
LOG_LINES_SHOWN = 40


def contract(site: Site) -> None:
    """The crate's tests of a store.

    They need the proxy too: moto's conditional writes are not atomic, and a busy Azurite resets connections that are reused.
    """
    variables = site.endpoint | site.store.credentials | {"TIDEMARK_TEST_BUCKET_URL": site.url}
    command = ["cargo", "test", "--quiet", "-p", "tidemark-bucket", "--test", "bucket", "store::"]
    done = subprocess.run(command, env=environment(variables), stdout=subprocess.PIPE, text=True)
    print(done.stdout, end="")
    done.check_returncode()
    assert re.search(r"test result: ok\. [1-9]", done.stdout), "no test matches `store::`"


SCENARIOS = {"contract": contract, "round-trip": round_trip, "boundary": boundary, "faults": faults, "disaster": disaster}
SCENARIOS |= {"backlog": backlog, "applications": applications}
NEED_JAVA = {"boundary", "applications"}


def run(programs: Path, store_name: str, scenario: str, java: list[str], directory: Path) -> None:
    with STORES[store_name](directory) as store, serving((proxy := Proxy(store.port, store.turn)).respond) as port:
        url, secrets = f"{store.scheme}://{BUCKET}/some/prefix", [secret.encode() for secret in store.secrets]
        site = Site(programs, directory, store, proxy, store.endpoint(port), url, java, secrets)
        SCENARIOS[scenario](site)
        if scenario != "contract":
            site.check_secrecy()


def show_logs(directory: Path) -> None:
    for log in sorted([*directory.glob("*.log"), *directory.glob("*.out")]):
        lines = [line[:400] for line in log.read_text(errors="replace").splitlines() if " DEBUG " not in line]
        print(f"--- {log.name}", *lines[-LOG_LINES_SHOWN:], sep="\n", file=sys.stderr)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("programs", type=Path, help="the directory with tidemark and tidemarkd")
    parser.add_argument("store", choices=STORES)
    parser.add_argument("scenarios", choices=SCENARIOS, nargs="+")
    parser.add_argument("--java", type=json.loads, default=[], help="the command that runs `tidemark.Main`, as JSON")
    arguments = parser.parse_args()
    if NEED_JAVA & set(arguments.scenarios) and not arguments.java:
        parser.error("`boundary` and `applications` need --java; `cargo test object_stores::` and `.ci/long bucket` run them")
    for scenario in arguments.scenarios:
        faulthandler.dump_traceback_later(DEADLINE_S, exit=True)
        began = time.monotonic()
        with tempfile.TemporaryDirectory() as directory:
            try:
                run(arguments.programs.resolve(), arguments.store, scenario, arguments.java, Path(directory))
            except BaseException:
                show_logs(Path(directory))
                raise
        print(f"{scenario} on {arguments.store}: {time.monotonic() - began:.0f} s", flush=True)
    print("ok")


if __name__ == "__main__":
    main()
