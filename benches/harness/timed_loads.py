"""Stock clients that send keyed records of 1 KiB for a fixed time, and record when each is sent, acknowledged and consumed."""

import contextlib
import itertools
import time
from bisect import bisect_left
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial

from clients import LINGER_MS, Client, ClientProcess, Role, client_process
from cluster import Cluster
from host import BenchmarkError
from rounds import PEERS, SECOND, Meter, Options, Variant, alternate, running_clusters, warm_up
from tables import COSTS, NOISE, Figure, Round, percentiles, print_ratios, print_results

UNTHROTTLED = 0
# Sizes the clients' arrays for an unthrottled load, which ends early if it is faster.
RATE_MAX = 500_000
# Rates and latencies leave out this share of a round, during which the producer's buffer fills.
RAMP = 0.1
WARM_UP_ROUND_SECONDS = 5
RUN_IDS = itertools.count()
LATENCIES = (Figure.ACK_P50, Figure.ACK_P99, Figure.END_TO_END_P50, Figure.END_TO_END_P99)


@dataclass(frozen=True)
class Load:
    rate: int
    seconds: int
    partitions: int = 12
    client: Client = Client.JAVA
    linger_ms: int = LINGER_MS


@dataclass(frozen=True)
class Trace:
    """Times in nanoseconds by sequence number. 0 means never."""

    sent: Sequence[int]
    acknowledged: Sequence[int]
    received: Sequence[int]

    def verify(self) -> None:
        for times, what in ((self.acknowledged, "acknowledged"), (self.received, "consumed")):
            if missing := times.count(0):
                raise BenchmarkError(f"{missing} of {len(self.sent)} records were not {what}")

    def figures(self) -> Round:
        start = self.sent[0] + int(RAMP * (self.sent[-1] - self.sent[0]))
        first = bisect_left(self.sent, start)

        def latencies(times: Sequence[int]) -> Iterator[float]:
            return ((done - sent) / 1e6 for sent, done in zip(self.sent[first:], times[first:], strict=True))

        return {
            Figure.RATE: sum(at >= start for at in self.acknowledged) * SECOND / (max(self.acknowledged) - start),
            **percentiles(latencies(self.acknowledged), Figure.ACK_P50, Figure.ACK_P99),
            **percentiles(latencies(self.received), Figure.END_TO_END_P50, Figure.END_TO_END_P99),
        }


@dataclass(frozen=True)
class ClientPair:
    producer: ClientProcess
    consumer: ClientProcess

    @contextlib.contextmanager
    def connected(self, cluster: Cluster, load: Load) -> Iterator[None]:
        """To a new topic. A record goes through each partition first, so that all logs exist and are being fetched."""
        with cluster.temporary_topic(load.partitions) as topic:
            self.producer.ask("open", cluster.bootstrap, topic.name, load.linger_ms)
            self.consumer.ask("open", cluster.bootstrap, topic.name)
            self.send(load.partitions, UNTHROTTLED, seconds=600, partitions=load.partitions)
            self.finish()
            yield
            self.producer.ask("close")
            self.consumer.ask("close")

    def start(self, options: Options, load: Load) -> None:
        seconds = 1 if options.is_quick else load.seconds
        self.send((load.rate or options.scaled(RATE_MAX)) * seconds, load.rate, seconds, partitions=0)

    def send(self, records: int, rate: int, seconds: int, partitions: int) -> None:
        run = next(RUN_IDS)
        self.consumer.ask("expect", run, records)
        self.producer.tell("send", run, records, rate, time.monotonic_ns() + seconds * SECOND, partitions)

    def finish(self) -> Trace:
        count = self.producer.reply()
        self.producer.ask("flush")
        sent, acknowledged = self.producer.times(count), self.producer.times(count)
        if duplicates := self.consumer.ask("collect", count):
            raise BenchmarkError(f"{duplicates} records were consumed twice")
        trace = Trace(sent, acknowledged, self.consumer.times(count))
        trace.verify()
        return trace

    def pids(self) -> list[int]:
        return [self.producer.pid, self.consumer.pid]


@contextlib.contextmanager
def client_pairs() -> Iterator[dict[Client, ClientPair]]:
    with contextlib.ExitStack() as cleanup:
        yield {client: ClientPair(*(cleanup.enter_context(client_process(client, role)) for role in Role)) for client in Client}


