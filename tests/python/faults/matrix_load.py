"""The workload of the fault matrix, which creates every kind of file, and the check of what was acknowledged."""

import itertools
import json
import time
import zlib
from collections import defaultdict
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from functools import partial
from typing import Any

import tidemark_client
from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic
from kafka_requests import commit_offset, fetch_offsets, find_coordinator, init_producer, set_quotas
from local_cluster import Cluster, Failure, Node
from processes import PATIENCE_S, wait_until

Partition = tuple[str, int]
# The key, and the checksum of the value unless the record is a tombstone.
Record = tuple[bytes, int | None]

GROUPS, TRANSACTIONS, INTERNAL_PARTITIONS = "__groups", "__transactions", 16
SMALL_SEGMENTS = {"max.message.bytes": "65536", "segment.bytes": "65536"}
EXTRA_RECORDS = "trimmed, deleted or aborted records are back"
TOPICS = {
    # Several segments, with transactions and trims.
    "events": SMALL_SEGMENTS,
    "table": SMALL_SEGMENTS | {"cleanup.policy": "compact", "min.cleanable.dirty.ratio": "0.01", "delete.retention.ms": "100"},
    # Batches that are too large for the journal, so that a replay does not undo the damage.
    "bulk": {"segment.bytes": str(1 << 20)},
}
RECORD_BYTES, BULK_RECORD_BYTES = 4000, 150_000
RECORDS_PER_SEGMENT = 16


def names_by_partition(prefix: str) -> dict[int, str]:
    """A group or transactional id for each partition of an internal topic."""
    names = (f"{prefix}-{number}" for number in range(200))
    found = {tidemark_client.partition_of(name.encode(), INTERNAL_PARTITIONS): name for name in names}
    assert len(found) == INTERNAL_PARTITIONS
    return found


GROUP_IDS, TRANSACTIONAL_IDS = names_by_partition("group"), names_by_partition("writer")


@dataclass
class Ledger:
    """What the cluster has acknowledged."""

    partition_counts: Mapping[str, int]
    records: dict[Partition, dict[int, Record]] = field(default_factory=lambda: defaultdict(dict))
    trims: dict[Partition, int] = field(default_factory=dict)
    # The offsets that every group has committed for `events`, by partition.
    commits: dict[int, int] = field(default_factory=dict)
    # The producer id and epoch of each transactional id.
    producers: dict[str, tuple[int, int]] = field(default_factory=dict)

    def partitions(self, *topics: str) -> list[Partition]:
        return [(topic, index) for topic in topics or TOPICS for index in range(self.partition_counts[topic])]

    def compare(self, partition: Partition, found: dict[int, Record]) -> str | None:
        start = self.trims.get(partition, 0)
        expected = {offset: record for offset, record in self.records[partition].items() if offset >= start}
        if partition[0] == "table":
            expected, found = compacted(expected), compacted(found)
        if lost := [offset for offset, record in expected.items() if found.get(offset) != record]:
            return f"{len(lost)} of {len(expected)} acknowledged records are lost, from offset {min(lost)}"
        if extra := found.keys() - expected.keys():
            return f"{len(extra)} {EXTRA_RECORDS}, from offset {min(extra)}"
        return None


def compacted(records: dict[int, Record]) -> dict[int, Record]:
    last = {key: offset for offset, (key, _) in sorted(records.items())}
    return {offset: records[offset] for offset in last.values() if records[offset][1] is not None}


def record_of(message: Any) -> Record:
    return message.key(), None if message.value() is None else zlib.crc32(message.value())


def value_prefix(partition: Partition, key: str) -> bytes:
    """How a record's value begins, by which it can be found in a file."""
    return f"{partition[0]}/{partition[1]} {key} ".encode()


