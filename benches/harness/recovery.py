"""How long a broker that was killed under load takes to start with a cold page cache."""

import time
from dataclasses import dataclass
from functools import partial

from cluster import Cluster
from disk import evict
from host import BenchmarkError, child, run_tool, wait_until
from rounds import Options, Variant, alternate, running_clusters
from tables import Figure, Results, Round, print_results


@dataclass(frozen=True)
class Data:
    """Records have 1 KiB."""

    records: int
    partitions: int
    batch_bytes: int
    # The kills are spread evenly up to this many records after a start.
    records_before_kill: int


CASES = {
    "4,096 MiB, 4 partitions, 64 KiB batches": Data(4096 << 10, 4, 64 << 10, 128 << 10),
    "256 MiB, 500 partitions, 16 KiB batches": Data(256 << 10, 500, 16 << 10, 600 << 10),
}


class Crashes:
    def __init__(self, options: Options, cluster: Cluster, data: Data) -> None:
        self.cluster, self.kills = cluster, 0
        self.step = options.scaled(data.records_before_kill) // options.rounds
        self.topic = cluster.create_topic(options.scaled(data.partitions))
        self.produce = partial(cluster.cli, "bench", "produce", "--topic", self.topic.name, "--batch-bytes", data.batch_bytes)
        run_tool(self.produce("--records", options.scaled(data.records)))

    def kill_and_start(self) -> Round:
        cluster, topic = self.cluster, self.topic
        self.kills += 1
        wanted = cluster.end_offsets(topic) + self.kills * self.step
        with child(self.produce("--duration", "10m"), cluster.directory / "producer.log"):
            wait_until(lambda: cluster.end_offsets(topic) >= wanted, "the records before the kill", interval=0.02)
            committed = cluster.end_offsets(topic)
            cluster.kill_node(1)
        evict(cluster.directory)
        began = time.monotonic()
        cluster.start_node(1)
        wait_until(lambda: cluster.has_logged_ready(1), "the broker to start", interval=0.002)
        ready_ms = (time.monotonic() - began) * 1000
        if (stored := cluster.end_offsets(topic)) < committed:
            raise BenchmarkError(f"the broker has {stored} of {committed} committed records after the kill")
        return {Figure.READY: ready_ms}


def restart(options: Options) -> None:
    """the start of a broker that was killed under load, with a cold page cache"""
    results: Results = {}
    for title in options.selected(CASES):
        with running_clusters(options, options.builds, size=1) as clusters:
            variants = [Variant(title, it.system.name, Crashes(options, it, CASES[title]).kill_and_start) for it in clusters]
            results |= alternate(options.rounds, variants)
    print_results(results, [Figure.READY])
