"""Consumers and producers with default settings that keep running while their address moves to the promoted cluster."""

import contextlib
import json
import threading
from collections import Counter

from applications import PARTITIONS, await_values, write
from clusters import NODES, Kafka, Settings, Tidemark
from confluent_kafka import Consumer, ConsumerGroupTopicPartitions, KafkaError, TopicPartition
from confluent_kafka.admin import AdminClient
from cutover import orders
from mirror_rig import Rig
from processes import HOST, reserve_port, wait_until
from standby import Failover, Java, Librdkafka, Relay, send, write_batches
from third_party import class_path, java_scenarios

MODES = ("subscribe", "assign")


class Followers:
    """Java's and librdkafka's consumers, subscribed and assigned. By default, an invalid position skips to the end."""

    def __init__(self, rig: Rig, bootstrap: str) -> None:
        self.java = {
            f"java-{mode}": rig.start(
                f"follow-{mode}", [*java_scenarios(), "follow", bootstrap, "orders", f"follow-java-{mode}", mode]
            )
            for mode in MODES
        }
        self.librdkafka: dict[str, list[str]] = {f"librdkafka-{mode}": [] for mode in MODES}
        self.ended: set[tuple[str, int]] = set()
        for mode in MODES:
            stop = threading.Event()
            thread = threading.Thread(target=self.follow, args=(bootstrap, mode, stop), daemon=True)
            thread.start()
            rig.stack.callback(thread.join)
            rig.stack.callback(stop.set)
        for java in self.java.values():
            java.await_output("ready\n")
        wait_until("librdkafka's consumers", lambda: len(self.ended) == len(MODES) * PARTITIONS)

    def follow(self, bootstrap: str, mode: str, stop: threading.Event) -> None:
        name = f"librdkafka-{mode}"
        settings = {"bootstrap.servers": bootstrap, "group.id": f"follow-{name}", "enable.partition.eof": True, "log_level": 2}
        with contextlib.closing(Consumer(settings)) as consumer:
            if mode == "assign":
                consumer.assign([TopicPartition("orders", partition) for partition in range(PARTITIONS)])
            else:
                consumer.subscribe(["orders"])
            while not stop.is_set():
                if (message := consumer.poll(0.2)) is None:
                    continue
                if not message.error():
                    self.librdkafka[name].append(message.value().decode())
                elif message.error().code() == KafkaError._PARTITION_EOF:
                    self.ended.add((mode, message.partition()))

    def received(self) -> dict[str, list[str]]:
        assert all(java.process.poll() is None for java in self.java.values()), "a Java consumer has ended"
        of_java = {name: [words[0] for words in java.lines("record")] for name, java in self.java.items()}
        return of_java | {name: list(values) for name, values in self.librdkafka.items()}

    def await_received(self, expected: list[str]) -> None:
        def missing() -> dict[str, list[str]]:
            return {client: [it for it in expected if it not in values] for client, values in self.received().items()}

        try:
            wait_until("the consumers", lambda: not any(missing().values()))
        except AssertionError as error:
            error.add_note(f"not received: {missing()}")
            raise

    def await_committed(self, settings: Settings, ends: int) -> None:
        """Until the offsets of each group add up to `ends`."""
        admin = AdminClient(settings)

        def committed(group: str) -> int:
            offsets = admin.list_consumer_group_offsets([ConsumerGroupTopicPartitions(group)])[group].result()
            return sum(it.offset for it in offsets.topic_partitions)

        wait_until("the groups' offsets", lambda: all(committed(f"follow-{client}") == ends for client in self.received()))

    def check_not_repeated(self, committed: list[str]) -> None:
        """Later records may be repeated, because the consumers have to join their groups again."""
        counts = {client: Counter(values) for client, values in self.received().items()}
        repeated = {client: [it for it in committed if count[it] > 1] for client, count in counts.items()}
        assert not any(repeated.values()), f"repeated: {repeated}"


def write_directly(settings: Settings, label: str) -> list[str]:
    records = orders(label)
    write(settings, "orders", records)
    return [value for _, value in records]


def raise_epochs(cluster: Tidemark) -> None:
    """Moves the leader of each partition more often than the source's has moved."""
    for _ in range(2):
        for node in NODES:
            cluster.cli("partition", "transfer-leader", "orders", "--to", str(node))


