"""One run of a load against a cluster, and the figures derived from it."""

import itertools
import math
import time
from bisect import bisect_left
from collections.abc import Sequence
from dataclasses import dataclass

from clients import ClientPair
from cluster import Cluster
from disk import Device, IoCgroup
from host import BenchmarkError, ProcessUsage, anonymous_rss, cpu_count, idle_time, process_usage

VALUE_BYTES = 1024
SECOND = 10**9
# A thread or a machine that is busy for this share of the time is a bottleneck.
SATURATED = 0.9
# The JVMs count as warm when their JIT compilers use less than this share of the machine.
JIT_QUIET = 0.05
# Percentiles come from an evenly spaced sample of at most this many records, because sorting millions takes seconds.
LATENCY_SAMPLES = 250_000
RUN_IDS = itertools.count()

Metrics = dict[str, float]


class NothingMeasured(BenchmarkError):
    """A round gave no figures, but the cluster and the clients can go on."""


class Stalled(NothingMeasured):
    """The producer made no progress during the measured time."""


@dataclass(frozen=True)
class Load:
    # Records per second; 0 is unthrottled.
    rate: int
    max_records: int
    # Records go to this many partitions in turn; with 0, their keys decide.
    partitions: int = 0


@dataclass(frozen=True)
class Trace:
    """When each record of a run was sent, acknowledged and received, by sequence number. 0 means never."""

    sent: Sequence[int]
    acknowledged: Sequence[int]
    received: Sequence[int]
    duplicates: int
    # How many batches the producer sent; 0 if it cannot tell.
    batches: int = 0


@dataclass(frozen=True)
class Snapshot:
    """Cumulative counters at one moment."""

    time: int
    idle: int
    brokers: list[ProcessUsage]
    producer: ProcessUsage
    consumer: ProcessUsage
    device_writes: tuple[int, int] | None
    cgroup_writes: int | None


def percentile(ordered: Sequence[int], percent: int) -> int:
    """By the nearest-rank method."""
    return ordered[math.ceil(len(ordered) * percent / 100) - 1]


def verify(trace: Trace) -> None:
    if unacknowledged := trace.acknowledged.count(0):
        raise BenchmarkError(f"{unacknowledged} of {len(trace.sent)} records were not acknowledged")
    if missing := trace.received.count(0):
        first = trace.received.index(0)
        raise BenchmarkError(f"{missing} of {len(trace.sent)} acknowledged records were not consumed; the first is {first}")


def trace_metrics(trace: Trace, start: int, end: int) -> Metrics:
    """Rates count the events within the window. Latencies cover the records sent within it, however late they arrived."""
    seconds = (end - start) / SECOND
    acknowledged = sum(start <= at < end for at in trace.acknowledged)
    first, last = bisect_left(trace.sent, start), bisect_left(trace.sent, end)
    # An odd step does not keep hitting the same position in batches or polls whose size is a power of two.
    window = slice(first, last, math.ceil((last - first) / LATENCY_SAMPLES) | 1)
    if not acknowledged or first == last:
        raise Stalled(f"no record was sent and acknowledged within {seconds:.1f} s; raise --seconds")
    metrics = {
        "seconds": seconds,
        "records_per_s": acknowledged / seconds,
        "mb_per_s": acknowledged * VALUE_BYTES / 1e6 / seconds,
        "consumed_per_s": sum(start <= at < end for at in trace.received) / seconds,
        "verified_records": len(trace.sent),
        "duplicates": trace.duplicates,
    }
    if trace.batches:
        metrics["records_per_batch"] = len(trace.sent) / trace.batches
    for name, times in (("ack", trace.acknowledged), ("end_to_end", trace.received)):
        latencies = sorted(done - sent for sent, done in zip(trace.sent[window], times[window], strict=True))
        metrics |= {f"{name}_p{percent}_ms": percentile(latencies, percent) / 1e6 for percent in (50, 99)}
    return metrics


def usage_metrics(before: Snapshot, after: Snapshot, records_per_s: float, cpus: int) -> Metrics:
    """CPU per record excludes JIT compilation, which a long-running JVM does not pay."""
    elapsed = after.time - before.time
    seconds, brokers = elapsed / SECOND, len(after.brokers)
    groups = {
        "broker": list(zip(before.brokers, after.brokers, strict=True)),
        "producer": [(before.producer, after.producer)],
        "consumer": [(before.consumer, after.consumer)],
    }
    jit = {name: sum(new.jit - old.jit for old, new in pairs) for name, pairs in groups.items()}
    cpu = {name: sum(new.cpu - old.cpu for old, new in pairs) - jit[name] for name, pairs in groups.items()}
    capacity = elapsed * cpus
    busy = capacity - (after.idle - before.idle)
    metrics = {f"{name}_cpu_us": spent / 1e3 / (records_per_s * seconds) for name, spent in cpu.items()}
    metrics |= {
        "busy_share": busy / capacity,
        "clients_share": (cpu["producer"] + cpu["consumer"]) / capacity,
        "brokers_share": cpu["broker"] / capacity,
        "jit_share": sum(jit.values()) / capacity,
        "other_share": max(busy - sum(cpu.values()) - sum(jit.values()), 0) / capacity,
        "producer_thread_share": max(
            (now - before.producer.runnable.get(thread, 0)) / elapsed for thread, now in after.producer.runnable.items()
        ),
    }
    if before.device_writes and after.device_writes:
        metrics["device_writes_per_s"] = (after.device_writes[0] - before.device_writes[0]) / brokers / seconds
        metrics["device_mb_per_s"] = (after.device_writes[1] - before.device_writes[1]) / 1e6 / brokers / seconds
    if before.cgroup_writes is not None and after.cgroup_writes is not None:
        metrics["cgroup_writes_per_s"] = (after.cgroup_writes - before.cgroup_writes) / brokers / seconds
    return metrics


