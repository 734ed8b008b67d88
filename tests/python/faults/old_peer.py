"""A node exits if a running peer is older than 0.5.0, and leaves its directory unchanged. Prints `ok` at the end.

    PYTHONPATH=tests/python/bucket python3 tests/python/faults/old_peer.py target/release OLD_PROGRAMS

It needs root, for a network namespace. `.ci/long compatibility` builds the old release.
"""

import argparse
import hashlib
import subprocess
from pathlib import Path

from local_cluster import Cluster, Node, enter_namespaces
from processes import PATIENCE_S, environment, scenario_directory, wait_until

# Every process writes its id here when it locks the directory.
LOCK_HOLDER = "LOCK.holder"


def contents(directory: Path) -> dict[str, str]:
    paths = (path for path in directory.rglob("*") if path.name != LOCK_HOLDER)
    return {str(it.relative_to(directory)): hashlib.sha256(it.read_bytes()).hexdigest() if it.is_file() else "" for it in paths}


def produce(cluster: Cluster, value: str) -> None:
    command = [str(cluster.programs / "tidemark"), "-b", cluster.brokers, "produce", "orders"]
    subprocess.run(command, input=value, text=True, env=environment({}), timeout=PATIENCE_S, check=True)


def check_refusal(node: Node, programs: Path) -> None:
    before = contents(node.data)
    assert "format" in before, before
    command = [str(programs / "tidemarkd"), *node.command()[1:]]
    done = subprocess.run(command, capture_output=True, text=True, env=environment({}), timeout=PATIENCE_S)
    assert done.returncode == 1 and "upgrade all nodes to 0.5.0 first" in done.stderr, done
    changed = {name for name, _ in before.items() ^ contents(node.data).items()}
    assert not changed, f"the refused node has changed {sorted(changed)}"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("programs", type=Path, help="the directory with tidemark and tidemarkd")
    parser.add_argument("old", type=Path, help="the programs of a release before 0.5.0")
    arguments = parser.parse_args()
    enter_namespaces()
    with scenario_directory() as directory, Cluster(arguments.old.resolve(), directory / "nodes", directory) as cluster:
        for node in cluster.nodes:
            node.start()
        wait_until("the nodes", lambda: all(node.is_ready() for node in cluster.nodes))
        cluster.await_health()
        cluster.cli("topic", "create", "orders", "--replication-factor=3").check_returncode()
        written = []
        # A killed node has a journal to replay and logs to recover.
        for node, stop in zip(cluster.nodes, (Node.stop, Node.kill), strict=False):
            for number in range(3):
                written.append(f"order {node.number}.{number}")
                produce(cluster, written[-1])
            stop(node)
            check_refusal(node, arguments.programs.resolve())
            node.start()
            wait_until(f"node {node.number} to return with the old release", node.is_ready)
            cluster.await_health()
        assert cluster.cli("consume", "orders", "-e").stdout.splitlines() == written
    print("ok")


if __name__ == "__main__":
    main()
