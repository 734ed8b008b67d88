"""How long producers on their defaults pause when their leader among three nodes is killed or half alive."""

import contextlib
import itertools
import math
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from functools import partial

from clients import LINGER_MS, Client, ClientProcess, Role, client_process
from cluster import NODES_MAX, Cluster, Layout, System, Topic, kafka_classpath
from confluent_kafka import KafkaException
from confluent_kafka.admin import AdminClient
from host import CLONE_NEWNET, CLONE_NEWNS, BenchmarkError, run_tool, unshare
from rounds import SECOND, Options, Variant, alternate, running_clusters, scratch_directory
from tables import Figure, Round, print_results

# Each broker runs with this group id plus its node id, by which the packet filter tells the senders apart.
FIRST_GROUP = 45000
WARM_UP_SECONDS = 8
PAUSES = {Client.JAVA: Figure.JAVA_PAUSE, Client.LIBRDKAFKA: Figure.LIBRDKAFKA_PAUSE}
COLUMNS = (Figure.NEW_LEADER, *PAUSES.values())


@dataclass(frozen=True)
class Fault:
    # Applies the fault to a node for the duration of a block.
    inject: Callable[[Cluster, int], contextlib.AbstractContextManager[None]]
    seconds: int = 70
    records_per_s: int = 20


@contextlib.contextmanager
def killed(cluster: Cluster, victim: int) -> Iterator[None]:
    cluster.kill_node(victim)
    yield


@contextlib.contextmanager
def between(begin: Sequence[str], end: Sequence[str]) -> Iterator[None]:
    run_tool(begin)
    try:
        yield
    finally:
        run_tool(end)


def frozen(cluster: Cluster, victim: int) -> contextlib.AbstractContextManager[None]:
    disk = str(cluster.directory / f"disk-{victim}")
    return between(["fsfreeze", "--freeze", disk], ["fsfreeze", "--unfreeze", disk])


def packet_filter(table: str, priority: int, rules: Sequence[str]) -> contextlib.AbstractContextManager[None]:
    chain = f"chain out {{ type filter hook output priority {priority}; {'; '.join(rules)}; }}"
    return between(["nft", f"table ip {table} {{ {chain}; }}"], ["nft", f"delete table ip {table}"])


def ports(layout: Layout, *nodes: int) -> str:
    return "{" + ",".join(str(layout.port(node, second)) for node in nodes for second in (False, True)) + "}"


def marked_connections(layout: Layout) -> contextlib.AbstractContextManager[None]:
    """Marks each connection with the node that has opened it, so that both of its directions can be dropped."""
    brokers = ports(layout, *layout.nodes)
    rules = [f"meta skgid {FIRST_GROUP + node} tcp dport {brokers} ct mark set {node}" for node in layout.nodes]
    return packet_filter("marks", -1, rules)


def cut_off(cluster: Cluster, victim: int, spares_clients: bool) -> contextlib.AbstractContextManager[None]:
    peers = "ct mark != 0" if spares_clients else ""
    matches = [f"ct mark {victim}", *(f"{peers} tcp {end} {ports(cluster.layout, victim)}" for end in ("sport", "dport"))]
    return packet_filter("fault", 0, [f"{match} drop" for match in matches])


KILL = Fault(killed, seconds=20, records_per_s=200)
HALF_ALIVE = {
    "Hung disk": Fault(frozen),
    "Partial network cut": Fault(partial(cut_off, spares_clients=True)),
    "Silent machine": Fault(partial(cut_off, spares_clients=False)),
}


def leader_at(address: str, topic: Topic) -> int | None:
    """A new client asks only the broker that it is given."""
    admin = AdminClient({"bootstrap.servers": address, "log_level": 0})
    with contextlib.suppress(KafkaException, KeyError):
        leader: int = admin.list_topics(timeout=1).topics[topic.name].partitions[0].leader
        return leader if leader > 0 else None
    return None


def acknowledgements(producer: ClientProcess) -> list[int]:
    count = producer.reply()
    producer.ask("flush")
    producer.times(count)
    return sorted(producer.times(count))


