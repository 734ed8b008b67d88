"""kafka-python as its users have it: `python3 kafka_python.py BOOTSTRAP`, of a broker whose topics have four partitions
at first. Prints `ok` at the end."""

import sys
import threading
from typing import Any

from common import START, Record, equal, records
from kafka import KafkaConsumer, KafkaProducer
from kafka.errors import MessageSizeTooLargeError
from kafka.structs import TopicPartition

BOOTSTRAP = {"bootstrap_servers": sys.argv[1]}
PATIENCE = 20  # seconds
PARTITIONS = 4
CODECS: list[dict[str, Any]] = [
    {"compression_type": "gzip", "acks": 1},
    {"compression_type": "snappy"},
    {"compression_type": "lz4", "acks": "all"},
    {"compression_type": "zstd", "acks": "all"},
]


def send(topic: str, sent: list[tuple[int | None, Record]], config: dict[str, Any] = {}) -> list[int]:
    """Sends records to partitions, and says at which offsets they are."""
    producer = KafkaProducer(**BOOTSTRAP, linger_ms=20, **config)
    futures = [
        producer.send(topic, one.value, one.key, one.headers, partition, one.timestamp) for partition, one in sent
    ]
    offsets = [future.get(PATIENCE).offset for future in futures]
    producer.close()
    return offsets


def every_codec_to_the_byte() -> None:
    sent = records(400)
    # Answers smaller than a batch.
    consumer = KafkaConsumer(**BOOTSTRAP, group_id=None, max_partition_fetch_bytes=1000, fetch_max_bytes=1000)
    for index, config in enumerate(CODECS):
        equal(send("codecs", [(index, one) for one in sent], config), list(range(len(sent))))
        partition = TopicPartition("codecs", index)
        consumer.assign([partition])
        consumer.seek_to_beginning(partition)
        found = [next(consumer) for _ in sent]
        equal([Record(one.key, one.value, list(one.headers), one.timestamp) for one in found], sent)
        consumer.seek(partition, 123)
        equal(next(consumer).offset, 123)
        times = consumer.offsets_for_times({partition: START + 123})
        equal(times[partition].offset, 123)
        equal((consumer.beginning_offsets([partition]), consumer.end_offsets([partition])), ({partition: 0}, {partition: 400}))
    consumer.close()


def what_is_too_large_is_refused() -> None:
    large = Record(None, bytes(1_200_000), [], START)
    try:
        send("codecs", [(0, large)], {"max_request_size": 2_000_000})
    except MessageSizeTooLargeError:
        return
    raise AssertionError("not refused")


def the_audit_log_can_be_read() -> None:
    consumer = KafkaConsumer("__tidemark_audit", **BOOTSTRAP, group_id="siem", auto_offset_reset="earliest", consumer_timeout_ms=PATIENCE * 1000)
    record = next(consumer)
    assert b'"version":1' in record.value, record
    consumer.commit()
    equal(consumer.committed(TopicPartition(record.topic, 0)), record.offset + 1)
    consumer.close()


class Member(threading.Thread):
    """Reads as a member of a group until it is told to leave, and commits what it has read."""

    def __init__(self, values: set[bytes]) -> None:
        super().__init__(daemon=True)
        self.values = values
        self.holds: set[TopicPartition] = set()
        self.leaves = threading.Event()
        self.start()

    def run(self) -> None:
        consumer = KafkaConsumer(
            "shared",
            **BOOTSTRAP,
            group_id="group",
            auto_offset_reset="earliest",
            enable_auto_commit=False,
            heartbeat_interval_ms=300,
        )
        while not self.leaves.is_set():
            found = consumer.poll(100)
            # Before a member hears of it: what comes next makes the members join anew, which a commit does not survive.
            if found:
                consumer.commit()
            with changed:
                self.holds = consumer.assignment()
                self.values.update(one.value for batch in found.values() for one in batch)
                changed.notify_all()
        consumer.close()


changed = threading.Condition()


def members_share_a_topic() -> None:
    def produce(values: range) -> None:
        send("shared", [(value % PARTITIONS, Record(None, b"%d" % value, [], START)) for value in values])

    def wait(counts: list[int], read: int) -> None:
        with changed:
            happened = changed.wait_for(
                lambda: [len(member.holds) for member in members] == counts and len(values) == read, PATIENCE
            )
        assert happened, ([member.holds for member in members], len(values))

    values: set[bytes] = set()
    produce(range(400))
    members = [Member(values)]
    wait([4], 400)
    members.append(Member(values))
    wait([2, 2], 400)
    produce(range(400, 800))
    wait([2, 2], 800)
    gone = members.pop()
    gone.leaves.set()
    wait([4], 800)
    members[0].leaves.set()
    for member in (gone, members[0]):
        member.join(PATIENCE)
    consumer = KafkaConsumer(**BOOTSTRAP, group_id="group")
    equal([consumer.committed(TopicPartition("shared", index)) for index in range(PARTITIONS)], [200] * PARTITIONS)
    consumer.close()


every_codec_to_the_byte()
what_is_too_large_is_refused()
members_share_a_topic()
the_audit_log_can_be_read()
print("ok")
