"""A cluster of the previous release with a `file://` bucket is restored, upgraded, rolled back, upgraded, lost and restored.

It ends with `ok`.

    python3 tests/python/bucket/upgrade_with_bucket.py target/release PREVIOUS/tidemarkd --level 3

It needs confluent-kafka and boto3; `.ci/long bucket` installs those and builds the previous release.
"""

import argparse
import contextlib
import dataclasses
import faulthandler
import json
import os
import shutil
import signal
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from confluent_kafka import OFFSET_BEGINNING, KafkaError, Producer, TopicPartition
from doubles import Proxy
from ledger import VALUE_BYTES, Ledger, Record, await_offloaded, consuming, read_to_end, search
from processes import PATIENCE_S, scenario_directory, wait_until
from site_rig import Cluster, Site
from stores import Store
from suite import DEADLINE_S
from tiering import FROM_BUCKET

NODES = 3
# The first upgraded broker has the cluster raised to this level, where it stays.
UPGRADED_LEVEL = 5
BATCH_BYTES, SEGMENT_BYTES, LOCAL_BYTES = 32 << 10, 128 << 10, 256 << 10
LOCAL_RECORDS = LOCAL_BYTES // VALUE_BYTES
SMALL_SEGMENTS = (f"segment.bytes={SEGMENT_BYTES}", f"max_batch_bytes={2 * BATCH_BYTES}")
TIERED = ("remote.storage.enable=true", f"local.retention.bytes={LOCAL_BYTES}")
COMPACTED = ("cleanup.policy=compact", "min.cleanable.dirty.ratio=0.01", "segment.ms=1000", "delete.retention.ms=1000")
# Disks drop only whole objects and closed segments, so they keep more than the local retention.
DISK_BOUND_BYTES = 6 * LOCAL_BYTES
# A request for offsets waits behind the fetch of its connection.
SHORT_FETCHES = {"fetch.wait.max.ms": 20}
# These mark what compaction must remove.
DELETED, OVERWRITTEN = b"deleted-key-", b"overwritten-value-"


def idempotent_producer(cluster: Cluster) -> Any:
    return Producer({**cluster.client, "enable.idempotence": True, "batch.size": BATCH_BYTES, "log_level": 2})


def read_all(consumer: Any, topic: str) -> list[Record]:
    consumer.assign([TopicPartition(topic, 0, OFFSET_BEGINNING)])
    return list(read_to_end(consumer, 1)[0])


def watermarks(consumer: Any, topic: str) -> tuple[int, int]:
    start, end = consumer.get_watermark_offsets(TopicPartition(topic, 0), PATIENCE_S)
    return start, end


def partition_dir(cluster: Cluster, node: int, topic: str) -> Path:
    return Path(cluster.data_dir(node), "topics", topic, "0")


class Stream:
    """A topic with one partition that is trimmed, but not compacted."""

    def __init__(self, topic: str) -> None:
        self.topic, self.ledger = topic, Ledger(topic)
        self.start = self.end = 0

    def write(self, producer: Any, count: int) -> None:
        records = self.ledger.send(producer, count)
        offsets = [record.offset for record in records]
        assert offsets == list(range(self.end, self.end + count)), f"{self.topic}: acknowledged {offsets} after {self.end}"
        self.ledger.records += records
        self.end += count

    def trim(self, cluster: Cluster, start: int) -> None:
        cluster.cli("topic", "trim", self.topic, "--before", str(start), "--yes")
        self.ledger.records = self.ledger.records[start - self.start :]
        self.start = start

    def check(self, cluster: Cluster) -> None:
        where = f"{self.topic} in {cluster.name}"
        with consuming(cluster, SHORT_FETCHES) as consumer:
            self.ledger.compare(read_all(consumer, self.topic))
            found = watermarks(consumer, self.topic)
            assert found == (self.start, self.end), f"{where} has the offsets {found} instead of {(self.start, self.end)}"
            assert search(consumer, self.topic, 1) == self.start, f"{where}: a search by time does not find the log start"
            consumer.assign([TopicPartition(self.topic, 0, self.start - 1)])
            message = consumer.poll(PATIENCE_S)
            assert message is not None and message.error(), f"{where} does not refuse the last trimmed offset"
            assert message.error().code() == KafkaError._AUTO_OFFSET_RESET, message.error()


def latest(records: Iterable[Record]) -> dict[bytes | None, Record]:
    """The last record of each key that is not deleted."""
    return {key: record for key, record in {it.key: it for it in records}.items() if record.value is not None}