def switch(rig: Rig, is_copy_higher: bool = False) -> None:
    """A planned switch between two Tidemark clusters. The standby has new records when the consumers arrive."""
    pair = Failover(rig)
    if is_copy_higher:
        raise_epochs(pair.standby)
    followers = Followers(rig, pair.bootstrap)
    committed = write_batches(pair.old, "third")
    followers.await_received(committed)
    followers.await_committed(pair.reader, len(pair.expected + committed))
    for relay in pair.relays.values():
        relay.move(reserve_port())
    backlog = write_directly({"bootstrap.servers": ",".join(pair.primary.brokers), "log_level": 2}, "backlog")
    pair.standby.cli("mirror", "promote", "east")
    waiting = write_directly(pair.reader, "waiting")
    pair.move_address()
    followers.await_received(committed + backlog + waiting + write_batches(pair.old, "fourth"))
    followers.check_not_repeated(committed)


def failover_consumers(rig: Rig, is_ahead: bool = False) -> None:
    """The consumers' positions have the primary's leader epochs. If they are ahead, the standby has other records there."""
    pair = Failover(rig)
    followers = Followers(rig, pair.bootstrap)
    committed = write_batches(pair.old, "third")
    followers.await_received(committed)
    followers.await_committed(pair.reader, len(pair.expected + committed))
    if is_ahead:
        for node in NODES:
            pair.standby.kill(node)
        followers.await_received(write_batches(pair.old, "uncopied"))
    pair.kill_primary()
    if is_ahead:
        pair.standby.start(*NODES)
    pair.standby.cli("mirror", "promote", "east", "--force", "--yes")
    waiting = write_directly(pair.reader, "waiting")
    pair.move_address()
    followers.await_received(committed + waiting + write_batches(pair.old, "fourth"))
    followers.check_not_repeated(committed)


class BehindRelay(Kafka):
    protocol = "PLAINTEXT"

    def secure(self) -> Settings:
        self.relay = Relay(self.ports[1][0], self.stack)
        return {"advertised.listeners": f"CLIENT://{self.relay.address},BROKER://{HOST}:{self.ports[1][1]}"}


def dns(rig: Rig, is_copy_higher: bool = False) -> None:
    """A planned cutover from Kafka, during which the address leads nowhere. The responses to the last batches are lost."""
    kafka, ports = BehindRelay(rig.directory, class_path("kafka"), rig.stack, (1,)), {node: reserve_port() for node in NODES}
    kafka.create({"orders": {}}, PARTITIONS)
    # Raises Kafka's leader epochs above Tidemark's.
    kafka.kill(1)
    kafka.start(1)
    flags = {"listeners": lambda node: f"apps={HOST}:{ports[node]}"}
    tidemark = Tidemark(rig.directory, rig.programs, rig.stack, flags, is_secured=False)
    new: Settings = {"bootstrap.servers": ",".join(tidemark.brokers), "log_level": 2}
    tidemark.add_source("kafka.toml", f"bootstrap = {json.dumps([kafka.administrator['bootstrap.servers']])}\n")
    producers: list[Librdkafka | Java] = [Librdkafka("librdkafka", kafka.relay.address), Java(rig, kafka.relay.address)]
    first = write_batches(producers, "first")
    tidemark.cli("mirror", "start", "kafka", "--allow-open")
    if is_copy_higher:
        raise_epochs(tidemark)
    followers = Followers(rig, kafka.relay.address)
    committed = write_batches(producers, "second")
    followers.await_received(committed)
    followers.await_committed(kafka.administrator, len(first + committed))

    kafka.relay.drops_responses = True
    unanswered = send(producers, "unanswered")
    await_values(new, "orders", first + committed + unanswered)
    kafka.relay.move(reserve_port())
    tidemark.cli("mirror", "promote", "kafka")
    waiting = write_directly(new, "waiting")
    kafka.relay.move(ports[1])
    later = write_batches(producers, "third")
    await_values(new, "orders", first + committed + unanswered + waiting + later)
    followers.await_received(committed + unanswered + waiting + later)
    followers.check_not_repeated(committed)