def longest_pause(acknowledged: Sequence[int], fault: range) -> float:
    """In seconds, and infinite if it outlasts the fault. Both arguments have monotonic nanoseconds."""
    if not 0 < acknowledged[0] < fault.start:
        raise BenchmarkError("a producer has failed records, or none before the fault")
    times = [fault.start, *(each for each in acknowledged if each in fault), fault.stop]
    start, end = max(itertools.pairwise(times), key=lambda gap: gap[1] - gap[0])
    return math.inf if end == fault.stop else (end - start) / SECOND


def trial(options: Options, cluster: Cluster, fault: Fault) -> Round:
    topic, layout = cluster.create_topic(1, {"min.insync.replicas": "2"}), cluster.layout
    lasting = 3 if options.is_quick else fault.seconds
    seconds = WARM_UP_SECONDS + lasting + 1
    with contextlib.ExitStack() as cleanup:
        producers = {client: cleanup.enter_context(client_process(client, Role.PRODUCER)) for client in Client}
        for producer in producers.values():
            producer.ask("open", cluster.bootstrap, topic.name, LINGER_MS)
        until = time.monotonic_ns() + seconds * SECOND
        for producer in producers.values():
            producer.tell("send", 0, seconds * fault.records_per_s, fault.records_per_s, until, 1)
        time.sleep(WARM_UP_SECONDS)
        victim, elected = leader_at(layout.address(1), topic), math.inf
        if victim is None:
            raise BenchmarkError("the partition has no leader before the fault")
        span = range(time.monotonic_ns(), time.monotonic_ns() + lasting * SECOND)
        with fault.inject(cluster, victim):
            while time.monotonic_ns() in span:
                if math.isinf(elected) and leader_at(layout.address(victim % layout.size + 1), topic) not in (None, victim):
                    elected = (time.monotonic_ns() - span.start) / SECOND
                time.sleep(0.1)
        pauses = {PAUSES[client]: longest_pause(acknowledgements(producer), span) for client, producer in producers.items()}
    return {Figure.NEW_LEADER: elected} | pauses


def failover(options: Options) -> None:
    """the pause of producers when their leader is killed"""

    def measure(system: System) -> Round:
        with running_clusters(options, [system], NODES_MAX) as (cluster,):
            return trial(options, cluster, KILL)

    variants = [Variant("kill -9", system.name, partial(measure, system)) for system in options.systems()]
    print_results(alternate(options.rounds, variants), COLUMNS)


def trial_on_own_disks(options: Options, system: System, fault: Fault) -> Round:
    layout = Layout(NODES_MAX, options.port)
    with scratch_directory(options.directory) as directory, marked_connections(layout), contextlib.ExitStack() as cleanup:
        for node in layout.nodes:
            image, disk = directory / f"{node}.img", directory / f"disk-{node}"
            disk.mkdir()
            run_tool(["mkfs.ext4", "-q", image, "4G"])
            run_tool(["mount", "-o", "loop,noinit_itable", image, disk])
            cleanup.callback(run_tool, ["umount", disk])
            (disk / "data").mkdir()
            (directory / str(node)).symlink_to(disk / "data")
        cluster = Cluster(system, layout, directory, cleanup)
        for node, command in cluster.commands.items():
            # These are flags of `setpriv`, through which every child is started.
            command[:0] = [f"--regid={FIRST_GROUP + node}", "--keep-groups"]
        cluster.start()
        return trial(options, cluster, fault)


def half_alive(options: Options) -> None:
    """the same for a hung disk, a partial network cut and a silent machine, once each; needs root and nft"""
    titles = options.selected(HALF_ALIVE)
    # Maven cannot download in the new network namespace.
    kafka_classpath()
    unshare(CLONE_NEWNS | CLONE_NEWNET)
    run_tool(["ip", "link", "set", "lo", "up"])
    variants = [
        Variant(title, system.name, partial(trial_on_own_disks, options, system, HALF_ALIVE[title]))
        for title in titles
        for system in options.systems()
    ]
    print_results(alternate(1, variants), COLUMNS)