class Table:
    """A topic with one partition that is or was compacted."""

    def __init__(self, topic: str) -> None:
        self.topic = topic
        # All that were acknowledged, so the index is the offset.
        self.records: list[Record] = []

    def write(self, producer: Any, values: dict[bytes, bytes | None]) -> None:
        delivered: list[Any] = []
        for key, value in values.items():
            producer.produce(self.topic, value, key, on_delivery=lambda _, it: delivered.append(it))
        assert producer.flush(PATIENCE_S) == 0 and not any(message.error() for message in delivered)
        self.records += map(Record.of, delivered)

    def add_keys(self, producer: Any, count: int) -> None:
        first = len(self.records)
        self.write(producer, {b"key-%d" % at: os.urandom(VALUE_BYTES) for at in range(first, first + count)})

    def is_compacted(self, cluster: Cluster) -> bool:
        """Whether all replicas have removed the overwritten values, and the deleted keys with their tombstones."""
        try:
            segments = [[it.read_bytes() for it in partition_dir(cluster, at, self.topic).glob("*.log")] for at in cluster.ports]
        except FileNotFoundError:
            return False
        assert all(segments), f"a node has no segment of {self.topic}"
        return not any(DELETED in segment or OVERWRITTEN in segment for replica in segments for segment in replica)

    def check(self, cluster: Cluster) -> None:
        """The bucket may have records that compaction has removed from the disks, but then also those that supersede them."""
        where = f"{self.topic} in {cluster.name}"
        with consuming(cluster, SHORT_FETCHES) as consumer:
            seen = read_all(consumer, self.topic)
            end = watermarks(consumer, self.topic)[1]
        assert end == len(self.records), f"{where} ends at {end} instead of {len(self.records)}"
        offsets = [record.offset for record in seen]
        assert offsets == sorted(set(offsets)), f"{where} repeats or reorders offsets"
        for record in seen:
            assert record == self.records[record.offset], f"{where}: {record!r:.200} was not written"
        found, expected = latest(seen), latest(self.records)
        wrong = [key for key in found.keys() | expected.keys() if found.get(key) != expected.get(key)]
        assert not wrong, f"{where}: {len(wrong)} keys are back, outdated or missing, such as {wrong[:5]}"


class Contents:
    """All that a cluster must have."""

    def __init__(self) -> None:
        self.tiered, self.untiered = Stream("tiered"), Stream("untiered")
        self.compacted, self.switched = Table("compacted"), Table("switched")
        self.groups: dict[str, dict[str, int]] = {}

    def commit(self, cluster: Cluster, group: str, offsets: dict[str, int]) -> None:
        with consuming(cluster, {"group.id": group}) as consumer:
            done = consumer.commit(offsets=[TopicPartition(topic, 0, at) for topic, at in offsets.items()], asynchronous=False)
        assert not any(it.error for it in done), done
        self.groups[group] = offsets

    def check(self, cluster: Cluster) -> None:
        for topic in (self.tiered, self.untiered, self.compacted, self.switched):
            topic.check(cluster)
        assert cluster.metric(FROM_BUCKET) > 0, f"{cluster.name} has read nothing from the bucket"
        for group, offsets in self.groups.items():
            with consuming(cluster, {"group.id": group}) as consumer:
                committed = consumer.committed([TopicPartition(topic, 0) for topic in offsets], PATIENCE_S)
            found = {it.topic: it.offset for it in committed}
            assert found == offsets, f"{group} in {cluster.name} has {found} instead of {offsets}"


@contextlib.contextmanager
def writing(cluster: Cluster, write: Callable[[Any, int], None]) -> Iterator[None]:
    """One idempotent producer writes until the end of the block.

    Waiting for an offload needs that too: the newest object stays on the disks until a local retention of records follows it.
    """
    producer, is_over = idempotent_producer(cluster), threading.Event()

    def keep_writing() -> None:
        while not is_over.wait(0.05):
            write(producer, 10)

    with ThreadPoolExecutor(1) as pool:
        writer = pool.submit(keep_writing)
        try:
            yield
        finally:
            is_over.set()
            writer.result()


