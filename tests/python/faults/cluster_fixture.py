"""Writes `tests/data/cluster-LEVEL.tar.gz`: the data directories of three nodes of one release, after SIGKILL.

    PYTHONPATH=tests/python/bucket python3 tests/python/faults/cluster_fixture.py PROGRAMS --level 5

It needs root, for a network namespace, and confluent-kafka. `tests/tests/storage/killed_clusters.rs` checks the contents.
A fixture is written once, by the release itself. Nothing in it may expire, so all topics have unlimited retention.
"""

import argparse
import json
import subprocess
from collections.abc import Iterable
from pathlib import Path
from typing import Any

from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import (
    AclBinding,
    AclOperation,
    AclPermissionType,
    AdminClient,
    ResourcePatternType,
    ResourceType,
)
from local_cluster import Cluster, enter_namespaces, freeze, run
from processes import PATIENCE_S, environment, scenario_directory, wait_until

DATA = Path(__file__).resolve().parents[2] / "data"
# The metadata stores the brokers' addresses, and a node that opens the fixture may try them. Nothing listens on ports 1 to 3.
BASE_PORT = 0
FLAGS = ("--retention-interval=200ms",)
PARTITIONS = 3
CODECS = ("none", "gzip", "snappy", "lz4", "zstd")
ORDERS_PER_CODEC = 30
# Compaction must remove the values that begin with this.
OUTDATED = b"outdated state"
LAST_RECORDS = 5
ORDER_SCHEMA = {"type": "record", "name": "Order", "fields": [{"name": "id", "type": "long"}]}
NOTE_FIELD = {"name": "note", "type": "string", "default": "none"}


class Writer:
    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster

    def cli(self, *arguments: str, stdin: str = "") -> str:
        command = [str(self.cluster.programs / "tidemark"), "-b", self.cluster.brokers, "--timeout=1m", *arguments]
        done = subprocess.run(command, input=stdin, capture_output=True, text=True, env=environment({}), timeout=PATIENCE_S)
        assert done.returncode == 0, f"tidemark {' '.join(arguments)} exited with {done.returncode}:\n{done.stdout}{done.stderr}"
        return done.stdout

    def ask(self, *arguments: str) -> Any:
        return json.loads(self.cli(*arguments, "-o", "json"))

    def create_topic(self, name: str, *settings: str, partitions: int = 1) -> None:
        options = [f"--set={setting}" for setting in ("retention_ms=unlimited", *settings)]
        self.cli("topic", "create", name, f"--partitions={partitions}", "--replication-factor=3", *options)

    def producer(self, settings: dict[str, Any] | None = None) -> Any:
        return Producer({**self.cluster.client, "enable.idempotence": True, **(settings or {})})

    def consumer(self, group: str, protocol: str = "classic") -> Any:
        return Consumer({**self.cluster.client, "group.id": group, "group.protocol": protocol, "enable.auto.commit": False})

    def stored(self, pattern: str) -> list[bytes]:
        """For each node, the contents of the files that match."""
        return [b"".join(path.read_bytes() for path in sorted(node.data.glob(pattern))) for node in self.cluster.nodes]


def send(producer: Any, topic: str, records: Iterable[dict[str, Any]]) -> None:
    errors: list[Any] = []
    for record in records:
        producer.produce(topic, **record, on_delivery=lambda error, _: errors.append(error))
    assert producer.flush(PATIENCE_S) == 0 and errors and not any(errors), errors


def numbered(prefix: str, first: int, last: int) -> list[dict[str, Any]]:
    return [{"value": f"{prefix} {number}"} for number in range(first, last + 1)]


def offsets(*positions: int) -> list[Any]:
    return [TopicPartition("orders", partition, offset) for partition, offset in enumerate(positions)]


def write_orders(writer: Writer) -> None:
    """Each node is killed once in between, so the logs and the quorum have several epochs."""
    writer.create_topic("orders", "segment_ms=1s", partitions=PARTITIONS - 1)
    writer.cli("topic", "add-partitions", "orders", f"--total={PARTITIONS}")
    writer.cli("topic", "alter", "orders", "--set=max_batch_bytes=123456")
    for index, codec in enumerate(CODECS):
        numbers = range(index * ORDERS_PER_CODEC + 1, (index + 1) * ORDERS_PER_CODEC + 1)
        records = [
            {"key": f"k{it}", "value": f"order {it}", "headers": {"n": str(it)}, "partition": it % PARTITIONS} for it in numbers
        ]
        send(writer.producer({"compression.type": codec, "linger.ms": 200}), "orders", records)
        if index < len(writer.cluster.nodes):
            node = writer.cluster.nodes[index]
            node.kill()
            node.start(*FLAGS)
            wait_until(f"node {node.number}", node.is_ready)
            writer.cluster.await_health()


