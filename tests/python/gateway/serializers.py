"""Serializers on their defaults write what `tidemark` reads, and the reverse. Every schema has a reference."""

import base64
import contextlib
import importlib
import json
import os
import subprocess
from pathlib import Path
from typing import Any

import stubs
from confluent_kafka import Consumer, Producer
from confluent_kafka.schema_registry import Schema, SchemaReference, SchemaRegistryClient, header_schema_id_serializer
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.schema_registry.json_schema import JSONDeserializer, JSONSerializer
from confluent_kafka.schema_registry.protobuf import ProtobufDeserializer, ProtobufSerializer
from confluent_kafka.serialization import MessageField, SerializationContext
from google.protobuf import json_format
from nodes import PASSWORD, Nodes, Site
from processes import PATIENCE_S, environment

TESTS = Path(__file__).resolve().parents[2]
USER = "shop"
THEIRS = {"id": "theirs", "amount": {"cents": 150}}
OURS = {"id": "ours", "amount": {"cents": -7}}
# For each format: the name of the reference, its schema, and the schema that uses it.
SCHEMAS = {
    "AVRO": (
        "shop.Money",
        '{"type":"record","name":"Money","namespace":"shop","fields":[{"name":"cents","type":"int"}]}',
        '{"type":"record","name":"Payment","namespace":"shop","fields":'
        '[{"name":"id","type":"string"},{"name":"amount","type":"shop.Money"}]}',
    ),
    "PROTOBUF": (
        "money.proto",
        'syntax = "proto3"; package shop; message Money { int32 cents = 1; }',
        'syntax = "proto3"; package shop; import "money.proto"; message Payment { string id = 1; Money amount = 2; }',
    ),
    "JSON": (
        "https://shop.example/money.json",
        '{"$id":"https://shop.example/money.json","type":"object","properties":{"cents":{"type":"integer"}}}',
        '{"title":"Payment","type":"object","properties":'
        '{"id":{"type":"string"},"amount":{"$ref":"https://shop.example/money.json"}}}',
    ),
}


def exchange(nodes: Nodes, topic: str) -> None:
    """Reads the client's record, and writes one for it."""
    assert json.loads(nodes.cli("consume", topic, "-e", "--decode")) == THEIRS, topic
    nodes.cli("produce", topic, "--schema", "latest", stdin=json.dumps(OURS))


def python_pair(nodes: Nodes, kind: str, conf: dict[str, Any]) -> tuple[Any, Any, Any]:
    """A serializer and a deserializer that share no cache, and the value to write."""
    settings = {"url": ",".join(map(nodes.url, nodes.ports)), "basic.auth.user.info": f"{USER}:{PASSWORD}"}
    writer, reader = (SchemaRegistryClient({**settings, "ssl.ca.location": str(nodes.ca)}) for _ in range(2))
    if kind == "PROTOBUF":
        message = importlib.import_module("payment_pb2").Payment
        decode = ProtobufDeserializer(message, None, reader)
        value = json_format.ParseDict(THEIRS, message())
        return ProtobufSerializer(message, writer, conf), lambda *it: json_format.MessageToDict(decode(*it)), value
    name, imported, text = SCHEMAS[kind]
    writer.register_schema(f"money-{kind}", Schema(imported, kind))
    schema = Schema(text, kind, [SchemaReference(name, f"money-{kind}", 1)])
    if kind == "AVRO":
        return AvroSerializer(writer, schema, conf=conf), AvroDeserializer(reader), THEIRS
    return JSONSerializer(schema, writer, conf=conf), JSONDeserializer(None, schema_registry_client=reader), THEIRS


def python(site: Site) -> None:
    """On three secured nodes, of which the registry's dies halfway."""
    stubs.generate(site.directory, {"money.proto": SCHEMAS["PROTOBUF"][1], "payment.proto": SCHEMAS["PROTOBUF"][2]})
    with site.nodes("python", 3, is_secured=True) as nodes:
        nodes.create_user(USER, "--produce", "*", "--consume", "*", "--group", "*")
        configurations = {"prefix": {}, "header": {"schema.id.serializer": header_schema_id_serializer}}
        for topic in (f"{kind}-{place}" for kind in SCHEMAS for place in configurations):
            nodes.create_topic(topic, "value_schema=full")
        producer, readers = Producer(nodes.librdkafka(USER)), {}
        for place, conf in configurations.items():
            for kind in SCHEMAS:
                topic = f"{kind}-{place}"
                headers: list[Any] = []
                encode, readers[topic], value = python_pair(nodes, kind, conf)
                producer.produce(topic, encode(value, SerializationContext(topic, MessageField.VALUE, headers)), headers=headers)
                assert producer.flush(PATIENCE_S) == 0 and bool(headers) == (place == "header")
                exchange(nodes, topic)
            if place == "prefix":
                nodes.kill(nodes.leader("__tidemark_registry"))
        settings = {**nodes.librdkafka(USER), "group.id": USER, "auto.offset.reset": "earliest"}
        with contextlib.closing(Consumer(settings)) as consumer:
            consumer.subscribe(list(readers))
            for record in consumer.consume(2 * len(readers), PATIENCE_S):
                context = SerializationContext(record.topic(), MessageField.VALUE, record.headers())
                assert readers[record.topic()](record.value(), context) == [THEIRS, OURS][record.offset()], record.topic()
                if record.offset() == 1:
                    del readers[record.topic()]
        assert not readers, readers


def foreign(nodes: Nodes, command: list[str], topic: str, kind: str) -> None:
    """The command gets a task as JSON. It prints an encoded value in base64, or a decoded one as JSON."""
    name, imported, text = SCHEMAS[kind]
    task = {"url": nodes.url(), "user": USER, "password": PASSWORD, "ca": str(nodes.ca), "topic": topic, "type": kind}
    task |= {"name": name, "imported": imported, "schema": text}
    variables = environment({"NODE_EXTRA_CA_CERTS": str(nodes.ca)})

    def run(**more: str) -> bytes:
        return subprocess.check_output([*command, json.dumps(task | more)], env=variables, timeout=PATIENCE_S)

    nodes.create_topic(topic, "value_schema=full")
    nodes.http("POST", f"/v1/topics/{topic}", base64.b64decode(run(encode=json.dumps(THEIRS))), user=USER).json()
    exchange(nodes, topic)
    ours = nodes.run("consume", topic, "-e", "--offset", "1", "-f", "%v").stdout
    decoded = run(decode=base64.b64encode(ours).decode())
    assert json.loads(decoded) == OURS, f"{topic}: {decoded!r}"


def others(site: Site) -> None:
    """Both JavaScript clients, which `NODE_PATH` must have, and Confluent's Java client."""
    assert site.jars and os.environ.get("NODE_PATH"), "`.ci/long serializers` runs this scenario"
    with site.nodes("others", 3, is_secured=True) as nodes:
        nodes.create_user(USER, "--produce", "*", "--consume", "*")
        for client in ("confluent", "kafkajs"):
            for kind in SCHEMAS:
                foreign(nodes, ["node", str(TESTS / f"javascript/{client}.cjs")], f"{client}-{kind}", kind)
        foreign(nodes, ["java", "-cp", site.jars, str(TESTS / "java/registry/Avro.java")], "java-AVRO", "AVRO")