def compact(cluster: Cluster, producer: Any, tables: list[Table]) -> None:
    """Overwrites and deletes keys that the bucket has already, and waits until no disk has a trace of them."""
    overwritten, deleted = ([prefix + b"%d" % at for at in range(20)] for prefix in (b"changed-key-", DELETED))
    for table in tables:
        cluster.create_topic(table.topic, *SMALL_SEGMENTS, *COMPACTED)
        table.write(producer, {key: OVERWRITTEN + key for key in overwritten + deleted})
        table.add_keys(producer, 20)
        assert not table.is_compacted(cluster)
    cluster.sync()
    for table in tables:
        table.write(producer, {**dict.fromkeys(overwritten, b"newer"), **dict.fromkeys(deleted)})

    def are_compacted() -> bool:
        # New records close segments, and start the passes that remove tombstones.
        for table in tables:
            table.add_keys(producer, 1)
        return all(table.is_compacted(cluster) for table in tables)

    wait_until("compaction", are_compacted)
    for table in tables:
        with consuming(cluster, SHORT_FETCHES) as consumer:
            assert read_all(consumer, table.topic) == sorted(latest(table.records).values()), f"{table.topic} is not compacted"


def fill(cluster: Cluster) -> Contents:
    contents, producer = Contents(), idempotent_producer(cluster)
    tiered, untiered, switched = contents.tiered, contents.untiered, contents.switched
    cluster.create_topic(tiered.topic, *SMALL_SEGMENTS, *TIERED)
    cluster.create_topic(untiered.topic, *SMALL_SEGMENTS)
    untiered.write(producer, 2 * LOCAL_RECORDS)
    # What has been offloaded is not merged again, so the trim removes whole objects and a part of the next.
    for _ in range(2):
        tiered.write(producer, 2 * LOCAL_RECORDS)
        last = tiered.end - 1
        with writing(cluster, tiered.write):
            await_offloaded(cluster, tiered.topic, last)
    tiered.trim(cluster, last - LOCAL_RECORDS)
    untiered.trim(cluster, LOCAL_RECORDS - 7)

    compact(cluster, producer, [contents.compacted, switched])
    compacted_end = len(switched.records)
    cluster.cli("topic", "alter", switched.topic, "--yes", *(f"--set={it}" for it in ("cleanup.policy=delete", *TIERED)))
    with writing(cluster, switched.add_keys):
        await_offloaded(cluster, switched.topic, compacted_end)

    contents.commit(cluster, "behind", {tiered.topic: tiered.start + 5, untiered.topic: untiered.start, switched.topic: 45})
    contents.commit(cluster, "caught-up", {tiered.topic: tiered.end, contents.compacted.topic: len(contents.compacted.records)})
    cluster.sync()
    return contents


def copy_bucket(cluster: Cluster, bucket: Path, copy: Path) -> None:
    """The nodes are suspended meanwhile, so that the copy is of one moment."""
    for process in cluster.processes.values():
        process.send_signal(signal.SIGSTOP)
        os.waitid(os.P_PID, process.pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT)
    shutil.copytree(bucket, copy)
    for process in cluster.processes.values():
        process.send_signal(signal.SIGCONT)


def restart_with(cluster: Cluster, programs: Path, tiered: Stream, *, controller_first: bool) -> None:
    """One node at a time. After each node, records that were written since its restart must be offloaded."""
    controller = json.loads(cluster.cli("cluster", "quorum", "-o", "json"))["leader"]
    cluster.site.programs = programs
    with writing(cluster, tiered.write):
        for node in sorted(cluster.ports, key=lambda it: (it == controller) != controller_first):
            process = cluster.processes.pop(node)
            process.terminate()
            assert process.wait(PATIENCE_S) == 0, f"node {node} has not stopped gracefully"
            cluster.start(node)
            cluster.cli("cluster", "health", "--wait", "2m")
            assert feature_level(cluster) == UPGRADED_LEVEL
            await_offloaded(cluster, tiered.topic, tiered.end)


def allocated_bytes(directory: Path) -> int:
    """Without the journal, which grows up to `journal_bytes` whether or not records are offloaded."""
    total = 0
    for parent, directories, files in os.walk(directory):
        directories[:] = [name for name in directories if name != "journal"]
        for name in files:
            with contextlib.suppress(FileNotFoundError):
                total += Path(parent, name).stat().st_blocks * 512
    return total


def check_disks_stay_bounded(cluster: Cluster, tiered: Stream) -> None:
    """Writes 20 times the local retention. After each part of that, every data directory must return below its limit."""
    producer, limits = idempotent_producer(cluster), {}
    for node in cluster.ports:
        others = allocated_bytes(cluster.data_dir(node)) - allocated_bytes(partition_dir(cluster, node, tiered.topic))
        limits[node] = others + DISK_BOUND_BYTES

    def are_bounded() -> bool:
        return all(allocated_bytes(cluster.data_dir(node)) <= limit for node, limit in limits.items())

    for _ in range(4):
        tiered.write(producer, 5 * LOCAL_RECORDS)
        last = tiered.end - 1
        with writing(cluster, tiered.write):
            await_offloaded(cluster, tiered.topic, last)
            wait_until(f"the data directories to have at most {limits} bytes", are_bounded)
    print("bytes on the disks:", *(f"{allocated_bytes(cluster.data_dir(node))} of {limit}" for node, limit in limits.items()))


