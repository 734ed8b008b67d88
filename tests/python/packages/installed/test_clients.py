"""Real clients on default settings."""

import contextlib
import json
import re
import socket
import subprocess
import threading
from pathlib import Path
from typing import Any
from urllib.request import urlopen

import pytest
from confluent_kafka import Consumer, Producer
from confluent_kafka.admin import AdminClient, ConfigResource
from confluent_kafka.schema_registry import SchemaRegistryClient
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.serialization import MessageField, SerializationContext
from kafka import KafkaConsumer, KafkaProducer
from tidemark import Cluster

VALUES = [b"%d" % number for number in range(3000)]
# The leader dies when the first part is acknowledged and the second is in flight.
ACKNOWLEDGED, IN_FLIGHT, LATER = VALUES[:1000], VALUES[1000:2000], VALUES[2000:]


def consume(servers: str, count: int) -> list[bytes]:
    """Reads this many distinct values. A producer that is not idempotent may have written some twice."""
    values: dict[bytes, None] = {}
    settings = {"bootstrap.servers": servers, "group.id": "shop", "auto.offset.reset": "earliest"}
    with contextlib.closing(Consumer(settings)) as consumer:
        consumer.subscribe(["orders"])
        while len(values) < count and (record := consumer.poll(60)) is not None:
            assert not record.error()
            values[record.value()] = None
    return list(values)


@pytest.mark.parametrize("topic", ["orders", None])
def test_confluent_kafka_survives_the_leader(tidemark_cluster: Cluster, topic: str | None) -> None:
    producer = Producer({"bootstrap.servers": tidemark_cluster.bootstrap_servers})
    errors = []

    def send(values: list[bytes]) -> None:
        for value in values:
            producer.produce("orders", value, on_delivery=lambda error, _: errors.append(error))

    def leader() -> Any:
        return producer.list_topics("orders", timeout=60).topics["orders"].partitions[0].leader

    send(ACKNOWLEDGED)
    assert producer.flush(60) == 0
    old_leader = leader()
    send(IN_FLIGHT)
    killed = tidemark_cluster.kill_leader(topic)
    send(LATER)
    assert producer.flush(60) == 0 and errors == [None] * len(VALUES)
    assert killed.id == old_leader != leader()
    assert set(consume(tidemark_cluster.bootstrap_servers, len(VALUES))) == set(VALUES)


def test_confluent_kafka_survives_a_paused_leader(tidemark_cluster: Cluster) -> None:
    servers = tidemark_cluster.bootstrap_servers
    # Only a timeout tells a client that its leader hangs.
    timeouts = {"request.timeout.ms": 2000, "socket.timeout.ms": 2000}
    producer = Producer({"bootstrap.servers": servers, "enable.idempotence": True, **timeouts})
    producer.produce("orders", b"before")
    assert producer.flush(60) == 0
    paused = tidemark_cluster.pause_leader("orders")
    producer.produce("orders", b"after")
    assert producer.flush(60) == 0
    tidemark_cluster.resume(paused)
    assert tidemark_cluster.cli("consume", "orders", "--offset", 0, "-e") == "before\nafter\n"


def test_the_logs_say_why_a_record_was_rejected(tidemark: Cluster) -> None:
    tidemark.cli("topic", "create", "orders", "--set", "cleanup_policy=compact")
    producer = Producer({"bootstrap.servers": tidemark.bootstrap_servers})
    errors = []
    producer.produce("orders", b"no key", on_delivery=lambda error, _: errors.append(error))
    assert producer.flush(60) == 0 and errors[0]
    # The supervisor copies a node's log before it reports the kill.
    tidemark.kill(1)
    assert re.search("rejected a request.*key", tidemark.logs)


@pytest.mark.tidemark(kafka_settings={"group.share.record.lock.duration.ms": 1000})
def test_share_groups_inherit_the_lock_duration(tidemark: Cluster) -> None:
    admin = AdminClient({"bootstrap.servers": tidemark.bootstrap_servers})
    [settings] = admin.describe_configs([ConfigResource("group", "workers")]).values()
    assert settings.result(60)["share.record.lock.duration.ms"].value == "1000"


