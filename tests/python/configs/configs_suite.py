"""Runs scenarios for topic defaults and for Kafka's config and group requests, with real brokers. Prints `ok` at the end.

    PYTHONPATH=tests/python/bucket:tests/python/gateway python3 tests/python/configs/configs_suite.py target/debug dynamic

It needs `confluent-kafka`. `cargo test topic_defaults::` installs it and runs everything.
"""

import argparse
import faulthandler
from pathlib import Path

from accepted_requests import classic_joins, heartbeats, invalid_names, oldest_acls, replaced_settings, reported_settings
from default_scenarios import configured, dead_letters, dynamic, large_batches, permissions
from moved_topics import copied, mirrored, restored
from nodes import Site
from processes import scenario_directory

DEADLINE_S = 600
DEFAULTS = (dynamic, large_batches, configured, dead_letters, permissions, restored, mirrored, copied)
REQUESTS = (heartbeats, classic_joins, invalid_names, oldest_acls, replaced_settings, reported_settings)
SCENARIOS = {it.__name__: it for it in DEFAULTS + REQUESTS}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("programs", type=Path, help="the directory with tidemark and tidemarkd")
    parser.add_argument("scenarios", choices=SCENARIOS, nargs="+")
    arguments = parser.parse_args()
    for scenario in arguments.scenarios:
        faulthandler.dump_traceback_later(DEADLINE_S, exit=True)
        with scenario_directory() as directory:
            SCENARIOS[scenario](Site(arguments.programs.resolve(), directory, ""))
    print("ok")


if __name__ == "__main__":
    main()
