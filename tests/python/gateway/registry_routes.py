"""The registry's routes, its command, validation, and taking over another registry."""

import json
import os
import pty
import struct
import subprocess
from pathlib import Path
from typing import Any

from confluent_kafka import KafkaError, Producer
from nodes import Nodes, Site
from processes import PATIENCE_S, environment

FIXTURE = Path(__file__).resolve().parents[2] / "data/schemas-1.json"
ID = {"name": "id", "type": "long"}
NOTE = {"name": "note", "type": "string", "default": ""}
MONEY = 'syntax = "proto3"; package shop; message Money { int64 cents = 1; }'
PAYMENT = 'syntax = "proto3"; package shop; import "shop/money.proto"; message Payment { Money amount = 1; }'
IMPORTS = [{"name": "shop/money.proto", "subject": "shop/money.proto", "version": 1}]


def avro(*fields: Any, **more: Any) -> dict[str, Any]:
    return {"schema": json.dumps({"type": "record", "name": "Order", "fields": fields}, separators=(",", ":")), **more}


def expect(nodes: Nodes, steps: list[tuple[str, Any, Any]]) -> None:
    """Each step is a request, its body, and the response or `"error CODE"`."""
    for request, body, wanted in steps:
        method, path = request.split()
        reply = nodes.http(method, path, body)
        found = json.loads(reply.body)
        if reply.status != 200:
            assert list(found) == ["error_code", "message"] and str(found["error_code"])[:3] == str(reply.status), found
            found = f"error {found['error_code']}"
        assert found == wanted, f"{request}: {reply.body!r} instead of {wanted}"
        assert reply.headers["content-type"] == "application/vnd.schemaregistry.v1+json"


def routes(site: Site) -> None:
    one, two, breaking = avro(ID), avro(ID, NOTE), avro(ID, {"name": "city", "type": "string"})
    money, payment = ({"schema": text, "schemaType": "PROTOBUF"} for text in (MONEY, PAYMENT))
    with site.nodes("routes") as nodes:
        expect(nodes, [
            ("GET /subjects", None, []),
            ("GET /schemas/ids/1", None, "error 40403"),
            ("GET /associations/resources/-/orders", None, "error 404"),
            ("POST /subjects/a", one, "error 40401"),
            ("POST /compatibility/subjects/a/versions/latest", one, {"is_compatible": True}),
        ])  # fmt: skip
        assert "__tidemark_registry" not in nodes.cli("topic", "list", "--internal"), "reads must not create the registry"
        expect(nodes, [
            ("POST /subjects/a/versions", {**one, "metadata": None, "unknown": 1}, {"id": 1}),
            ("POST /subjects/a/versions", {"schema": json.dumps(json.loads(one["schema"]), indent=2)}, {"id": 1}),
            ("POST /subjects/b/versions", one, {"id": 1}),
            ("POST /subjects/a/versions", breaking, "error 409"),
            ("POST /compatibility/subjects/a/versions/1", breaking, {"is_compatible": False}),
            ("POST /subjects/a/versions", {"schema": "{"}, "error 42201"),
            ("POST /subjects/a", two, "error 40403"),
            ("POST /subjects/a/versions", two, {"id": 2}),
            ("POST /subjects/a", one, {"subject": "a", "version": 1, "id": 1, **one}),
            ("GET /subjects/a/versions/latest", None, {"subject": "a", "version": 2, "id": 2, **two}),
            ("GET /subjects/a/versions/3", None, "error 40402"),
            ("GET /subjects/a/versions/0", None, "error 42202"),
            ("GET /schemas/ids/2?subject=", None, two),
            ("GET /schemas/ids/1/subjects", None, ["a", "b"]),
            ("GET /subjects?offset=1&limit=-1", None, ["b"]),
            # References
            ("POST /subjects/pay/versions", {**payment, "references": IMPORTS}, "error 42201"),
            ("POST /subjects/shop%2Fmoney.proto/versions", money, {"id": 3}),
            ("POST /subjects/pay/versions", {**payment, "references": IMPORTS}, {"id": 4}),
            ("GET /subjects/shop%2Fmoney.proto/versions/1/referencedby", None, [4]),
            ("DELETE /subjects/shop%2Fmoney.proto", None, "error 42206"),
            # Levels
            ("GET /config", None, {"compatibilityLevel": "BACKWARD"}),
            ("GET /config/a", None, "error 40408"),
            ("PUT /config/a", {"compatibility": "sideways"}, "error 42203"),
            ("PUT /config/a", {"compatibility": "NONE"}, {"compatibility": "NONE"}),
            ("POST /subjects/a/versions", breaking, {"id": 5}),
            # Deletion
            ("DELETE /subjects/a/versions/3?permanent=true", None, "error 40407"),
            ("DELETE /subjects/a/versions/3", None, 3),
            ("DELETE /subjects/a/versions/3", None, "error 40406"),
            ("GET /subjects/a/versions", None, [1, 2]),
            ("GET /subjects/a/versions?deleted=true", None, [1, 2, 3]),
            ("GET /schemas/ids/5", None, breaking),
            ("DELETE /subjects/a/versions/3?permanent=true", None, 3),
            ("GET /schemas/ids/5", None, "error 40403"),
            ("DELETE /subjects/b?permanent=true", None, "error 40405"),
            ("DELETE /subjects/b", None, [1]),
            ("GET /subjects/b/versions", None, "error 40401"),
            # Modes and contexts
            ("PUT /mode/a", {"mode": "READONLY"}, {"mode": "READONLY"}),
            ("POST /subjects/a/versions", breaking, "error 42205"),
            ("POST /subjects/old/versions", avro(NOTE, id=100, version=7), "error 42205"),
            ("PUT /mode/old", {"mode": "IMPORT"}, {"mode": "IMPORT"}),
            ("POST /subjects/old/versions", avro(NOTE, id=2, version=7), "error 42205"),
            ("POST /subjects/old/versions", avro(NOTE, id=100, version=7), {"id": 100}),
            ("POST /contexts/.test/subjects/a/versions", two, {"id": 1}),
            ("GET /schemas/ids/1?subject=:.test:a", None, two),
            ("GET /contexts", None, [".", ".test"]),
        ])  # fmt: skip
        before = nodes.http("GET", "/schemas?deleted=true").json()
        for version in (it for it in before if it["subject"] != "b"):
            assert nodes.http("POST", f"/subjects/{version['subject'].replace('/', '%2F')}", version).json() == version
        nodes.kill(1)
        nodes.start(1)
        expect(nodes, [("GET /schemas?deleted=true", None, before)])
        expect(nodes, [("POST /subjects/c/versions", {"schema": '"long"'}, {"id": 101})])
        take_over(site, nodes)