def remove_records(writer: Writer) -> None:
    """By deleting a topic, by a trim and by compaction."""
    producer = writer.producer()
    for topic in ("deleted", "trimmed"):
        writer.create_topic(topic)
        send(producer, topic, numbered(topic, 1, 20))
    writer.cli("topic", "delete", "deleted", "--yes")
    writer.cli("topic", "trim", "trimmed", "--before=10", "--yes")

    writer.create_topic("users", "cleanup_policy=compact", "segment_ms=1s")
    keys = [f"user-{number}" for number in range(1, 6)]
    outdated = [{"key": key, "value": OUTDATED} for key in keys * 4]
    current = [{"key": key, "value": f"state of {key}"} for key in keys[:-1]]
    send(producer, "users", [*outdated, *current, {"key": keys[-1], "value": None}])

    def is_compacted() -> bool:
        # Only a new record closes a segment.
        send(producer, "users", [{"key": "padding", "value": "padding"}])
        try:
            return all(b"state of" in it and OUTDATED not in it for it in writer.stored("topics/users/0/*.log"))
        except FileNotFoundError:
            return False

    wait_until("compaction", is_compacted)


def commit_offsets(writer: Writer) -> None:
    """By a member of each of Kafka's group protocols."""
    for protocol, positions in (("classic", offsets(10, 11, 12)), ("consumer", offsets(20, 21, 22))):
        member = writer.consumer(f"shop-{protocol}", protocol)
        member.subscribe(["orders"])
        wait_until("an assignment", lambda it=member: it.poll(0.1) is None and it.assignment())  # type: ignore[misc]
        assert not any(it.error for it in member.commit(offsets=positions, asynchronous=False))
        member.close()


def end_transactions(writer: Writer) -> None:
    """One is committed and one aborted, each with offsets."""
    writer.create_topic("ledger")
    producer = writer.producer({"transactional.id": "till"})
    consumer = writer.consumer("shop-copy")
    producer.init_transactions(PATIENCE_S)
    for outcome, positions, end in (
        ("committed", offsets(30, 31, 32), producer.commit_transaction),
        ("aborted", offsets(40, 41, 42), producer.abort_transaction),
    ):
        producer.begin_transaction()
        send(producer, "ledger", numbered(outcome, 1, 3))
        producer.send_offsets_to_transaction(positions, consumer.consumer_group_metadata(), PATIENCE_S)
        end(PATIENCE_S)
    consumer.close()


def allow_host(writer: Writer, host: str) -> None:
    admin = AdminClient(writer.cluster.client)
    acl = AclBinding(
        ResourceType.TOPIC, "ledger", ResourcePatternType.LITERAL, "User:shop", host, AclOperation.READ, AclPermissionType.ALLOW
    )
    for done in admin.create_acls([acl]).values():
        done.result(PATIENCE_S)


def use_level_2(writer: Writer) -> None:
    writer.cli("user", "create", "shop", "--password", "--consume=orders", stdin="password of shop")
    allow_host(writer, "192.0.2.7")
    writer.cli("quota", "set", "--client-id=reports", "--consume=10MiB")
    writer.cli("topic", "alter", "trimmed", "--set=message_timestamp_type=LogAppendTime")


def use_level_3(writer: Writer) -> None:
    allow_host(writer, "198.51.100.0/24")
    writer.create_topic("invoices")
    schema = writer.cluster.logs / "order.avsc"
    for number, fields in enumerate((ORDER_SCHEMA["fields"], [*ORDER_SCHEMA["fields"], NOTE_FIELD]), 1):
        schema.write_text(json.dumps({**ORDER_SCHEMA, "fields": fields}))
        writer.cli("schema", "register", "invoices-value", str(schema))
        writer.cli("produce", "invoices", "--schema=latest", stdin=json.dumps({"id": number}))

    # Jobs 1 and 3 are accepted. Job 2 is rejected and parked, so it blocks job 4. No worker has seen job 5.
    writer.create_topic("jobs")
    writer.cli("group", "alter", "mailer", "--attempts=7", "--order=key", "--on-dead=block", "--dead-letters=jobs.dead")
    producer = writer.producer()
    send(producer, "jobs", [{**job, "key": key} for job, key in zip(numbered("job", 1, 4), "abab", strict=True)])
    writer.cli("consume", "jobs", "--queue=mailer", "-e", "--exec", "grep -qv 'job 2' || exit 65")
    wait_until("the dead letter", lambda: "job 2" in writer.cli("consume", "jobs.dead", "-e"))
    wait_until("the parked job", lambda: writer.ask("group", "records", "mailer", "--state=parked")["records"])
    send(producer, "jobs", [{"key": "c", "value": "job 5"}])


