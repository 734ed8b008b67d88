"""The produce routes of Confluent's REST Proxy v2."""

import io
import json
from typing import Any

import fastavro
from nodes import Nodes, Site, check_all


def post(nodes: Nodes, path: str, kind: str, body: Any, status: int = 200) -> Any:
    return nodes.http("POST", f"/topics/{path}", body, content_type=f"application/vnd.kafka.{kind}.v2+json").json(status)


def read(nodes: Nodes, topic: str) -> list[Any]:
    return list(nodes.http("GET", f"/v1/topics/{topic}/records?decode=true").json()["records"])


def fields_are_stored_or_refused(nodes: Nodes) -> None:
    nodes.create_topic("fields")
    good = {"key": "k", "value": 1, "timestamp": 5, "headers": [{"key": "h", "value": "dg=="}]}
    assert "`Value`" in post(nodes, "fields", "json", {"records": [good, {"key": "k", "Value": 1}]}, 400)["message"]
    post(nodes, "fields", "json", {"records": [good], "partition": 0}, 400)
    post(nodes, "fields", "json", {"records": [good], "value_schema_id": 1}, 400)
    post(nodes, "fields?partition=0", "json", {"records": [good]}, 400)
    post(nodes, "fields", "json", {"records": [good, {"key": "k", "value": None}], "value_schema": None})
    first, second = read(nodes, "fields")
    assert (first["timestamp_ms"], first["headers"], second["value"]) == (5, [{"key": "h", "value": "v"}], None)


def a_chunk_of_fluent_bit_fits(nodes: Nodes) -> None:
    nodes.create_topic("logs")
    records = 16_000 * [{"value": {"@timestamp": 1767225600.123456, "log": 100 * "x"}}]
    last = post(nodes, "logs", "json", {"records": records})["offsets"][-1]
    assert last == {"partition": 0, "offset": 15_999, "error_code": None, "error": None}


def the_path_can_name_a_partition(nodes: Nodes) -> None:
    nodes.create_topic("placed", partitions=3)
    written = post(nodes, "placed/partitions/2", "binary", {"records": [{"key": it, "value": it} for it in ("YQ==", "Yg==")]})
    assert [(it["partition"], it["offset"]) for it in written["offsets"]] == [(2, 0), (2, 1)]
    post(nodes, "placed/partitions/2", "json", {"records": [{"value": 1, "partition": 1}]}, 400)
    post(nodes, "placed/partitions/3", "json", {"records": [{"value": 1}]}, 400)


def avro_is_in_the_json_of_its_specification(nodes: Nodes) -> None:
    fields = [{"name": "note", "type": ["null", "string"]}, {"name": "hash", "type": "bytes"}]
    schema, value, text = {"type": "record", "name": "R", "fields": fields}, {"note": "n", "hash": b"abcd"}, io.StringIO()
    fastavro.json_writer(text, schema, [value])
    nodes.create_topic("avro", "value_schema=full")
    records = [{"value": json.loads(text.getvalue())}]
    id = post(nodes, "avro", "avro", {"value_schema": json.dumps(schema), "records": records})["value_schema_id"]
    stored = nodes.run("consume", "avro", "-e", "-f", "%v").stdout
    assert stored[:5] == id.to_bytes(5) and fastavro.schemaless_reader(io.BytesIO(stored[5:]), schema) == value
    post(nodes, "avro", "avro", {"value_schema": '"int"', "records": [{"value": 1}]}, 409)
    post(nodes, "avro", "avro", {"value_schema": "{", "records": records}, 422)
    assert "is AVRO" in post(nodes, "avro", "protobuf", {"value_schema_id": id, "records": records}, 400)["message"]


def schemas_are_registered_or_named_by_id(nodes: Nodes) -> None:
    for kind, schema in {
        "avro": '{"type":"record","name":"R","fields":[{"name":"n","type":"int"}]}',
        "protobuf": 'syntax = "proto3"; message R { int32 n = 1; }',
        "jsonschema": '{"properties":{"n":{"type":"integer"}}}',
    }.items():
        topic, records = f"with-{kind}", [{"key": {"n": 1}, "value": {"n": 2}}, {"key": {"n": 1}, "value": None}]
        nodes.create_topic(topic, "key_schema=full", "value_schema=full")
        written = post(nodes, topic, kind, {"key_schema": schema, "value_schema": schema, "records": records})
        ids = {name: written[name] for name in ("key_schema_id", "value_schema_id")}
        assert post(nodes, f"{topic}/partitions/0", kind, {**ids, "records": records}).items() >= ids.items()
        assert "at /n" in post(nodes, topic, kind, {**ids, "records": [*records, {"value": {"n": "x"}}]}, 422)["message"]
        assert "key_schema" in post(nodes, topic, kind, {"value_schema": schema, "records": records}, 422)["message"]
        post(nodes, topic, kind, {"value_schema_id": 999, "records": [{"value": {"n": 2}}]}, 404)
        assert [{"key": it["key"], "value": it["value"]} for it in read(nodes, topic)] == 2 * records


def proxy(site: Site) -> None:
    with site.nodes("proxy") as nodes:
        check_all(
            nodes,
            fields_are_stored_or_refused,
            a_chunk_of_fluent_bit_fits,
            the_path_can_name_a_partition,
            avro_is_in_the_json_of_its_specification,
            schemas_are_registered_or_named_by_id,
        )
