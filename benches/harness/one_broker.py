"""One broker of each system under Kafka's own producer test on its defaults."""

import contextlib
from collections.abc import Sequence
from dataclasses import dataclass, replace
from functools import partial

import kafka_tools
from cluster import Cluster, Durability, Kafka
from disk import loop_volume
from host import BenchmarkError
from rounds import PEERS, Meter, Options, Variant, alternate, running_clusters, scratch_directory, warm_up
from tables import COSTS, NOISE, Figure, Round, print_ratios, print_results

COLUMNS = (*COSTS, Figure.MEMORY, *NOISE)
VOLUME_MB_PER_S = 40
# The journal may use a sixteenth of the volume, and should have its default size.
VOLUME_GIB = 17
RATIOS = {
    "Both fsync": ("Tidemark, fsync", "Kafka, fsync"),
    "Neither does": ("Tidemark, no fsync", "Kafka, no fsync"),
    "Defaults: only Tidemark does": ("Tidemark, fsync", "Kafka, no fsync"),
    "Tidemark ÷ baseline, fsync": ("Tidemark, fsync", "Baseline, fsync"),
    "Tidemark ÷ baseline, no fsync": ("Tidemark, no fsync", "Baseline, no fsync"),
}


@dataclass(frozen=True)
class Workload:
    record_bytes: int
    partitions: int
    records: int


MAIN_CASE = "1 KiB, 12 partitions"
CASES = {
    MAIN_CASE: Workload(1024, 12, 600_000),
    "100 B, 12 partitions": Workload(100, 12, 4_000_000),
    "1 KiB, 1 partition": Workload(1024, 1, 300_000),
}


def produce(options: Options, cluster: Cluster, load: Workload, durability: Durability | None) -> Round:
    """Without a durability, the system's default applies."""
    records = options.scaled(load.records)
    with cluster.temporary_topic(load.partitions, durability and cluster.system.topic_settings(durability)) as topic:
        first = cluster.end_offsets(topic)
        meter = Meter(cluster.directory, cluster.pids())
        rate = kafka_tools.produce(cluster, topic, records, "--record-size", load.record_bytes)
        figures = {Figure.RATE: rate} | meter.costs(records)
        if (stored := cluster.end_offsets(topic) - first) != records:
            raise BenchmarkError(f"{cluster.system.name} stored {stored} records, but {records} were sent")
    return figures


def warm_up_kafka(options: Options, variants: Sequence[Variant]) -> None:
    """Only Kafka needs it, because the producer is a new JVM in every round."""
    warm_up(options, (each for each in variants if each.system.startswith(Kafka.name)))


def compare(options: Options) -> None:
    """Kafka's producer test: both fsync, neither does, and the defaults"""
    cases = options.selected(CASES)
    with running_clusters(options, options.systems(), size=1) as clusters:
        variants = [
            Variant(case, f"{cluster.system.name}, {mode.value}", partial(produce, options, cluster, CASES[case], mode))
            for case in cases
            for mode in Durability
            for cluster in clusters
        ]
        warm_up_kafka(options, variants)
        results = alternate(options.rounds, variants)
    print_results(results, COLUMNS)
    print_ratios(results, RATIOS, COSTS)


def sustainable(figures: Round, mb_per_s: int) -> Round:
    """The page cache hides the volume's limit for gigabytes, which is longer than a round."""
    return figures | {Figure.RATE: min(figures[Figure.RATE], mb_per_s * 1e6 / figures[Figure.DEVICE_BYTES])}


def limited_volume(options: Options) -> None:
    """the same with default settings, on a volume of 40 MB/s; needs root"""
    case, load = f"{MAIN_CASE}, {VOLUME_MB_PER_S} MB/s", replace(CASES[MAIN_CASE], records=350_000)

    def measure(cluster: Cluster) -> Round:
        return sustainable(produce(options, cluster, load, None), VOLUME_MB_PER_S)

    with contextlib.ExitStack() as cleanup:
        volume = cleanup.enter_context(loop_volume(cleanup.enter_context(scratch_directory(options.directory)), VOLUME_GIB))
        clusters = cleanup.enter_context(running_clusters(replace(options, directory=volume.directory), options.systems(), 1))
        for cluster in clusters:
            volume.cgroup.add(cluster.brokers[1].pid)
        variants = [Variant(case, cluster.system.name, partial(measure, cluster)) for cluster in clusters]
        warm_up_kafka(options, variants)
        with volume.limited(VOLUME_MB_PER_S):
            results = alternate(options.rounds, variants)
    print_results(results, COLUMNS)
    print_ratios(results, PEERS, COSTS)