def use_level_4(writer: Writer) -> None:
    writer.cli("cluster", "defaults", "--set=max_batch_bytes=2MiB", "--yes")


def use_level_6(writer: Writer) -> None:
    """Also what else 0.6.0 has added to the formats."""
    writer.cli("user", "password", "shop", "--password", "--keep-old=36500d", stdin="new password of shop")

    # The group `printer` has no dead-letter topic, so it keeps the first job, which it rejects.
    writer.cli("consume", "jobs", "--queue=printer", "-e", "--exec", "grep -qv 'job 1' || exit 65")
    wait_until("the kept job", lambda: writer.ask("group", "records", "printer", "--state=kept")["records"])

    # The group `audit` has committed the offset of a commit marker, which is then deleted.
    writer.create_topic("settled")
    producer = writer.producer({"transactional.id": "settler"})
    producer.init_transactions(PATIENCE_S)
    producer.begin_transaction()
    send(producer, "settled", numbered("settled", 1, 1))
    producer.commit_transaction(PATIENCE_S)
    wait_until("the marker", lambda: writer.cli("consume", "settled", "-e"))
    writer.cli("group", "seek", "audit", "settled", "--to=1", "--yes")
    writer.cli("topic", "trim", "settled", "--before=2", "--yes")
    wait_until("the deletion of the marker", lambda: all(writer.stored("topics/settled/0/deleted-markers")))


def kill_while_busy(writer: Writer, level: int) -> None:
    """A transaction is open, and from level 3 on the journal has records that were not replayed."""
    writer.create_topic("recent")
    writer.cluster.await_health()
    producer = writer.producer()
    abandoned = writer.producer({"transactional.id": "abandoned", "transaction.timeout.ms": 10_000})
    abandoned.init_transactions(PATIENCE_S)
    abandoned.begin_transaction()
    send(abandoned, "ledger", numbered("open", 1, 3))
    send(producer, "ledger", [{"value": "behind the open transaction"}])
    for record in numbered("recent", 1, LAST_RECORDS):
        send(producer, "recent", [record])
    transaction = writer.ask("txn", "describe", "abandoned")
    assert transaction["status"] == "ongoing", transaction
    freeze(writer.cluster.nodes)
    for node in writer.cluster.nodes:
        node.kill()
    last = b"recent %d" % LAST_RECORDS
    assert level < 3 or all(last in it for it in writer.stored("journal/0*")), "a journal lacks the last record"
    # From level 4 on, the write cache is lost with the process.
    assert level < 4 or not any(last in it for it in writer.stored("topics/recent/0/*.log")), "a segment has the last record"


def pack(cluster: Cluster, directory: Path, archive: Path) -> None:
    """Preallocated space becomes holes, so that the archive unpacks quickly."""
    directory.mkdir()
    names = [f"node-{node.number}" for node in cluster.nodes]
    for node, name in zip(cluster.nodes, names, strict=True):
        run("cp", "--archive", "--sparse=always", node.data, directory / name)
    options = ("--sparse", "--sort=name", "--numeric-owner", "--use-compress-program=gzip -9n")
    run("tar", "--create", *options, "--file", archive, "--directory", directory, *names)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("programs", type=Path, help="the directory with the release's tidemark and tidemarkd")
    parser.add_argument("--level", type=int, required=True, help="the highest feature level of that release")
    arguments = parser.parse_args()
    enter_namespaces()
    with scenario_directory() as directory:
        with Cluster(arguments.programs.resolve(), directory / "nodes", directory, base_port=BASE_PORT) as cluster:
            for node in cluster.nodes:
                node.start(*FLAGS)
            wait_until("the nodes", lambda: all(node.is_ready() for node in cluster.nodes))
            cluster.await_health()
            writer = Writer(cluster)
            for write in (write_orders, remove_records, commit_offsets, end_transactions):
                write(writer)
            for level, use in ((2, use_level_2), (3, use_level_3), (4, use_level_4), (6, use_level_6)):
                if level <= arguments.level:
                    use(writer)
            # Releases below level 3 do not report it.
            if arguments.level >= 3:
                info = writer.ask("cluster", "info")
                assert info["feature_level"] == arguments.level, info
            kill_while_busy(writer, arguments.level)
            pack(cluster, directory / "packed", DATA / f"cluster-{arguments.level}.tar.gz")


if __name__ == "__main__":
    main()
