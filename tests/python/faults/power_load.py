"""The clients of the power cut suite, and the check of what they were told. They stay alive through the cuts, and retry."""

import random
import threading
import time
import zlib
from collections import Counter
from collections.abc import Callable, Collection
from dataclasses import dataclass, field
from typing import Any

from confluent_kafka import OFFSET_BEGINNING, OFFSET_INVALID, Consumer, KafkaError, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic
from local_cluster import Cluster
from processes import PATIENCE_S

# A partition and an offset.
Position = tuple[int, int]
# The name in the value, which a tombstone lacks, and the key.
Record = tuple[str | None, str | None]

SMALL_SEGMENTS = {"max.message.bytes": "65536", "segment.bytes": "65536"}
COMPACTED = {"cleanup.policy": "compact", "min.cleanable.dirty.ratio": "0.01", "delete.retention.ms": "3000"}
SETTINGS = {
    "keyed": SMALL_SEGMENTS,
    "mixed": {"segment.bytes": str(4 << 20)},
    "trimmed": SMALL_SEGMENTS,
    "txn": SMALL_SEGMENTS,
    "table": SMALL_SEGMENTS | COMPACTED,
}
PARTITIONS = {"keyed": 24, "mixed": 2, "trimmed": 6, "txn": 6, "table": 3, "recreated": 3}
RECORDS_PER_TRANSACTION = 4
LOST = "acknowledged records are lost"


def value_of(name: str, size: int) -> bytes:
    return f"{name} ".encode().ljust(size, bytes([ord("a") + zlib.crc32(name.encode()) % 26]))


def name_of(message: Any) -> str | None:
    value: bytes | None = message.value()
    if value is None:
        return None
    name = value.split(b" ", 1)[0].decode(errors="replace")
    return name if value == value_of(name, len(value)) else f"corrupt:{name}"


def position_of(message: Any) -> Position:
    return message.partition(), message.offset()


def is_acknowledged(error: KafkaError | None, message: Any) -> bool:
    """The response to a repeated batch may have no offset."""
    return not error and message.offset() is not None and message.offset() >= 0


@dataclass
class Recreated:
    """A topic that is deleted and created again and again."""

    generation: int = 0
    is_known_to_exist: bool = False
    acknowledged: dict[Position, str] = field(default_factory=dict)
    producer: Any = None


