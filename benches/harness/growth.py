"""Measures administrative and group operations on one broker at a usual size and at ten times that.

It fails if the CPU time of an operation grows more than its job, or if an operation delays other requests.
"""

import contextlib
import ctypes
import multiprocessing
import statistics
import time
import urllib.request
from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace

from cluster import Cluster
from host import BenchmarkError, process_usage, run_tool, wait_until
from kafka_wire import Acl, Kafka, Member
from rounds import Options, running_clusters
from tables import print_table

FACTOR = 10
# An operation may grow this much more than its job, for caches and for the depth of trees.
TOLERANCE = 3
# Below this, the broker's timers and the probes add as much as the operation takes.
NOISE_MS = 1.0
# How long an operation may delay other requests.
STALL_MS_MAX = 20
REPEATS = 7
# Coordinators look at new metadata a moment after the response. That work belongs to the operation.
SETTLE_SECONDS = 0.12
PROBED_GROUP = "bystander"
COORDINATORS = 16


@dataclass(frozen=True)
class Operation:
    name: str
    # Its argument is a name that only this repetition gets, the same for each operation of a dimension.
    run: Callable[[str], object]
    # Whether it lists everything, so that its job grows with the size.
    is_list: bool = False


@dataclass(frozen=True)
class Dimension:
    name: str
    usual: int
    # Adds the things with these numbers.
    add: Callable[[range], None]
    # In an order in which each can use what those before it have made, and the last ones remove it.
    operations: list[Operation]


@dataclass(frozen=True)
class Cost:
    cpu_ms: float
    stall_ms: float


class Broker:
    def __init__(self, cluster: Cluster) -> None:
        self.cluster, self.port, self.pid = cluster, cluster.layout.port(1), cluster.brokers[1].pid
        self.kafka = Kafka(self.port)

    def get(self, path: str) -> None:
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with opener.open(f"http://{self.cluster.layout.address(1, second=True)}{path}", timeout=120) as response:
            response.read()

    def command(self, *words: str) -> None:
        run_tool(self.cluster.cli(*words))


def chunks(numbers: range, size: int) -> Iterator[range]:
    return (numbers[start : start + size] for start in range(0, len(numbers), size))


def topics(broker: Broker) -> Dimension:
    kafka = broker.kafka

    def add(numbers: range) -> None:
        for chunk in chunks(numbers, 200):
            kafka.create_topics(f"app.team-{number % 100}.topic-{number}" for number in chunk)
        for team in range(100 if numbers.start == 0 else 0):
            kafka.join(Member(f"team-{team}", "member", pattern=rf".*\.team-{team}\..*"))

    operations = [
        Operation("create a topic, beside 100 patterns", lambda name: kafka.create_topics([name])),
        Operation("describe a topic", kafka.metadata),
        Operation("change a setting", kafka.set_retention),
        Operation("add a partition", kafka.add_partition),
        Operation("add an ACL, beside 100 patterns", lambda name: kafka.create_acls([Acl(name, name)])),
        Operation("delete a topic", kafka.delete_topic),
        Operation("list the topics", lambda _: kafka.metadata(None), is_list=True),
        Operation("scrape the metrics", lambda _: broker.get("/metrics"), is_list=True),
    ]
    return Dimension("topics", 500, add, operations)


def acls(broker: Broker) -> Dimension:
    kafka = broker.kafka

    def add(numbers: range) -> None:
        for chunk in chunks(numbers, 500):
            kafka.create_acls(Acl(f"user-{number % 5000}", f"topic-{number // 7}") for number in chunk)

    operations = [
        Operation("add an ACL", lambda name: kafka.create_acls([Acl(name, name)])),
        Operation("find an ACL", lambda name: kafka.describe_acl(Acl(name, name))),
        Operation("delete an ACL", lambda name: kafka.delete_acl(Acl(name, name))),
    ]
    return Dimension("ACLs", 5000, add, operations)


def groups(broker: Broker) -> Dimension:
    kafka = broker.kafka

    def add(numbers: range) -> None:
        for number in numbers:
            kafka.commit(f"group-{number}", PROBED_GROUP)

    operations = [
        Operation("commit for a new group", lambda name: kafka.commit(name, PROBED_GROUP)),
        Operation("fetch its offsets", kafka.fetch_offsets),
        Operation("`group describe`", lambda name: broker.command("group", "describe", name)),
        Operation("delete a group", kafka.delete_group),
        Operation("list the groups", lambda _: kafka.list_groups(), is_list=True),
        Operation("`group list`", lambda _: broker.command("group", "list"), is_list=True),
        Operation("the console's groups", lambda _: broker.get("/console/api/groups"), is_list=True),
    ]
    return Dimension("groups", 300, add, operations)


