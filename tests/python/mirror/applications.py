"""The librdkafka clients of a shop that is migrated."""

import contextlib
import itertools
import threading
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any, NamedTuple

from clusters import Settings
from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, ConfigResource, ResourceType
from processes import PATIENCE_S, wait_until

PARTITIONS = 3
CODECS = ("none", "gzip", "snappy", "lz4", "zstd")
COMPACTED = {"cleanup.policy": "compact", "segment.ms": "1000", "min.cleanable.dirty.ratio": "0.01"}
TOPICS: dict[str, dict[str, str]] = {
    "orders": {"retention.ms": "86400000"},
    "profiles": COMPACTED,
    "trimmed": {},
    "stamped": {"message.timestamp.type": "LogAppendTime"},
    "payments": {},
    "balances": COMPACTED,
}
TRANSACTIONAL = ("payments", "balances")
ABORTED = b"aborted"
KEYS = 40
BURST = 4
# Between bursts, which keeps the load from taking a whole core.
PAUSE_S = 0.1


class Record(NamedTuple):
    partition: int
    offset: int
    timestamp: tuple[int, int]
    key: bytes | None
    headers: list[tuple[str, bytes]] | None
    value: bytes | None

    @staticmethod
    def of(it: Any) -> Record:
        return Record(it.partition(), it.offset(), it.timestamp(), it.key(), it.headers(), it.value())


def burst(producer: Any, topics: list[str], label: bytes, step: int) -> None:
    for topic, number in itertools.product(topics, range(step * BURST, (step + 1) * BURST)):
        is_tombstone = TOPICS[topic] is COMPACTED and number % 11 == 0
        value = None if is_tombstone else b"%s %d %s" % (label, number, b"." * 200)
        producer.produce(topic, key=b"key-%d" % (number % KEYS), value=value, headers=[("step", b"%d" % step)])
        producer.poll(0)


def produce(settings: Settings, stop: threading.Event) -> None:
    producers = [Producer({**settings, "compression.type": codec}) for codec in CODECS]
    for step in itertools.count():
        codec = step % len(CODECS)
        burst(producers[codec], [topic for topic in TOPICS if topic not in TRANSACTIONAL], CODECS[codec].encode(), step)
        if stop.wait(PAUSE_S) and step >= len(CODECS):
            break
    assert not any(producer.flush(PATIENCE_S) for producer in producers), "records are unsent"


def transact(settings: Settings, stop: threading.Event) -> None:
    """Transactions of five producers interleave, and every third is aborted."""
    producers = [Producer({**settings, "compression.type": codec, "transactional.id": f"shop-{codec}"}) for codec in CODECS]
    for producer in producers:
        producer.init_transactions(PATIENCE_S)
    for turn in itertools.count():
        steps = list(enumerate(producers, start=turn * len(CODECS)))
        for step, producer in steps:
            producer.begin_transaction()
            burst(producer, list(TRANSACTIONAL), ABORTED if step % 3 == 0 else b"committed", step)
        for step, producer in steps:
            try:
                producer.flush(PATIENCE_S)
                (producer.abort_transaction if step % 3 == 0 else producer.commit_transaction)(PATIENCE_S)
            except KafkaException as error:
                if not error.args[0].txn_requires_abort():
                    raise
                producer.abort_transaction(PATIENCE_S)
        if stop.wait(PAUSE_S):
            break


@contextlib.contextmanager
def load(settings: Settings) -> Iterator[None]:
    """Writes to all topics in every codec until the block ends, and at least once."""
    stop = threading.Event()
    with ThreadPoolExecutor() as threads:
        running = [threads.submit(work, settings, stop) for work in (produce, transact)]
        try:
            yield
        finally:
            stop.set()
        for one in running:
            one.result()


def poll(consumer: Any, is_enough: Callable[[list[Record]], bool]) -> list[Record]:
    """Until there are enough records, or all partitions have ended."""
    records: list[Record] = []
    ended: set[int] = set()
    while len(ended) < PARTITIONS and not is_enough(records):
        message = consumer.poll(PATIENCE_S)
        assert message is not None, f"nothing more after {len(records)} records"
        if message.error():
            assert message.error().code() == KafkaError._PARTITION_EOF, message.error()
            ended.add(message.partition())
        else:
            records.append(Record.of(message))
    return sorted(records)


def read(settings: Settings, topic: str, isolation: str = "read_committed", starts: list[int] | None = None) -> list[Record]:
    """Without a group's offsets."""
    strict = {"enable.auto.commit": False, "enable.partition.eof": True, "auto.offset.reset": "error", "check.crcs": True}
    reader = {"group.id": "shop-reader", "isolation.level": isolation}
    with contextlib.closing(Consumer({**settings, **strict, **reader})) as consumer:
        consumer.assign([TopicPartition(topic, *start) for start in enumerate(starts or [OFFSET_BEGINNING] * PARTITIONS)])
        return poll(consumer, lambda _: False)


def consume(settings: Settings, topic: str, count: int | None = None) -> list[Record]:
    """As a member of a group, which commits when it leaves."""
    member = {"group.id": "shop-librdkafka", "auto.offset.reset": "earliest", "enable.partition.eof": True}
    with contextlib.closing(Consumer({**settings, **member})) as consumer:
        consumer.subscribe([topic])
        return poll(consumer, lambda records: len(records) == count)


def newest(records: list[Record]) -> dict[bytes | None, Record]:
    """What compaction keeps. Each side compacts on its own schedule."""
    return {record.key: record for record in records}


def compare(source: Settings, copy: Settings) -> None:
    """The records and settings of the topics that `load` writes to."""
    for topic, config in TOPICS.items():
        # Compaction also removes aborted records.
        for isolation in ["read_committed", *([] if config is COMPACTED else ["read_uncommitted"])]:
            old, new = read(source, topic, isolation), read(copy, topic, isolation)
            assert old and (newest(old) == newest(new) if config is COMPACTED else old == new), f"{topic}, {isolation}"
            has_aborted = any((record.value or b"").startswith(ABORTED) for record in new)
            assert topic != "payments" or has_aborted == (isolation == "read_uncommitted")
    admin = AdminClient(copy)
    for resource, described in admin.describe_configs([ConfigResource(ResourceType.TOPIC, it) for it in TOPICS]).items():
        assert {name: described.result()[name].value for name in TOPICS[resource.name]} == TOPICS[resource.name]


def write(settings: Settings, topic: str, records: Iterable[tuple[int, str]]) -> None:
    """Each value goes to the partition before it."""
    errors: list[KafkaError | None] = []
    producer = Producer(settings)
    for partition, value in records:
        producer.produce(topic, value, partition=partition, on_delivery=lambda error, _: errors.append(error))
    assert producer.flush(PATIENCE_S) == 0 and not any(errors), errors


def values(settings: Settings, topic: str, isolation: str = "read_committed") -> list[str]:
    return [(record.value or b"").decode() for record in read(settings, topic, isolation)]


def await_values(settings: Settings, topic: str, expected: list[str], isolation: str = "read_committed") -> None:
    """Waits until the topic has all of them, and fails if it has anything else, or one of them twice."""

    def is_complete() -> bool:
        found, wanted = Counter(values(settings, topic, isolation)), Counter(expected)
        assert found <= wanted, f"{topic} has repeated or foreign records: {[it[:40] for it in found - wanted]}"
        return found == wanted

    wait_until(f"{len(expected)} records in {topic}", is_complete)