class Workload:
    def __init__(self, cluster: Cluster, ledger: Ledger) -> None:
        self.cluster, self.ledger = cluster, ledger
        self.admin = AdminClient(cluster.client)
        self.producer = self.new_producer()

    def new_producer(self, transactional_id: str | None = None) -> Producer:
        settings = {"enable.idempotence": True, "batch.size": 10_000, "linger.ms": 1}
        return Producer(self.cluster.client | settings | ({"transactional.id": transactional_id} if transactional_id else {}))

    def write(
        self,
        partitions: Iterable[Partition],
        keys: Iterable[str],
        size: int | None = RECORD_BYTES,
        producer: Producer | None = None,
        is_aborted: bool = False,
    ) -> None:
        """Writes each key to each partition, and waits for the acknowledgements. Without a size it writes tombstones."""
        producer, errors = self.producer if producer is None else producer, []

        def delivered(error: KafkaError | None, message: Any) -> None:
            records = self.ledger.records[message.topic(), message.partition()]
            if error or message.offset() <= max(records, default=-1):
                errors.append(f"{message.topic()}/{message.partition()}: {error or f'offset {message.offset()} is used again'}")
            elif not is_aborted:
                records[message.offset()] = record_of(message)

        for key, (topic, index) in itertools.product(keys, partitions):
            value = None if size is None else (value_prefix((topic, index), key) + b"%d" % time.time_ns()).ljust(size, b".")
            producer.produce(topic, value, key.encode(), index, on_delivery=delivered)
        if producer.flush(PATIENCE_S) or errors:
            raise Failure(f"a write has failed: {errors[0] if errors else 'it is not acknowledged'}")

    def trim(self, starts: dict[Partition, int]) -> None:
        wanted = [TopicPartition(*partition, start) for partition, start in starts.items()]
        for future in self.admin.delete_records(wanted, request_timeout=PATIENCE_S).values():
            future.result()
        self.ledger.trims |= starts

    def trim_two_records(self) -> None:
        self.trim({partition: self.ledger.trims[partition] + 2 for partition in self.ledger.partitions("events")})

    def commit(self, index: int, offset: int) -> None:
        nodes = self.cluster.nodes

        def is_committed(group: str) -> bool:
            coordinator = find_coordinator(nodes[0], group)
            return coordinator is not None and commit_offset(nodes[coordinator - 1], group, "events", index, offset)

        for group in GROUP_IDS.values():
            wait_until(f"an offset commit of {group}", partial(is_committed, group))
        self.ledger.commits[index] = offset

    def bump_epoch(self, transactional_id: str) -> tuple[int, int] | None:
        return next(filter(None, (init_producer(node, transactional_id) for node in self.cluster.nodes)), None)

    def create_topics(self) -> None:
        counts, replicas = self.ledger.partition_counts, len(self.cluster.nodes)
        topics = [NewTopic(name, counts[name], replicas, config=settings) for name, settings in TOPICS.items()]
        for future in self.admin.create_topics(topics, request_timeout=PATIENCE_S).values():
            future.result()

    def populate(self, flags: list[str]) -> None:
        """Fills a new cluster. Node 1 is restarted with `flags` on the way."""
        ledger, first = self.ledger, self.cluster.nodes[0]
        self.create_topics()
        events, table = ledger.partitions("events"), ledger.partitions("table")
        self.write(ledger.partitions(), ["first"])

        # A replica that ends before the leader's log start has to truncate its log.
        first.stop()
        self.write(events, ["missed-1", "missed-2", "missed-3"])
        self.trim(dict.fromkeys(events, 3))
        first.start(*flags)
        self.cluster.await_health()

        self.write(events, numbered("early", RECORDS_PER_SEGMENT + 4))
        writers = [self.new_producer(name) for name in TRANSACTIONAL_IDS.values()]
        for writer in writers:
            writer.init_transactions(PATIENCE_S)
        for writer, is_aborted in zip(writers, (False, True, False), strict=False):
            writer.begin_transaction()
            self.write(events, numbered("transactional", 4), producer=writer, is_aborted=is_aborted)
            (writer.abort_transaction if is_aborted else writer.commit_transaction)(PATIENCE_S)
        self.write(events, numbered("late", RECORDS_PER_SEGMENT + 4))
        self.trim_two_records()

        self.write(table, [*numbered("deleted", 4), *numbered("kept", 4)])
        self.write(table, numbered("deleted", 4), size=None)
        self.write(table, numbered("kept", 3 * RECORDS_PER_SEGMENT + 4))
        self.commit(0, 7)
        self.take_metadata_snapshots()
        for partitions, name in ((table, "removals"), (table + events, "summary")):
            for topic, index in partitions:
                path = first.data / "topics" / topic / str(index) / name
                wait_until(str(path), path.exists)

    def take_metadata_snapshots(self) -> None:
        """Grows the metadata log with changes of quotas, until every node has two snapshots."""
        for rate in range(1_000_000, 1_000_200):
            if all(len(list(node.data.glob("metadata/*.snapshot"))) >= 2 for node in self.cluster.nodes):
                return
            set_quotas(self.cluster.nodes[0], [name.ljust(1000, "x") for name in numbered("client", 200)], rate)
        raise Failure("the nodes have not taken two metadata snapshots")

    def fill_journal(self) -> None:
        """Writes enough small batches for three journal files of 1 MiB."""
        for _ in range(30):
            self.write(self.ledger.partitions("events")[:2], numbered("journaled", 10))
            # At a higher rate the commits could be large, and bypass the journal.
            time.sleep(0.1)

    def write_recent(self) -> None:
        """Adds what is acknowledged just before a fault."""
        ledger = self.ledger
        self.write(ledger.partitions("bulk"), numbered("recent", 3), BULK_RECORD_BYTES)
        self.write(ledger.partitions("table"), ["kept-0"], size=None)
        self.commit(1, 11)
        for name in TRANSACTIONAL_IDS.values():
            ledger.producers[name] = wait_until(f"a new epoch for {name}", partial(self.bump_epoch, name))
        for key in numbered("recent", 3):
            self.write(ledger.partitions("events", "table"), [key], 500)
        self.trim_two_records()

    def read(self, partitions: list[Partition], seconds: float) -> dict[Partition, dict[int, Record]]:
        """Returns the partitions that could be read to their end in time."""
        if not partitions:
            return {}
        settings = {"group.id": "check", "enable.auto.commit": False, "enable.partition.eof": True, "check.crcs": True}
        settings |= {"fetch.wait.max.ms": 20, "fetch.error.backoff.ms": 100, "auto.offset.reset": "earliest"}
        consumer = Consumer(self.cluster.client | settings)
        consumer.assign([TopicPartition(*partition, OFFSET_BEGINNING) for partition in partitions])
        found: dict[Partition, dict[int, Record]] = {partition: {} for partition in partitions}
        complete: set[Partition] = set()
        deadline = time.monotonic() + seconds
        while len(complete) < len(partitions) and time.monotonic() < deadline:
            for message in consumer.consume(1000, 0.02):
                partition = message.topic(), message.partition()
                if not message.error():
                    found[partition][message.offset()] = record_of(message)
                elif message.error().code() == KafkaError._PARTITION_EOF:
                    complete.add(partition)
        consumer.close()
        return {partition: found[partition] for partition in complete}

    def list_producers(self) -> dict[str, tuple[int, int]]:
        """The producer id and epoch of each transactional id whose coordinator responds."""
        output = self.cluster.cli("txn", "list", "-o", "json", "--timeout=5s").stdout
        listed = json.loads(output)["transactions"] if output else []
        return {entry["transactional_id"]: (entry["producer_id"], entry["epoch"]) for entry in listed}

    def verify(self, leader: Node, partitions: list[Partition], seconds: float) -> dict[Partition, str | None]:
        """Says what is wrong with each partition at its leader. Omits those that did not respond in time."""
        ledger = self.ledger
        found = self.read([partition for partition in partitions if partition[0] in TOPICS], seconds)
        verdicts = {partition: ledger.compare(partition, records) for partition, records in found.items()}

        for index in (index for topic, index in partitions if topic == GROUPS):
            if (stored := fetch_offsets(leader, GROUP_IDS[index])) is not None:
                verdicts[GROUPS, index] = None if stored == ledger.commits else f"offsets are {stored}, not {ledger.commits}"

        indexes = [index for topic, index in partitions if topic == TRANSACTIONS]
        listed = self.list_producers() if indexes else {}
        for index in indexes:
            # An id is also absent while its coordinator loads. If it stays absent, the caller's deadline reports it.
            if state := listed.get(TRANSACTIONAL_IDS[index]):
                expected = ledger.producers[TRANSACTIONAL_IDS[index]]
                verdicts[TRANSACTIONS, index] = None if state == expected else f"id and epoch are {state}, not {expected}"
        return verdicts


def numbered(prefix: str, count: int) -> list[str]:
    return [f"{prefix}-{number}" for number in range(count)]