def feature_level(cluster: Cluster) -> int:
    return int(json.loads(cluster.cli("cluster", "info", "-o", "json"))["feature_level"])


def await_cut(cluster: Cluster) -> None:
    """Waits until a consistent cut has everything. The sync of the previous release does not."""
    written_ms = time.time() * 1000
    cluster.sync()
    wait_until("a consistent cut", lambda: (cluster.status().get("consistent_cut_ms") or 0) > written_ms)


def lose(cluster: Cluster) -> None:
    await_cut(cluster)
    cluster.kill(*cluster.ports)
    for node in cluster.ports:
        shutil.rmtree(cluster.data_dir(node))


def run(programs: Path, previous: Path, level: int, directory: Path) -> None:
    began = time.monotonic()

    def report(step: str) -> None:
        print(f"{time.monotonic() - began:3.0f} s: {step}", flush=True)

    bucket, mixed = directory / "bucket", directory / "programs"
    # The previous release writes world-readable objects, for which health would fail after the upgrade.
    bucket.mkdir(mode=0o750)
    # The rig takes both programs from one directory, and its commands are those of the current CLI.
    mixed.mkdir()
    (mixed / "tidemarkd").symlink_to(previous)
    (mixed / "tidemark").symlink_to(programs / "tidemark")
    # A directory needs no server, proxy or credentials.
    store = Store("file", 0, {}, lambda: contextlib.nullcontext({}), [])
    site = Site(mixed, directory, store, Proxy(store.port, store.turn), {}, bucket.as_uri(), [], [])

    def check_copy(cluster: Cluster, name: str, release: Path) -> None:
        copy = directory / f"bucket-{name}"
        await_cut(cluster)
        copy_bucket(cluster, bucket, copy)
        elsewhere = dataclasses.replace(site, programs=release, url=copy.as_uri())
        with elsewhere.cluster(f"from-{name}", NODES, log_level="info") as restored:
            restored.restore()
            contents.check(restored)

    with site.cluster("upgraded", NODES, log_level="info", initial_feature_level=str(level)) as cluster:
        contents = fill(cluster)
        contents.check(cluster)
        assert feature_level(cluster) == level, f"the previous release is not at feature level {level}"
        report("the previous release has written, compacted, offloaded and trimmed")
        check_copy(cluster, "before-upgrade", programs)
        report("a copy of its bucket is restored")

        for controller_first in (False, True):
            for release, name in [(programs, "upgraded"), (mixed, "rolled-back")]:
                restart_with(cluster, release, contents.tiered, controller_first=controller_first)
                contents.check(cluster)
                step = f"{name}-controller-{'first' if controller_first else 'last'}"
                check_copy(cluster, step, previous.parent if release == mixed else programs)
                report(f"{step}, under load; that release restores a copy of the bucket")
        restart_with(cluster, programs, contents.tiered, controller_first=False)

        check_disks_stay_bounded(cluster, contents.tiered)
        contents.commit(cluster, "after-upgrade", {contents.tiered.topic: contents.tiered.end - 1})
        contents.check(cluster)
        assert feature_level(cluster) == UPGRADED_LEVEL, "the feature level has risen further"
        report(f"it keeps offloading at feature level {UPGRADED_LEVEL}")
        lose(cluster)

    with site.cluster("after-loss", NODES, log_level="info") as restored:
        restored.restore("--consistent")
        contents.check(restored)
    report("its consistent cut is restored")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("programs", type=Path, help="the directory with tidemark and tidemarkd")
    parser.add_argument("previous", type=Path, help="the tidemarkd of the previous release, beside its tidemark")
    parser.add_argument("--level", type=int, required=True, help="the feature level before the upgrade, 3 or higher")
    arguments = parser.parse_args()
    faulthandler.dump_traceback_later(DEADLINE_S, exit=True)
    with scenario_directory() as directory:
        run(arguments.programs.resolve(), arguments.previous.resolve(strict=True), arguments.level, directory)
    print("ok")


if __name__ == "__main__":
    main()