def test_a_missing_group_has_authorized_operations(tidemark: Cluster) -> None:
    admin = AdminClient({"bootstrap.servers": tidemark.bootstrap_servers})
    [group] = admin.describe_consumer_groups(["missing"], include_authorized_operations=True).values()
    assert group.result(60).authorized_operations


def test_kafka_python_survives_the_leader(tidemark_cluster: Cluster) -> None:
    servers = tidemark_cluster.bootstrap_servers
    with contextlib.closing(KafkaProducer(bootstrap_servers=servers)) as producer:
        sent = [producer.send("orders", value) for value in ACKNOWLEDGED]
        producer.flush(60)
        sent += [producer.send("orders", value) for value in IN_FLIGHT]
        tidemark_cluster.kill_leader("orders")
        sent += [producer.send("orders", value) for value in LATER]
        acknowledged = {future.get(60).offset: value for future, value in zip(sent, VALUES, strict=True)}
    consumer = KafkaConsumer(
        "orders", bootstrap_servers=servers, group_id="shop", auto_offset_reset="earliest", consumer_timeout_ms=60_000
    )
    with contextlib.closing(consumer):
        consumed = {record.offset: record.value for _, record in zip(VALUES, consumer, strict=False)}
    assert len(acknowledged) == len(VALUES) and consumed == acknowledged


def test_the_registry_survives_its_node(tidemark_cluster: Cluster) -> None:
    schema = json.dumps({"type": "record", "name": "Order", "fields": [{"name": "item", "type": "string"}]})
    context = SerializationContext("orders", MessageField.VALUE)
    serialize = AvroSerializer(SchemaRegistryClient({"url": tidemark_cluster.schema_registry_url}), schema)
    producer = Producer({"bootstrap.servers": tidemark_cluster.bootstrap_servers})
    producer.produce("orders", serialize({"item": "book"}, context))
    assert producer.flush(60) == 0
    tidemark_cluster.kill(tidemark_cluster.nodes[0])
    deserialize = AvroDeserializer(SchemaRegistryClient({"url": tidemark_cluster.schema_registry_url}))
    assert [deserialize(value, context) for value in consume(tidemark_cluster.bootstrap_servers, 1)] == [{"item": "book"}]


def test_the_steps_of_testcontainers(tmp_path: Path) -> None:
    """As in a container, there is no standard input, and the broker cannot connect to its advertised address to get ready."""
    file = tmp_path / "address"
    with socket.socket() as mapped, socket.socket() as reserved:
        for holder in (mapped, reserved):
            holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        mapped.bind(("127.0.0.1", 0))
        reserved.bind(("127.0.0.1", 0))
        outside, inside = (f"127.0.0.1:{holder.getsockname()[1]}" for holder in (mapped, reserved))
        command = ["tidemarkd", "--dev", "--listen", inside, "--advertised-address-file", str(file)]
        with subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, text=True) as broker:
            try:
                file.write_text(f"{outside}\n")
                assert broker.stdout and re.fullmatch(r".*tidemark/dev/1.*\n", broker.stdout.readline())
                mapped.listen()
                threading.Thread(target=forward, args=(mapped, reserved.getsockname()), daemon=True).start()
                producer = Producer({"bootstrap.servers": outside})
                assert [f"{it.host}:{it.port}" for it in producer.list_topics(timeout=60).brokers.values()] == [outside]
                producer.produce("orders", b"book")
                assert producer.flush(60) == 0 and consume(outside, 1) == [b"book"]
                assert json.load(urlopen(f"http://{outside}/subjects")) == []
            finally:
                broker.terminate()
    assert broker.returncode == 0


def forward(listener: socket.socket, target: tuple[str, int]) -> None:
    def copy(source: socket.socket, sink: socket.socket) -> None:
        with contextlib.suppress(OSError), source:
            while data := source.recv(65536):
                sink.sendall(data)

    with contextlib.suppress(OSError):
        while True:
            client, server = listener.accept()[0], socket.create_connection(target)
            for ends in ((client, server), (server, client)):
                threading.Thread(target=copy, args=ends, daemon=True).start()
