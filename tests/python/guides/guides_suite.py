"""Runs the examples of the guides for application developers, with the commands that their pages show. Prints `ok` at the end.

    PYTHONPATH=tests/python/bucket:tests/python/gateway python3 tests/python/guides/guides_suite.py target/release java go

It needs confluent-kafka, and Maven, Go or npm for their guides. `.ci/long guides` runs all four.
"""

import argparse
import copy
import time
from pathlib import Path

from guide_checks import failed_delivery, own_tests, produce_and_consume, queues, schemas, transactions
from guide_project import Project
from guide_traffic import CHECKER
from nodes import Site
from processes import scenario_directory


def check_guide(site: Site, guide: str) -> None:
    project = Project(site, guide)
    project.build()

    with site.nodes("secured", 3, is_secured=True) as nodes:
        nodes.create_user(CHECKER, "--admin")
        for section in ("Connect", "Authenticate"):
            assert not project.prepare(section, nodes)
        # In the order of the page, so that no example has the ACLs of a later one.
        for check in (produce_and_consume, failed_delivery, transactions, schemas, queues):
            print(f"{guide}: {check.__name__}", flush=True)
            began = time.monotonic()
            check(project, nodes)
            print(f"  {time.monotonic() - began:.0f} s")

    print(f"{guide}: without security", flush=True)
    plain = copy.copy(project)
    with site.nodes("plain") as nodes:
        (site.directory / "plain.conf").write_text(f"bootstrap.servers={nodes.brokers}\n")
        plain.variables = project.variables | {"KAFKA_CONFIG": "plain.conf"}
        plain.variables |= {"SPRING_PROFILES_ACTIVE": "default", "SPRING_KAFKA_BOOTSTRAP_SERVERS": nodes.brokers}
        schemas(plain, nodes)

    print(f"{guide}: own_tests", flush=True)
    own_tests(project)
    assert not project.unused_sections, f"no check runs the commands of {project.unused_sections}"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("programs", type=Path, help="the directory with tidemark and tidemarkd")
    parser.add_argument("guides", choices=("java", "python", "go", "nodejs"), nargs="+")
    arguments = parser.parse_args()
    for guide in arguments.guides:
        began = time.monotonic()
        with scenario_directory() as directory:
            check_guide(Site(arguments.programs.resolve(), directory, ""), guide)
        print(f"{guide}: {time.monotonic() - began:.0f} s", flush=True)
    print("ok")


if __name__ == "__main__":
    main()
