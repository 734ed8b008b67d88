"""Writes and reads records with librdkafka, and remembers what a reader must see."""

import contextlib
import random
import socket
import struct
import time
from collections.abc import Callable, Iterator
from typing import Any, NamedTuple

from confluent_kafka import Consumer, KafkaError, Producer, TopicPartition
from processes import HOST, PATIENCE_S, wait_until
from site_rig import Cluster

LIST_OFFSETS, LATEST, EARLIEST_LOCAL = 2, -1, -4
VALUE_BYTES = 1000
RECORDS_PER_STEP = 100


class Record(NamedTuple):
    offset: int
    timestamp: int
    key: bytes | None
    value: bytes | None

    @staticmethod
    def of(message: Any) -> Record:
        return Record(message.offset(), message.timestamp()[1], message.key(), message.value())


@contextlib.contextmanager
def consuming(cluster: Cluster, settings: dict[str, Any] | None = None) -> Iterator[Any]:
    """It uses `read_committed`, librdkafka's default, and never skips offsets silently."""
    strict = {"group.id": "shop-reader", "enable.auto.commit": False, "enable.partition.eof": True, "auto.offset.reset": "error"}
    consumer = Consumer({**cluster.client, **strict, "check.crcs": True, "log_level": 2, **(settings or {})})
    try:
        yield consumer
    finally:
        consumer.close()


def read_to_end(consumer: Any, partitions: int, after_first: Callable[[], None] | None = None) -> list[list[Record]]:
    records: list[list[Record]] = [[] for _ in range(partitions)]
    ended: set[int] = set()
    while len(ended) < partitions:
        message = consumer.poll(PATIENCE_S)
        assert message is not None, f"nothing more after {[len(some) for some in records]} records"
        if not message.error():
            records[message.partition()].append(Record.of(message))
            if after_first:
                after_first()
                after_first = None
        else:
            assert message.error().code() == KafkaError._PARTITION_EOF, message.error()
            ended.add(message.partition())
    return records


def read(cluster: Cluster, topic: str, partitions: int = 1, isolation: str = "read_committed") -> list[list[Record]]:
    with consuming(cluster, {"isolation.level": isolation}) as consumer:
        consumer.assign([TopicPartition(topic, partition, 0) for partition in range(partitions)])
        return read_to_end(consumer, partitions)


def search(consumer: Any, topic: str, timestamp: int) -> int:
    (found,) = consumer.offsets_for_times([TopicPartition(topic, 0, timestamp)], PATIENCE_S)
    assert not found.error, found.error
    return int(found.offset)


def exchange(line: socket.socket, key: int, version: int, body: bytes) -> bytes:
    """One Kafka request, and its response."""
    line.sendall(struct.pack(">ihhih", 10 + len(body), key, version, 0, -1) + body)
    with line.makefile("rb") as stream:
        return stream.read(int.from_bytes(stream.read(4)))


def await_offloaded(cluster: Cluster, topic: str, offset: int) -> None:
    """Waits until the leader's disk no longer has this offset."""
    # librdkafka does not have version 8, which this query needs.
    query = struct.pack(">BibBB", 0, -1, 0, 2, len(topic) + 1) + topic.encode() + struct.pack(">Biiq3x", 2, 0, -1, EARLIEST_LOCAL)

    def local_start(node: int) -> int:
        """-1 if the node does not lead."""
        with socket.create_connection((HOST, cluster.ports[node][0]), PATIENCE_S) as line:
            return int.from_bytes(exchange(line, LIST_OFFSETS, 8, query)[-15:-7], signed=True)

    wait_until(f"offset {offset} to be offloaded", lambda: max(map(local_start, cluster.processes)) > offset)


class Ledger:
    """The committed records of a topic with one partition."""

    def __init__(self, topic: str) -> None:
        self.topic = topic
        self.records: list[Record] = []
        # Ahead of the brokers' clocks, so that no search by time finds a transaction marker.
        self.timestamp = int(time.time() * 1000) + 1_800_000

    def send(self, producer: Any, count: int) -> list[Record]:
        delivered: list[Any] = []
        for _ in range(count):
            self.timestamp += 1
            value = random.Random(self.timestamp).randbytes(VALUE_BYTES // 2).hex()
            producer.produce(self.topic, value, timestamp=self.timestamp, on_delivery=lambda _, it: delivered.append(it))
        assert producer.flush(PATIENCE_S) == 0 and not any(message.error() for message in delivered)
        return [Record.of(message) for message in delivered]

    def write(self, cluster: Cluster, count: int) -> None:
        self.records += self.send(Producer({**cluster.client, "enable.idempotence": True, "log_level": 2}), count)

    def transact(self, cluster: Cluster, steps: int) -> None:
        """Two producers take turns and abort every third transaction. Their transactions overlap, so objects end inside them."""
        producers = [Producer({**cluster.client, "transactional.id": f"{self.topic}-{it}", "log_level": 2}) for it in (0, 1)]
        for producer in producers:
            producer.init_transactions(PATIENCE_S)
            producer.list_topics(self.topic, PATIENCE_S)
        pending: list[Record] = []
        for step in range(steps + 1):
            new, old, opened = producers[step % 2], producers[1 - step % 2], []
            if step < steps:
                new.begin_transaction()
                opened = self.send(new, RECORDS_PER_STEP)
            if step > 0:
                pending += self.send(old, RECORDS_PER_STEP)
                if step % 3 == 2:
                    old.abort_transaction(PATIENCE_S)
                else:
                    old.commit_transaction(PATIENCE_S)
                    self.records += pending
            pending = opened
        self.records.sort()
        with consuming(cluster) as consumer:
            wait_until("the last markers", lambda: search(consumer, self.topic, LATEST) > self.records[-1].offset)

    def compare(self, seen: list[Record]) -> None:
        for one, expected in zip(seen, self.records, strict=False):
            assert one == expected, f"{one!r:.200} instead of {expected!r:.200}"
        assert len(seen) == len(self.records), f"{len(seen)} records instead of {len(self.records)}"

    def check(self, cluster: Cluster) -> None:
        """Reads everything, and searches for some records by time."""
        self.compare(read(cluster, self.topic)[0])
        with consuming(cluster) as consumer:
            for record in [*self.records[:: len(self.records) // 7], self.records[-1]]:
                assert search(consumer, self.topic, record.timestamp) == record.offset, record.offset