def apply(options: Options, pairs: Mapping[Client, ClientPair], cluster: Cluster, load: Load) -> Round:
    pair = pairs[load.client]
    with pair.connected(cluster, load):
        meter = Meter(cluster.directory, cluster.pids(), pair.pids())
        pair.start(options, load)
        trace = pair.finish()
        return meter.costs(len(trace.sent)) | trace.figures()


def warm_up_jvms(options: Options, pairs: Mapping[Client, ClientPair], clusters: Sequence[Cluster], rate: int) -> None:
    """An unthrottled load compiles most code soonest, and the measured rate the rest."""
    loads = {"peak": Load(UNTHROTTLED, WARM_UP_ROUND_SECONDS), "fixed rate": Load(rate, WARM_UP_ROUND_SECONDS)}
    for cluster in clusters:
        run = partial(apply, options, pairs, cluster)
        warm_up(options, (Variant(title, cluster.system.name, partial(run, load)) for title, load in loads.items()))


def compare(options: Options, size: int, cases: Mapping[str, Load], figures: Sequence[Figure]) -> None:
    titles = options.selected(cases)
    with client_pairs() as pairs, running_clusters(options, options.systems(), size) as clusters:
        warm_up_jvms(options, pairs, clusters, max(load.rate for load in cases.values()))
        variants = [
            Variant(title, cluster.system.name, partial(apply, options, pairs, cluster, cases[title]))
            for title in titles
            for cluster in clusters
        ]
        results = alternate(options.rounds, variants)
    print_results(results, [*figures, Figure.MEMORY, *NOISE])
    print_ratios(results, PEERS, figures)


def three_nodes(options: Options) -> None:
    """three replicas, at the peak rate and at fixed rates"""
    loads = {
        "peak": Load(UNTHROTTLED, seconds=5),
        "2,000 records/s": Load(2000, seconds=12),
        # Longer than a cycle of the journal, so that the device bytes include both writes.
        "5,000 records/s": Load(5000, seconds=32),
    }
    cases = {
        f"{partitions:,} partitions, {title}": replace(load, partitions=options.scaled(partitions))
        for partitions in (12, 1000)
        for title, load in loads.items()
    }
    compare(options, 3, cases, [*COSTS, Figure.END_TO_END_P50, Figure.END_TO_END_P99])


def latency(options: Options) -> None:
    """latency at 2,000 records/s on one broker"""
    cases = {
        f"{client.value}, linger.ms={linger_ms}": Load(2000, seconds=12, client=client, linger_ms=linger_ms)
        for client in Client
        for linger_ms in (0, LINGER_MS)
    }
    compare(options, 1, cases, [Figure.RATE, *LATENCIES, Figure.CPU])


QUIET = Load(200, seconds=10, partitions=1, client=Client.LIBRDKAFKA, linger_ms=0)
BUSY = {
    "Alone": None,
    "Beside 30,000 records/s": Load(30_000, QUIET.seconds),
    "Beside an unthrottled producer": Load(UNTHROTTLED, QUIET.seconds),
}


def beside(options: Options, pairs: Mapping[Client, ClientPair], cluster: Cluster, load: Load | None) -> Round:
    if load is None:
        return apply(options, pairs, cluster, QUIET)
    quiet, busy = pairs[QUIET.client], pairs[load.client]
    with quiet.connected(cluster, QUIET), busy.connected(cluster, load):
        meter = Meter(cluster.directory, cluster.pids(), quiet.pids() + busy.pids())
        busy.start(options, load)
        quiet.start(options, QUIET)
        measured, other = quiet.finish(), busy.finish()
        costs = meter.costs(len(measured.sent) + len(other.sent))
    return costs | measured.figures() | {Figure.BUSY_RATE: other.figures()[Figure.RATE]}


def quiet_topic(options: Options) -> None:
    """the latency of 200 records/s on one broker, beside 12 busy partitions"""
    titles = options.selected(BUSY)
    with client_pairs() as pairs, running_clusters(options, options.systems(), size=1) as clusters:
        warm_up_jvms(options, pairs, clusters, QUIET.rate)
        variants = [
            Variant(title, cluster.system.name, partial(beside, options, pairs, cluster, BUSY[title]))
            for title in titles
            for cluster in clusters
        ]
        results = alternate(options.rounds, variants)
    print_results(results, [*LATENCIES, Figure.BUSY_RATE, *NOISE])
    print_ratios(results, PEERS, [*LATENCIES, Figure.BUSY_RATE])
