"""What all scenarios share: their options, the order of rounds, and the costs of one."""

import contextlib
import resource
import sys
import tempfile
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

from cluster import CLUSTER_PORTS, Cluster, Kafka, Layout, System, Tidemark
from disk import Device, sync_filesystem
from host import BenchmarkError, anonymous_rss, cpu_count, idle_time, process_usage
from tables import Figure, Results, Round, number

SECOND = 10**9
# A JVM counts as warm when JIT compilers use less than this percentage of the machine.
JIT_QUIET = 5
WARM_UP_SECONDS_MAX = 120
QUICK_DIVISOR = 200
# For `print_ratios`.
PEERS = {"Tidemark ÷ Kafka": ("Tidemark", "Kafka"), "Tidemark ÷ baseline": ("Tidemark", "Baseline")}


@dataclass(frozen=True)
class Options:
    # The build to measure, and then the baseline if there is one.
    builds: list[Tidemark]
    with_kafka: bool
    is_quick: bool
    rounds: int
    # Selects the cases whose title contains it.
    only: str
    directory: Path
    port: int

    def systems(self) -> list[System]:
        return [*self.builds, *([Kafka()] if self.with_kafka else [])]

    def scaled(self, size: int) -> int:
        return max(size // QUICK_DIVISOR, 1) if self.is_quick else size

    def selected(self, titles: Iterable[str]) -> list[str]:
        known = list(titles)
        if chosen := [title for title in known if self.only in title]:
            return chosen
        raise BenchmarkError(f"--only matches none of these cases: {'; '.join(known)}")


@contextlib.contextmanager
def scratch_directory(parent: Path) -> Iterator[Path]:
    with tempfile.TemporaryDirectory(prefix="bench-", dir=parent) as name:
        yield Path(name)


@contextlib.contextmanager
def running_clusters(options: Options, systems: Sequence[System], size: int) -> Iterator[list[Cluster]]:
    """They run side by side, so that their rounds can alternate."""
    with contextlib.ExitStack() as cleanup:
        clusters = []
        for index, system in enumerate(systems):
            directory = cleanup.enter_context(scratch_directory(options.directory))
            clusters.append(Cluster(system, Layout(size, options.port + index * CLUSTER_PORTS), directory, cleanup))
            clusters[-1].start()
        yield clusters


@dataclass(frozen=True)
class Variant:
    """A row of a table."""

    case: str
    system: str
    measure: Callable[[], Round]

    def run(self, stage: str) -> Round:
        figures = self.measure()
        shown = "; ".join(f"{figure.value} {number(value)}" for figure, value in figures.items())
        print(f"{stage}, {self.case}, {self.system}: {shown}", file=sys.stderr, flush=True)
        return figures


def warm_up(options: Options, variants: Iterable[Variant]) -> None:
    """Runs each variant once, and again while JIT compilers are busy and time is left."""
    deadline = time.monotonic() + WARM_UP_SECONDS_MAX
    for variant in () if options.is_quick else variants:
        while variant.run("warm-up")[Figure.JIT] >= JIT_QUIET and time.monotonic() < deadline:
            pass


def alternate(rounds: int, variants: Sequence[Variant]) -> Results:
    """Every other round is in reverse order, so that no system always follows the same one."""
    results: Results = {}
    for index in range(rounds):
        for variant in reversed(variants) if index % 2 else variants:
            results.setdefault(variant.case, {}).setdefault(variant.system, []).append(variant.run(f"round {index + 1}"))
    return results


@dataclass(frozen=True)
class Counters:
    """Cumulative values at one moment. Times are in nanoseconds, and those of brokers and clients include the JIT's."""

    time: int
    idle: int
    brokers: int
    brokers_jit: int
    clients: int
    clients_jit: int
    device_bytes: int | None


def costs(before: Counters, after: Counters, records: int, cpus: int) -> Round:
    """The brokers' CPU time excludes JIT compilation, which a long-running JVM does not pay."""
    capacity = (after.time - before.time) * cpus
    brokers, brokers_jit = after.brokers - before.brokers, after.brokers_jit - before.brokers_jit
    others = capacity - (after.idle - before.idle) - brokers - (after.clients - before.clients)
    figures = {
        Figure.CPU: (brokers - brokers_jit) / 1e3 / records,
        Figure.JIT: 100 * (brokers_jit + after.clients_jit - before.clients_jit) / capacity,
        Figure.OTHERS: 100 * max(others, 0) / capacity,
    }
    if before.device_bytes is not None and after.device_bytes is not None:
        figures[Figure.DEVICE_BYTES] = (after.device_bytes - before.device_bytes) / records
    return figures


class Meter:
    """Measures from one sync of the file system to another, so that bytes which stay in the page cache count too."""

    def __init__(self, directory: Path, brokers: Sequence[int], clients: Sequence[int] = ()) -> None:
        self.directory, self.brokers, self.clients = directory, brokers, clients
        self.device = Device.holding(directory)
        self.start = self.read()

    def read(self) -> Counters:
        sync_filesystem(self.directory)
        brokers, clients = ([process_usage(pid) for pid in pids] for pids in (self.brokers, self.clients))
        # This process and the children that have ended are clients too.
        own = map(resource.getrusage, (resource.RUSAGE_SELF, resource.RUSAGE_CHILDREN))
        return Counters(
            time=time.monotonic_ns(),
            idle=idle_time(),
            brokers=sum(each.cpu for each in brokers),
            brokers_jit=sum(each.jit for each in brokers),
            clients=sum(each.cpu for each in clients) + int(sum(each.ru_utime + each.ru_stime for each in own) * SECOND),
            clients_jit=sum(each.jit for each in clients),
            device_bytes=self.device.written_bytes() if self.device else None,
        )

    def costs(self, records: int) -> Round:
        memory = max(map(anonymous_rss, self.brokers)) / 2**20
        return costs(self.start, self.read(), records, cpu_count()) | {Figure.MEMORY: memory}