class Load:
    def __init__(self, cluster: Cluster, durability: str) -> None:
        self.cluster, self.durability = cluster, durability
        self.admin = AdminClient(cluster.client)
        for topic in SETTINGS:
            self.create(topic)
        self.problems: list[str] = []
        self.sent = self.commit_count = self.trim_count = 0
        self.acknowledged: dict[str, dict[Position, Record]] = {topic: {} for topic in SETTINGS}
        self.consumed: dict[Position, str | None] = {}
        # The number of the last tombstone that was sent for each key.
        self.tombstones: dict[str | None, int] = {}
        self.transactions: dict[int, str] = {}
        self.commits: dict[int, int] = {}
        self.trims: dict[int, int] = {}
        self.requested_trims: dict[int, int] = {}
        self.recreated = Recreated()

        self.producer = self.new_producer({"batch.size": 16_000, "linger.ms": 2})
        self.transactional: Any = None
        self.committer, self.transactional_group = self.new_consumer("offsets"), self.new_consumer("txn")
        self.tail = self.new_consumer("tail")
        self.tail.assign([TopicPartition("keyed", index, 0) for index in range(PARTITIONS["keyed"])])

        self.is_running, self.is_closed = threading.Event(), False
        steps = (self.write, self.transact, self.commit, self.trim, self.recreate, self.consume)
        self.locks = {step.__name__: threading.Lock() for step in steps}
        for step in steps:
            threading.Thread(target=self.repeat, args=[step], daemon=True).start()

    def create(self, name: str) -> None:
        settings = SETTINGS.get(name, {}) | {"durability": self.durability}
        topic = NewTopic(name, PARTITIONS[name], len(self.cluster.nodes), config=settings)
        self.admin.create_topics([topic], request_timeout=20)[name].result()

    def new_producer(self, settings: dict[str, Any]) -> Any:
        return Producer(self.cluster.client | {"enable.idempotence": True, "message.timeout.ms": 0} | settings)

    def new_consumer(self, group: str, reports_end: bool = False) -> Any:
        settings = {"group.id": group, "enable.auto.commit": False, "auto.offset.reset": "earliest", "check.crcs": True}
        return Consumer(self.cluster.client | settings | {"fetch.wait.max.ms": 100, "enable.partition.eof": reports_end})

    def repeat(self, step: Callable[[], None]) -> None:
        while self.is_running.wait() and not self.is_closed:
            with self.locks[step.__name__]:
                try:
                    if self.is_running.is_set():
                        step()
                except Exception as error:
                    if not isinstance(error, KafkaException) or error.args[0].fatal():
                        self.problems.append(f"the client that runs `{step.__name__}` has failed: {error!r}")
                        return
                    time.sleep(0.1)

    def pause(self) -> None:
        self.is_running.clear()
        for name, lock in self.locks.items():
            if lock.acquire(timeout=PATIENCE_S):
                lock.release()
            else:
                self.problems.append(f"`{name}` does not return")
        deadline = time.monotonic() + PATIENCE_S
        try:
            while self.producer.flush(1) and time.monotonic() < deadline and not self.problems:
                pass
            self.expect_none("records are never acknowledged", range(len(self.producer)))
        except (KafkaException, SystemError) as error:
            self.problems.append(f"the producer has failed: {error!r}")

    def close(self) -> None:
        self.is_closed = True
        self.is_running.set()

    def send(self, topic: str, size: int | None, key: str | None = None, partition: int = -1) -> None:
        """Without a size it sends a tombstone."""
        self.sent += 1
        name = None if size is None else f"r{self.sent}"

        def delivered(error: KafkaError | None, message: Any) -> None:
            record, position = (name, key), position_of(message)
            if is_acknowledged(error, message) and self.acknowledged[topic].setdefault(position, record) != record:
                self.problems.append(f"{topic}: two records were acknowledged at {position}")

        if size is None:
            self.tombstones[key] = self.sent
        self.producer.produce(topic, value_of(name, size) if name and size else None, key, partition, on_delivery=delivered)

    def write(self) -> None:
        if len(self.producer) < 600:
            for _ in range(6):
                self.send("keyed", random.randint(20, 600), f"k{random.randrange(10_000)}")
            for _ in range(2):
                self.send("table", None if random.random() < 0.1 else 900, f"k{random.randrange(150)}")
            self.send("trimmed", 1500, partition=random.randrange(PARTITIONS["trimmed"]))
            # Large batches bypass the journal.
            size = random.randint(130_000, 500_000) if random.random() < 0.02 else 200
            self.send("mixed", size, partition=random.randrange(PARTITIONS["mixed"]))
            # In one second of four, this makes commits large, so the logs change between the journal and their own fsyncs.
            for index in range(16 if int(time.monotonic()) % 4 == 0 else 0):
                self.send("mixed", 15_000, partition=index % PARTITIONS["mixed"])
        self.producer.poll(0)
        time.sleep(0.01)

    def transact(self) -> None:
        try:
            if self.transactional is None:
                settings = {"transactional.id": "t", "transaction.timeout.ms": 30_000, "message.timeout.ms": 30_000}
                self.transactional = self.new_producer(settings)
                self.transactional.init_transactions(15)
                self.transactional.list_topics("txn", 15)
            producer, number = self.transactional, len(self.transactions) + 1
            self.transactions[number] = "aborted"
            producer.begin_transaction()
            for part, partition in enumerate(random.sample(range(PARTITIONS["txn"]), RECORDS_PER_TRANSACTION)):
                producer.produce("txn", value_of(f"t{number}.{part}", 300), partition=partition)
            if not self.send_offsets(producer, number):
                self.transactional = None
            elif random.random() < 0.25:
                producer.flush(15)
                producer.abort_transaction(15)
            else:
                self.transactions[number] = "unknown"
                producer.commit_transaction(15)
                self.transactions[number] = "committed"
            time.sleep(0.02)
        except (KafkaException, SystemError):
            self.transactional = None
            time.sleep(0.2)

    def send_offsets(self, producer: Any, number: int) -> bool:
        """librdkafka can block in this call beyond its timeout when a broker goes away, so it runs on its own thread."""
        has_succeeded = threading.Event()

        def send() -> None:
            offsets = [TopicPartition("keyed", number % PARTITIONS["keyed"], number)]
            try:
                producer.send_offsets_to_transaction(offsets, self.transactional_group.consumer_group_metadata(), 15)
            except KafkaException:
                return
            has_succeeded.set()

        thread = threading.Thread(target=send, daemon=True)
        thread.start()
        thread.join(8)
        return has_succeeded.is_set()

    def commit(self) -> None:
        number = self.commit_count + 1
        partition = number % PARTITIONS["keyed"]
        (done,) = self.committer.commit(offsets=[TopicPartition("keyed", partition, number)], asynchronous=False)
        if not done.error:
            self.commits[partition] = self.commit_count = number
        time.sleep(0.01)

    def trim(self) -> None:
        time.sleep(0.15)
        partition, recent = random.randrange(PARTITIONS["trimmed"]), list(self.acknowledged["trimmed"])[-60:]
        end = max((offset + 1 for index, offset in recent if index == partition), default=0)
        start = end - random.choice([0, 5, 60])
        if start <= self.requested_trims.get(partition, 0):
            return
        self.requested_trims[partition] = start
        wanted = [TopicPartition("trimmed", partition, start)]
        for future in self.admin.delete_records(wanted, request_timeout=5, operation_timeout=4).values():
            future.result()
        self.trims[partition] = start
        self.trim_count += 1

    def recreate(self) -> None:
        topic = self.recreated
        if not topic.is_known_to_exist or len(topic.acknowledged) >= 60:
            topic.is_known_to_exist, topic.producer = False, None
            try:
                self.admin.delete_topics(["recreated"], request_timeout=20)["recreated"].result()
            except KafkaException as error:
                if error.args[0].code() != KafkaError.UNKNOWN_TOPIC_OR_PART:
                    raise
            topic = self.recreated = Recreated(topic.generation + 1)
            self.create("recreated")
            topic.producer = self.new_producer({"message.timeout.ms": 5000, "allow.auto.create.topics": False})
            topic.is_known_to_exist = True
        name = f"g{topic.generation}.{random.getrandbits(40)}"

        def delivered(error: KafkaError | None, message: Any) -> None:
            if is_acknowledged(error, message):
                topic.acknowledged[position_of(message)] = name

        try:
            partition = len(topic.acknowledged) % PARTITIONS["recreated"]
            topic.producer.produce("recreated", value_of(name, 100), partition=partition, on_delivery=delivered)
            topic.producer.flush(8)
        except (KafkaException, SystemError):
            topic.is_known_to_exist = False
        time.sleep(0.02)

    def consume(self) -> None:
        for message in self.tail.consume(500, 0.1):
            if not message.error() and self.consumed.setdefault(position_of(message), name_of(message)) != name_of(message):
                self.problems.append(f"keyed: two records were consumed at {position_of(message)}")

    def expect_none(self, what: str, cases: Collection[object]) -> None:
        if cases:
            self.problems.append(f"{what}: {len(cases)}, such as {next(iter(cases))}")

    def read(self, topic: str) -> dict[Position, Record]:
        reader, waiting = self.new_consumer("check", reports_end=True), set(range(PARTITIONS[topic]))
        reader.assign([TopicPartition(topic, index, OFFSET_BEGINNING) for index in waiting])
        found, last_error, deadline = {}, None, time.monotonic() + PATIENCE_S
        while waiting and time.monotonic() < deadline:
            for message in reader.consume(2000, 0.05):
                if not message.error():
                    found[position_of(message)] = (name_of(message), message.key() and message.key().decode())
                elif message.error().code() == KafkaError._PARTITION_EOF:
                    waiting.discard(message.partition())
                else:
                    last_error = message.error().str()
        reader.close()
        self.expect_none(f"{topic}: partitions cannot be read to their end ({last_error})", waiting)
        names = Counter(name for name, _ in found.values() if name)
        self.expect_none(f"{topic}: records are duplicated", [name for name, count in names.items() if count > 1])
        self.expect_none(f"{topic}: records are corrupt", [name for name in names if name.startswith("corrupt")])
        return found

    def committed(self, consumer: Any) -> dict[int, int]:
        stored = consumer.committed([TopicPartition("keyed", index) for index in range(PARTITIONS["keyed"])], PATIENCE_S)
        return {entry.partition: entry.offset for entry in stored}

    def check(self) -> list[str]:
        """Pauses the clients, and returns all problems so far."""
        self.pause()
        found = {topic: self.read(topic) for topic in ("keyed", "mixed", "trimmed")}
        for topic, records in found.items():
            starts = self.requested_trims if topic == "trimmed" else {}
            kept = {at: record for at, record in self.acknowledged[topic].items() if at[1] >= starts.get(at[0], 0)}
            self.expect_none(f"{topic}: {LOST}", [at for at, record in kept.items() if records.get(at) != record])
        gone = [at for at, name in self.consumed.items() if at not in found["keyed"] or found["keyed"][at][0] != name]
        self.expect_none("records that a consumer had read are lost", gone)
        self.expect_none("trimmed records are back", [at for at in found["trimmed"] if at[1] < self.trims.get(at[0], 0)])
        # A reader that takes longer than `delete.retention.ms` may miss a tombstone, so it gets a second attempt.
        self.expect_none("table: keys do not have their last value", self.wrong_keys() and self.wrong_keys())
        self.check_transactions()
        self.check_recreated()
        stored = self.committed(self.committer)
        behind = [index for index, offset in self.commits.items() if stored[index] < offset]
        self.expect_none("committed offsets are lost", behind)
        return self.problems

    def wrong_keys(self) -> list[str | None]:
        table = {key: (at, name) for at, (name, key) in sorted(self.read("table").items())}
        expected = {key: (at, name) for at, (name, key) in sorted(self.acknowledged["table"].items())}

        def is_right(key: str | None, at: Position, name: str | None) -> bool:
            if key not in table:
                return name is None or self.tombstones.get(key, 0) > int(name[1:])
            return table[key] == (at, name) or table[key][0] > at

        return [key for key, (at, name) in expected.items() if not is_right(key, at, name)]

    def check_transactions(self) -> None:
        self.transactional = None
        try:
            # This ends a transaction that was left open.
            self.new_producer({"transactional.id": "t"}).init_transactions(PATIENCE_S)
        except KafkaException as error:
            self.problems.append(f"the transactional producer cannot start: {error}")
        parts = Counter(int(name[1:].split(".")[0]) for name, _ in self.read("txn").values() if name and name[0] == "t")
        committed = {number for number, state in self.transactions.items() if state == "committed"}
        self.expect_none("transactions are partial", [number for number in parts if parts[number] != RECORDS_PER_TRANSACTION])
        self.expect_none("committed transactions are lost", committed - parts.keys())
        self.expect_none("aborted transactions are read", [number for number in parts if self.transactions[number] == "aborted"])
        last = {number % PARTITIONS["keyed"]: number for number in sorted(parts)}
        stored = self.committed(self.transactional_group)
        different = [(index, offset) for index, offset in stored.items() if offset != last.get(index, OFFSET_INVALID)]
        self.expect_none("offsets differ from their transactions", different)

    def check_recreated(self) -> None:
        topic = self.recreated
        if not topic.is_known_to_exist:
            return
        if "recreated" not in self.admin.list_topics(timeout=PATIENCE_S).topics:
            self.problems.append("a topic that was created is gone")
            return
        found = {at: name or "" for at, (name, _) in self.read("recreated").items()}
        old = [name for name in found.values() if not name.startswith(f"g{topic.generation}.")]
        self.expect_none("records of a deleted topic are back", old)
        self.expect_none(f"recreated: {LOST}", [at for at, name in topic.acknowledged.items() if found.get(at) != name])

    def totals(self) -> dict[str, int]:
        """How much has been acknowledged."""
        return {
            "records": sum(map(len, self.acknowledged.values())),
            "transactions": list(self.transactions.values()).count("committed"),
            "offset commits": self.commit_count,
            "trims": self.trim_count,
            "topics": self.recreated.generation,
        }
