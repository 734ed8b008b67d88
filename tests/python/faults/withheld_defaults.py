"""An edit of `topic_defaults` that awaits confirmation takes effect under no release. Prints `ok` at the end.

    PYTHONPATH=tests/python/bucket python3 tests/python/faults/withheld_defaults.py target/release OLD_PROGRAMS

It needs root, for a network namespace. `.ci/long compatibility` builds the old release.
"""

import argparse
import json
from collections.abc import Iterable
from pathlib import Path
from typing import Any

from local_cluster import Cluster, Node, enter_namespaces
from processes import scenario_directory, wait_until

KEPT_MS, EDITED_MS = "2592000000", "1000"


def restart(nodes: Iterable[Node], programs: Path, retention_ms: str) -> None:
    for node in nodes:
        node.stop()
        node.cluster.programs = programs
        node.start(f"--topic-defaults=retention_ms={retention_ms}")
        wait_until(f"node {node.number}", node.is_ready)
        node.cluster.await_health()


def retention(cluster: Cluster) -> Any:
    done = cluster.cli("cluster", "defaults", "--all", "-o", "json")
    done.check_returncode()
    return next(it for it in json.loads(done.stdout)["defaults"] if it["name"] == "retention_ms")


def check_withheld_by_old_controller(cluster: Cluster) -> None:
    """Only a controller of 0.5.0 makes the edited value the configured one."""

    def is_agreed() -> bool:
        shown = retention(cluster)
        assert shown["value"] == KEPT_MS, shown
        return ["configuration", EDITED_MS] in shown["overrides"]

    wait_until("the agreement", is_agreed)
    assert cluster.cli("consume", "orders", "-e").stdout == "first\n"


def rollback(cluster: Cluster, new: Path, old: Path) -> None:
    restart(cluster.nodes, new, EDITED_MS)
    wait_until("the note", lambda: "of brokers [1, 2, 3] is withheld" in cluster.cli("cluster", "health").stdout)
    restart(cluster.nodes, old, EDITED_MS)


def mixed_cluster(cluster: Cluster, new: Path, old: Path) -> None:
    """The one upgraded node completes the agreement, and is not the active controller when it returns."""
    restart(cluster.nodes[:2], old, EDITED_MS)
    restart(cluster.nodes[2:], new, EDITED_MS)


def delayed_raise(new: Path, old: Path) -> None:
    """While the raise from level 3 waits for a node, an operator changes a topic, and the upgraded node restarts."""
    dormant = f"--topic-defaults=retention_ms={EDITED_MS}"
    with scenario_directory() as directory, Cluster(old, directory / "nodes", directory, size=5) as cluster:
        for node in cluster.nodes:
            node.start(dormant, "--initial-feature-level=3")
        wait_until("the nodes", lambda: all(node.is_ready() for node in cluster.nodes))
        cluster.await_health()
        cluster.cli("topic", "create", "orders", "untouched", "--replication-factor=5").check_returncode()
        active = json.loads(cluster.cli("cluster", "info", "-o", "json").stdout)["controller_id"]
        absent, upgraded, *_ = (node for node in cluster.nodes if node.number != active)
        absent.stop()
        cluster.programs = new
        for _ in range(2):
            upgraded.stop()
            upgraded.start(dormant)
            wait_until("the wait for the node", lambda: f"node {absent.number} is down" in upgraded.output())
        cluster.programs = old
        cluster.cli("topic", "alter", "orders", f"--set=retention_ms={KEPT_MS}").check_returncode()
        absent.start(dormant)
        wait_until("the raise", upgraded.is_ready)
        cluster.await_health()
        settings = json.loads(cluster.cli("topic", "describe", "orders", "-o", "json").stdout)["topics"][0]["settings"]
        assert KEPT_MS in json.dumps(settings), settings
        assert retention(cluster)["value"] != EDITED_MS


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("programs", type=Path, help="the directory with tidemark and tidemarkd")
    parser.add_argument("old", type=Path, help="the programs of 0.5.0")
    arguments = parser.parse_args()
    new, old = arguments.programs.resolve(), arguments.old.resolve()
    enter_namespaces()
    for edit in (rollback, mixed_cluster):
        with scenario_directory() as directory, Cluster(old, directory / "nodes", directory) as cluster:
            for node in cluster.nodes:
                node.start(f"--topic-defaults=retention_ms={KEPT_MS}")
            wait_until("the nodes", lambda: all(node.is_ready() for node in cluster.nodes))
            cluster.await_health()
            wait_until("the first value", lambda: retention(cluster)["value"] == KEPT_MS)
            cluster.cli("topic", "create", "orders", "--replication-factor=3").check_returncode()
            cluster.cli("produce", "orders", "--value=first").check_returncode()
            edit(cluster, new, old)
            check_withheld_by_old_controller(cluster)
            confirmation = ("cluster", "defaults", "--unset", "retention_ms")
            assert cluster.cli(*confirmation).returncode != 0, "it needs consent"
            cluster.cli(*confirmation, "--yes").check_returncode()
            wait_until("the confirmed value", lambda: retention(cluster)["value"] == EDITED_MS)
    delayed_raise(new, old)
    print("ok")


if __name__ == "__main__":
    main()
