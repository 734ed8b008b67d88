"""Migrates a loaded Kafka with the commands of "Migrating from Kafka", while brokers on both sides die."""

import json
import shlex
import subprocess
import sys
from pathlib import Path

from applications import PARTITIONS, TOPICS, Record, compare, consume, load, read
from clusters import NODES, PASSWORDS, Kafka, Settings, Tidemark, await_in_sync
from confluent_kafka import KafkaError, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewPartitions, NewTopic
from mirror_rig import PAGE, Rig
from processes import PATIENCE_S, wait_until
from third_party import java_scenarios

Place = tuple[int, int]


def places(records: list[Record]) -> list[Place]:
    return [(record.partition, record.offset) for record in records]


class Migration:
    def __init__(self, kafka: Kafka, tidemark: Tidemark, java: list[str]) -> None:
        self.kafka, self.tidemark, self.java_main = kafka, tidemark, java
        self.admin, self.old = kafka.admin, kafka.librdkafka("shop")
        self.new: Settings = {}
        self.commands = [line[2:] for line in PAGE.read_text().splitlines() if line.startswith("$ tidemark ")]
        self.unused = set(self.commands)

    def documented(self, beginning: str, code: int = 0, stdin: str = "") -> str:
        """Runs the page's shortest command that begins like this."""
        command = min((it for it in self.commands if it.startswith(f"tidemark {beginning}")), key=len)
        self.unused.discard(command)
        return self.tidemark.cli(*shlex.split(command)[1:], code=code, stdin=stdin)

    def java(self, scenario: str, settings: Path, *words: str) -> list[str]:
        done = subprocess.run([*self.java_main, scenario, str(settings), *words], capture_output=True, text=True)
        assert done.stdout.endswith("ok\n"), done.stdout[-1000:] + done.stderr[-3000:]
        return done.stdout.splitlines()[:-1]

    def java_group(self, settings: Path, count: int) -> list[Place]:
        lines = self.java("member", settings, "orders", str(count))
        return [(int(partition), int(offset)) for partition, offset in map(str.split, lines)]

    def prepare(self) -> None:
        self.kafka.create(TOPICS, PARTITIONS)
        self.tidemark.add_source("kafka.properties", self.kafka.java_settings("mirror").read_text())

    def trim(self, *offsets: int) -> None:
        before = [TopicPartition("trimmed", *place) for place in enumerate(offsets)]

        def is_trimmed() -> bool:
            # A client does not look for new leaders before it trims.
            admin = AdminClient(self.kafka.administrator)
            errors = [it.exception() for it in admin.delete_records(before).values() if it.exception()]
            print(*errors, end="", file=sys.stderr)
            return not errors

        wait_until("the trim", is_trimmed)

    def check_refusals(self) -> None:
        tidemark = self.tidemark
        tidemark.add_source("typo.properties", self.kafka.java_settings("mirror", PASSWORDS["shop"]).read_text())
        assert "cannot log in as" in tidemark.cli("mirror", "start", "typo", code=4)
        guest = {"bootstrap": self.kafka.brokers, "ca": str(self.kafka.ca)}
        guest |= {"sasl_mechanism": "SCRAM-SHA-512", "user": "guest", "password": PASSWORDS["guest"]}
        tidemark.add_source("guest.toml", "".join(f"{key} = {json.dumps(value)}\n" for key, value in guest.items()))
        assert "grant the ACL `Read`" in tidemark.cli("mirror", "start", "guest", "--topics", "orders", code=4)
        tidemark.cli("topic", "create", "orders")
        tidemark.cli("produce", "orders", stdin="mine\n")
        assert "orders: already exists here" in self.documented("mirror start", code=4)
        assert tidemark.cli("consume", "orders", "-e").startswith("mine\n")
        tidemark.cli("topic", "delete", "orders", "--yes")
        assert "no mirrors" in tidemark.cli("mirror", "status")

    def await_copied(self, *topics: str) -> None:
        def has_caught_up() -> bool:
            status = self.tidemark.status("kafka")
            current = {it["name"] for it in status.get("topics", []) if it["lag_records"] is not None and it["lag_ms"] < 2000}
            return current >= {*TOPICS, *topics} and not status["problems"]

        wait_until("the mirror", has_caught_up)

    def await_in_sync(self) -> None:
        await_in_sync(self.kafka.administrator)
        await_in_sync(self.new)

    def copy_under_load(self) -> None:
        self.java("streams", self.kafka.java_settings("shop"), "1")
        with load(self.old):
            self.check_refusals()
            self.trim(3, 5, 7)
            assert "ready to copy" in self.documented("mirror check")
            self.documented("mirror start")
            self.documented("mirror alter")
            self.documented("user create", stdin=PASSWORDS["shop"])
            self.new = self.tidemark.librdkafka("shop")
            self.kafka.kill(2)
            self.tidemark.kill(1)
            self.await_copied()
            self.kafka.start(2)
            self.tidemark.start(1)
            self.admin.create_topics([NewTopic("late", 1)])["late"].result()
            self.await_copied("late")
            self.admin.create_partitions([NewPartitions("late", 2)])["late"].result()
            self.trim(9, 11, 13)
            self.await_in_sync()
            self.tidemark.kill(2)
            self.await_copied()
            self.tidemark.start(2)
            self.check_read_only()
            self.check_only_administrators()
            assert "orders" in self.documented("mirror delete")
            assert "stop its producers" in self.tidemark.cli("mirror", "promote", "kafka", "--timeout", "10s", code=4)

    def check_read_only(self) -> None:
        errors: list[KafkaError] = []
        producer = Producer(self.new)
        producer.produce("orders", b"too early", on_delivery=lambda error, _: errors.append(error))
        assert producer.flush(PATIENCE_S) == 0 and errors[0], "a mirrored topic took a record"

    def check_only_administrators(self) -> None:
        tidemark, administrator = self.tidemark, self.tidemark.variables
        tidemark.variables = {"TIDEMARK_BROKERS": administrator["TIDEMARK_BROKERS"]}
        login = ["--login", "shop/tidemark.toml", "--ca", "shop/ca.pem"]
        tidemark.cli(*login, "topic", "describe", "orders")
        for verb in ("check", "start"):
            assert "alter cluster" in tidemark.cli(*login, "mirror", verb, "other", "--source", "kafka", code=None)
        tidemark.variables = administrator

    def cut_over(self) -> None:
        java_settings = self.tidemark.java_settings("shop")
        librdkafka, java = places(consume(self.old, "orders", 50)), self.java_group(self.kafka.java_settings("shop"), 50)
        self.await_copied()
        self.await_in_sync()
        assert "orders" in self.documented("mirror status")
        self.kafka.kill(3)
        self.documented("mirror verify")
        self.documented("mirror accept")
        # Unlike a promotion, a dry run does not wait until Kafka has replaced the dead leader.
        dry_run = ("mirror", "promote", "kafka", "--dry-run")
        wait_until("Kafka's failover", lambda: "blocker:" not in self.tidemark.cli(*dry_run, code=None))
        self.documented("mirror promote kafka --dry-run")
        self.tidemark.kill(3)
        self.documented("mirror promote")
        assert "no mirrors" in self.tidemark.cli("mirror", "status")
        compare(self.old, self.new)
        assert read(self.new, "trimmed")[0].offset == 9

        before = len(read(self.new, "payments"))
        # These producers get the ids that Kafka's had.
        with load(self.new):
            self.tidemark.start(3)
        self.java("streams", java_settings, "2")
        assert len(read(self.new, "payments")) > before
        orders = read(self.new, "orders")
        assert sorted(librdkafka + places(consume(self.new, "orders"))) == places(orders), "librdkafka's group"
        assert sorted(java + self.java_group(java_settings, len(orders) - len(java))) == places(orders), "Java's group"
        stored = [10, 20, 30]
        assert read(self.new, "orders", starts=stored) == [it for it in orders if it.offset >= stored[it.partition]]

    def check_secrecy(self) -> None:
        files = [path for node in NODES for path in (self.tidemark.directory / f"tidemark-{node}").rglob("*") if path.is_file()]
        metadata = [path for path in files if "topics" not in path.parts and "journal" not in str(path)]
        assert metadata
        for text in [self.tidemark.printed.encode(), *(it.read_bytes() for it in [*metadata, *map(self.tidemark.log, NODES)])]:
            assert PASSWORDS["mirror"].encode() not in text and PASSWORDS["guest"].encode() not in text


def page(rig: Rig) -> None:
    migration = Migration(rig.kafka(NODES), rig.tidemark(), java_scenarios())
    migration.prepare()
    migration.copy_under_load()
    migration.cut_over()
    migration.check_secrecy()
    assert not migration.unused, f"the page has untested commands: {migration.unused}"
