"""Runs scenarios for the schema registry and the HTTP and gRPC API, with real brokers and clients. Prints `ok` at the end.

    PYTHONPATH=tests/python/bucket python3 tests/python/gateway/gateway_suite.py target/debug routes records

It needs the packages of `requirements.txt`. `cargo test gateway::` and `.ci/long serializers` install and run everything.
"""

import argparse
import faulthandler
import time
from collections.abc import Callable, Mapping
from pathlib import Path

from generated import generated, generated_widely, upgraded
from guards import hosts, limits, rights
from lost_leader import failover
from nodes import Site
from pages import browser, starting
from processes import scenario_directory
from record_routes import grpcurl, records
from registry_cases import cases
from registry_races import deletions, hidden_reference, paged_export
from registry_routes import readable, routes
from rest_proxy import proxy
from serializers import others, python

DEADLINE_S = 600
SCENARIOS = {
    it.__name__: it for it in (routes, readable, records, rights, hosts, limits, browser, failover, python, others, grpcurl)
}
SCENARIOS |= {it.__name__: it for it in (starting, cases, proxy, generated, generated_widely, upgraded)}
SCENARIOS |= {it.__name__: it for it in (deletions, hidden_reference, paged_export)}


def run(scenarios: Mapping[str, Callable[[Site], None]], description: str | None) -> None:
    parser = argparse.ArgumentParser(description=description)
    parser.add_argument("programs", type=Path, help="the directory with tidemark and tidemarkd")
    parser.add_argument("scenarios", choices=scenarios, nargs="+")
    parser.add_argument("--jars", default="", help="for `others`: the class path of tests/java/registry")
    parser.add_argument("--seeds", type=int, default=40, help="for `generated_widely` and `upgraded`: how many schemas")
    parser.add_argument("--previous", type=Path, help="for `upgraded`: the programs of the previous release")
    arguments = parser.parse_args()
    for scenario in arguments.scenarios:
        faulthandler.dump_traceback_later(DEADLINE_S, exit=True)
        began = time.monotonic()
        with scenario_directory() as directory:
            site = Site(arguments.programs.resolve(), directory, arguments.jars, arguments.seeds, arguments.previous)
            scenarios[scenario](site)
        print(f"{scenario}: {time.monotonic() - began:.0f} s", flush=True)
    print("ok")


if __name__ == "__main__":
    run(SCENARIOS, __doc__)