def take_over(site: Site, source: Nodes) -> None:
    """By URL, by file, and from a bucket."""
    exported = source.cli("schema", "export")
    with site.nodes("copy", bucket_url=f"file://{site.directory}/bucket") as copy:
        for _ in range(2):
            copy.cli("schema", "import", source.url())
        assert copy.http("GET", "/schemas?deleted=true").json() == source.http("GET", "/schemas?deleted=true").json()
        expect(copy, [("GET /config/a", None, {"compatibilityLevel": "NONE"}), ("GET /subjects/b/versions", None, "error 40401")])
        copied = copy.cli("schema", "export")
        copy.cli("bucket", "status", "--sync", "--timeout", "60s")
    with site.nodes("restored", bucket_url=f"file://{site.directory}/bucket") as restored:
        restored.cli("cluster", "restore", "--yes", "--timeout", "60s")
        # A restore also reserves the ids that the source and its standby may have used.
        expected = json.loads(copied)
        expected["max_ids"][""] = 2_000_000
        found = json.loads(restored.cli("schema", "export"))
        assert found.pop("cluster_id") != expected.pop("cluster_id")
        [claim] = [context for context in found["max_ids"] if context.startswith(":.tidemark-claim-")]
        expected["max_ids"][claim] = 999_999
        assert found == expected
        assert restored.http("POST", "/subjects/new/versions", {"schema": '"int"'}).json()["id"] == 2_000_001
    contents = json.loads(exported)
    expect(source, [("GET /v1/metadata/id", None, {"scope": {"clusters": {"kafka-cluster": contents.pop("cluster_id")}}})])
    assert contents == json.loads(FIXTURE.read_text()), exported
    with site.nodes("taken") as taken:
        expect(taken, [("POST /subjects/mine/versions", {"schema": '"int"'}, {"id": 1})])
        assert "--context" in taken.cli("schema", "import", str(FIXTURE), fails=True)
        expect(taken, [("GET /schemas/ids/1", None, {"schema": '"int"'}), ("GET /subjects", None, ["mine"])])
        taken.cli("schema", "import", str(FIXTURE), "--context", "old")
        expect(taken, [("GET /schemas/ids/1?subject=:.old:", None, avro(ID))])


