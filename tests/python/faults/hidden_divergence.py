"""A follower rejoins although corrupt batches hide where its log diverges: `hidden_divergence.py PROGRAMS`.

It needs what `lost_marker.py` needs."""

import sys
from pathlib import Path

from local_cluster import Cluster, enter_namespaces
from lost_marker import batch_positions, done, elect_uncleanly, report
from processes import scenario_directory

SHARED = 5
CORRUPT = slice(2, 7)


def produce(cluster: Cluster, name: str, offsets: range) -> None:
    for offset in offsets:
        done(cluster, "produce", "orders", f"--value={name}-{offset}")


def rejoins(cluster: Cluster, log_start: int) -> None:
    follower, leader, _ = cluster.nodes
    done(cluster, "topic", "create", "orders", "--partitions=1", "--replication-factor=1", "--set=min_insync_replicas=1")
    done(cluster, "partition", "move", "orders", "--to=1,2", "--yes")
    produce(cluster, "shared", range(SHARED))
    leader.stop()
    produce(cluster, "lost", range(SHARED, 8))
    follower.stop()
    leader.start()
    report(cluster, "no leader can be elected for orders/0")
    elect_uncleanly(cluster)
    produce(cluster, "new", range(SHARED, 9))
    done(cluster, "topic", "trim", "orders", f"--before={log_start}", "--yes")

    segment = next(follower.data.glob("topics/orders/0/*.log"))
    data, positions = segment.read_bytes(), batch_positions(segment)
    start, end = positions[CORRUPT.start], positions[CORRUPT.stop]
    segment.write_bytes(data[:start] + b"\xff" * (end - start) + data[end:])
    follower.start()
    cluster.await_health()
    leader.stop()
    expected = [f"{'shared' if offset < SHARED else 'new'}-{offset}" for offset in range(log_start, 9)]
    assert done(cluster, "consume", "orders", "--exit-at-end").split() == expected


def main() -> None:
    enter_namespaces()
    # The leader has deleted some of the corrupt records that both had, all of them, or more.
    for log_start in (SHARED - 1, SHARED, SHARED + 1):
        with scenario_directory() as directory, Cluster(Path(sys.argv[1]).resolve(), directory, directory) as cluster:
            for node in cluster.nodes:
                node.start()
            cluster.await_health()
            rejoins(cluster, log_start)
    print("ok")


if __name__ == "__main__":
    main()