def bottleneck(metrics: Metrics, cap: int | None) -> str:
    """What limited an unthrottled run."""
    if cap and metrics["cgroup_writes_per_s"] >= SATURATED * cap:
        return "IOPS cap"
    # Checked before the producer's threads, because on a saturated machine any of them may be waiting for a CPU.
    if metrics["busy_share"] >= SATURATED:
        return "CPU, mostly clients" if metrics["clients_share"] > metrics["brokers_share"] else "CPU, mostly brokers"
    return "client" if metrics["producer_thread_share"] >= SATURATED else "brokers"


def general_caveats(metrics: Metrics) -> list[str]:
    """Reasons to distrust a run of any load."""
    checks = {
        "too short for a steady state at this latency": metrics["ack_p50_ms"] / 1e3 > metrics["seconds"] / 2,
        "JIT compilers were still busy": metrics["jit_share"] > 2 * JIT_QUIET,
        "other processes or the kernel used over 20% of the CPUs": metrics["other_share"] > 0.2,
    }
    return [text for text, applies in checks.items() if applies]


def caveats(metrics: Metrics, rate: int, seconds: float) -> list[str]:
    """Reasons to distrust a timed run with a consumer."""
    checks = {
        "the rate was not sustained": metrics["records_per_s"] < 0.95 * rate,
        "the consumer fell behind": metrics["consumed_per_s"] < 0.9 * metrics["records_per_s"],
        "shortened by --disk-gib": metrics["seconds"] < 0.9 * seconds,
        "records were consumed twice": metrics["duplicates"] > 0,
    }
    return [text for text, applies in checks.items() if applies] + general_caveats(metrics)


@dataclass(frozen=True)
class Rig:
    """A cluster, a producer and a consumer that are connected to one topic, and the counters around them."""

    cluster: Cluster
    clients: ClientPair
    device: Device | None
    cgroups: Sequence[IoCgroup]

    def prime(self, partitions: int) -> None:
        """Sends a record through each partition: afterwards all logs exist and the consumer is fetching from them."""
        self.start(Load(0, partitions, partitions), until=2**62)
        self.finish()

    def exercise(self, load: Load, seconds: float) -> tuple[int, float]:
        """Returns how many records were sent, and the share of the CPUs that JIT compilers used meanwhile."""
        before = self.snapshot()
        self.start(load, until=before.time + int(seconds * SECOND))
        count = len(self.finish().sent)
        return count, usage_metrics(before, self.snapshot(), count / seconds, cpu_count())["jit_share"]

    def run(self, load: Load, ramp: float, seconds: float) -> Metrics:
        """Applies a load for `ramp + seconds`, and measures the last `seconds`."""
        producer = self.clients.producer
        # The producer continues for a moment, so that the window ends under load.
        self.start(load, until=time.monotonic_ns() + int((ramp + seconds + 0.1) * SECOND))
        if producer.has_reply(ramp):
            self.finish()
            raise NothingMeasured("the round used all its disk space during the ramp-up; raise --disk-gib")
        before = self.snapshot()
        producer.has_reply(seconds)
        after = self.snapshot()
        memory = sum(anonymous_rss(broker.pid) for broker in self.cluster.brokers) / len(self.cluster.brokers)
        metrics = trace_metrics(self.finish(), before.time, after.time)
        return metrics | usage_metrics(before, after, metrics["records_per_s"], cpu_count()) | {"broker_rss_mib": memory / 2**20}

    def start(self, load: Load, until: int) -> None:
        run = next(RUN_IDS)
        self.clients.consumer.ask("expect", run, load.max_records)
        self.clients.producer.tell("send", run, load.max_records, load.rate, until, load.partitions)

    def finish(self) -> Trace:
        producer, consumer = self.clients.producer, self.clients.consumer
        self.cluster.check_alive()
        count = producer.reply()
        batches = producer.ask("flush")
        sent, acknowledged = producer.times(count), producer.times(count)
        duplicates = consumer.ask("collect", count)
        trace = Trace(sent, acknowledged, consumer.times(count), duplicates, batches)
        verify(trace)
        return trace

    def snapshot(self) -> Snapshot:
        self.cluster.check_alive()
        return Snapshot(
            time=time.monotonic_ns(),
            idle=idle_time(),
            device_writes=self.device.writes() if self.device else None,
            cgroup_writes=sum(cgroup.writes() for cgroup in self.cgroups) if self.cgroups else None,
            producer=process_usage(self.clients.producer.pid),
            consumer=process_usage(self.clients.consumer.pid),
            brokers=[process_usage(broker.pid) for broker in self.cluster.brokers],
        )