def on_terminal(nodes: Nodes, *arguments: str) -> bytes:
    ours, its = pty.openpty()
    command = [str(nodes.site.programs / "tidemark"), *arguments]
    subprocess.run(command, stdout=its, env=environment(nodes.variables), check=True, timeout=PATIENCE_S)
    shown = os.read(ours, 1 << 16)
    os.close(ours)
    os.close(its)
    return shown


def refusal_of(producer: Any, topic: str, value: bytes | None) -> int | None:
    outcomes: list[Any] = []
    producer.produce(topic, value, on_delivery=lambda error, _: outcomes.append(error and error.code()))
    producer.flush(PATIENCE_S)
    return int(outcomes[0]) if outcomes[0] else None


def readable(site: Site) -> None:
    """Records are encoded, decoded, searched and validated by their schema."""
    big, framed = 2**63 - 1, b"\0\0\0\0\1"
    with site.nodes("readable") as nodes:
        nodes.create_topic("orders")
        (site.directory / "order.avsc").write_text(avro(ID, NOTE)["schema"])
        (site.directory / "bad.avsc").write_text(avro({"name": "id", "type": "string"})["schema"])
        nodes.cli("schema", "register", "orders-value", "order.avsc")
        assert "id" in nodes.cli("schema", "check", "orders-value", "bad.avsc", fails=True)
        nodes.cli("produce", "orders", "--schema", "latest", stdin=f'{{"id":1}}\n{{"id":{big},"note":"needle"}}\n \n')
        assert "at /id" in nodes.cli("produce", "orders", "--schema", "latest", stdin='{"id":"x"}', fails=True)
        nodes.cli("produce", "orders", stdin="plain")
        decoded = f'{{"id":1,"note":""}}\n{{"id":{big},"note":"needle"}}\nplain\n'
        assert nodes.cli("consume", "orders", "-e", "--decode") == decoded
        assert nodes.run("consume", "orders", "-e").stdout.startswith(framed + b"\2\0\n"), "a pipe must get the bytes"
        assert b'"needle"' in on_terminal(nodes, "consume", "orders", "-e")
        assert b'"needle"' not in on_terminal(nodes, "consume", "orders", "-e", "--raw")
        assert nodes.cli("consume", "orders", "-e", "--decode", "--grep", str(big), "-f", "%o") == "1"
        records = nodes.http("GET", "/v1/topics/orders/records?decode=true").json()["records"]
        values: list[Any] = [(it["value"], it.get("value_schema_id")) for it in records[1:]]
        assert values == [({"id": big, "note": "needle"}, 1), ("plain", None)]

        nodes.create_topic("by-id", "confluent.value.schema.validation=true")
        nodes.create_topic("whole", "value_schema=full")
        producer, invalid = Producer(nodes.librdkafka("")), KafkaError.INVALID_RECORD
        assert refusal_of(producer, "by-id", framed + b"\2\0") == invalid, "the schema is another topic's"
        for topic in ("by-id", "whole"):
            nodes.cli("schema", "register", f"{topic}-value", "order.avsc")
        values = [framed + b"\2\0", None, framed + b"\2", b"plain", struct.pack(">bI", 0, 77)]
        assert [refusal_of(producer, "by-id", it) for it in values] == [None, None, None, invalid, invalid]
        assert [refusal_of(producer, "whole", it) for it in values] == [None, None, invalid, invalid, invalid]
        assert "names no schema" in nodes.cli("produce", "whole", stdin="plain", fails=True)
        assert "names no schema" in nodes.http("POST", "/v1/topics/whole", b"plain").json(400)["message"]
        assert nodes.http("POST", "/v1/topics/whole?schema=latest", {"id": 7}).json() == {"partition": 0, "offset": 2}