def members(broker: Broker) -> Dimension:
    """The group has as many partitions as members. An assignment covers all of them, so it counts as a list."""
    kafka = broker.kafka

    def member(name: str) -> Member:
        return Member("large", name, pattern="part-.*")

    def add(numbers: range) -> None:
        kafka.create_topics([f"part-{numbers.start}"], partitions=len(numbers))
        for number in numbers:
            kafka.join(member(f"member-{number}"))

    operations = [
        Operation("join a group at rest", lambda name: kafka.join(member(name)), is_list=True),
        Operation("leave it", lambda name: kafka.leave(member(name)), is_list=True),
        Operation("`group describe`", lambda _: broker.command("group", "describe", "large"), is_list=True),
    ]
    return Dimension("members", 200, add, operations)


DIMENSIONS = {build.__name__: build for build in (topics, acls, groups, members)}


def probe(port: int, longest: ctypes.c_double) -> None:
    kafka = Kafka(port)
    while True:
        began = time.monotonic()
        kafka.api_versions()
        kafka.fetch_offsets(PROBED_GROUP)
        longest.value = max(longest.value, time.monotonic() - began)
        time.sleep(0.0005)


@contextlib.contextmanager
def probing(port: int) -> Iterator[ctypes.c_double]:
    """Yields the longest time in seconds that another client has waited, which the caller may reset."""
    longest = multiprocessing.RawValue(ctypes.c_double, 0)
    prober = multiprocessing.get_context("fork").Process(target=probe, args=(port, longest), daemon=True)
    prober.start()
    try:
        wait_until(lambda: longest.value > 0, "the first probe")
        yield longest
        if not prober.is_alive():
            raise BenchmarkError("a probe has failed")
    finally:
        prober.kill()
        prober.join()


def measure(broker: Broker, dimension: Dimension, size: int, repeats: int) -> list[Cost]:
    """The probes take CPU time themselves, so each operation runs once without them, and once with them."""

    def cpu_ms(run: Callable[[str], object], name: str) -> float:
        before = process_usage(broker.pid).cpu
        run(name)
        time.sleep(SETTLE_SECONDS)
        return (process_usage(broker.pid).cpu - before) / 1e6

    def stall_ms(run: Callable[[str], object], name: str) -> float:
        longest.value = 0
        run(name)
        time.sleep(SETTLE_SECONDS)
        return longest.value * 1000

    def medians(take: Callable[[Callable[[str], object], str], float]) -> list[float]:
        names = [f"{take.__name__}-{size}-{repeat}" for repeat in range(repeats)]
        return [statistics.median(take(operation.run, name) for name in names) for operation in dimension.operations]

    idle_ms = statistics.median(cpu_ms(str, "") for _ in range(repeats))
    cpu = medians(cpu_ms)
    with probing(broker.port) as longest:
        stalls = medians(stall_ms)
    return [Cost(max(used - idle_ms, 0), stall) for used, stall in zip(cpu, stalls, strict=True)]


@contextlib.contextmanager
def running_broker(options: Options, is_secured: bool) -> Iterator[Broker]:
    settings = {
        "network-threads": 1,
        # The members send no heartbeats.
        "group-session-timeout": "30m",
        **({"anonymous-local-metrics": "true"} if is_secured else {}),
    }
    with running_clusters(options, [replace(options.builds[0], settings=settings, is_secured=is_secured)], size=1) as (cluster,):
        broker = Broker(cluster)
        broker.kafka.create_topics([PROBED_GROUP])
        names = [f"warm-up-{number}" for number in range(10 * COORDINATORS)]
        wait_until(lambda: all(map(broker.kafka.has_coordinator, names)), "the coordinators")
        yield broker


def report(dimension: Dimension, size: int, usual: list[Cost], large: list[Cost]) -> list[str]:
    """Returns the operations that grow or stall."""
    rows, flagged = [], []
    for operation, before, after in zip(dimension.operations, usual, large, strict=True):
        growth = max(after.cpu_ms, NOISE_MS) / max(before.cpu_ms, NOISE_MS)
        if growth > TOLERANCE * (FACTOR if operation.is_list else 1) or after.stall_ms > STALL_MS_MAX:
            flagged.append(f"{operation.name} ({dimension.name})")
        rows.append([operation.name, *(f"{figure:.1f}" for figure in (before.cpu_ms, after.cpu_ms, growth, after.stall_ms))])
    sizes = [f"CPU among {each:,} {dimension.name}, ms" for each in (size, size * FACTOR)]
    print_table(["Operation"], [*sizes, "Growth", "Delay of others, ms"], rows)
    return flagged


def check(options: Options) -> None:
    """the cost of operations among ten times as many topics, ACLs, groups or members"""
    flagged, repeats = [], 1 if options.is_quick else REPEATS
    for name in options.selected(DIMENSIONS):
        # ACLs need a secured broker, and the console would then need a login.
        with running_broker(options, is_secured=name != "groups") as broker:
            dimension = DIMENSIONS[name](broker)
            size = options.scaled(dimension.usual)
            dimension.add(range(size))
            usual = measure(broker, dimension, size, repeats)
            dimension.add(range(size, size * FACTOR))
            flagged += report(dimension, size, usual, measure(broker, dimension, size * FACTOR, repeats))
    if flagged and not options.is_quick:
        raise BenchmarkError(f"these operations grow faster than their job, or delay other requests: {'; '.join(flagged)}")
