"""What connectors, serializers and other registries send: each check is a case that users have met."""

import base64
import contextlib
import http.server
import json
import threading
import urllib.parse
from collections.abc import Iterator
from typing import Any

from confluent_kafka.schema_registry import SchemaRegistryClient
from generated import java_name, protobuf
from nodes import Nodes, Site, check_all
from processes import HOST
from registry_routes import ID, NOTE, avro, expect

PROTO3 = 'syntax = "proto3";\n'


def register(nodes: Nodes, subject: str, body: Any) -> int:
    return int(nodes.http("POST", f"/subjects/{subject}/versions", body).json()["id"])


def take_over(nodes: Nodes, subject: str, body: Any, id: int) -> None:
    """Stores the text as it is."""
    nodes.http("PUT", f"/mode/{subject}", {"mode": "IMPORT"}).json()
    register(nodes, subject, body | {"id": id, "version": 1})
    nodes.http("DELETE", f"/mode/{subject}").json()


def assert_found(nodes: Nodes, subject: str, body: Any, id: int) -> None:
    assert nodes.http("POST", f"/subjects/{subject}", body).json()["id"] == id
    assert register(nodes, subject, body) == id


def round_trip(nodes: Nodes, topic: str, schema: Any, *values: Any) -> None:
    nodes.create_topic(topic)
    register(nodes, f"{topic}-value", schema)
    # As an editor on Windows saves them.
    lines = "\ufeff" + "".join(f"{json.dumps(it)}\r\n" for it in values)
    done = nodes.run("produce", topic, "--schema", "latest", stdin=lines.encode())
    assert done.returncode == 0 and b"note" not in done.stderr, done.stderr
    assert tuple(map(json.loads, nodes.cli("consume", topic, "-e", "--decode").splitlines())) == values


def connect_names_options_without_their_import(nodes: Nodes) -> None:
    option = '[(confluent.field_meta) = { params: [ { key: "connect.type", value: "int16" } ] }]'
    row = protobuf(f"{PROTO3}message Row {{ int32 floor = 1 {option}; }}")
    take_over(nodes, "imported-row", row, 1000)
    nodes.http("GET", "/schemas/ids/1000?format=serialized").json()
    assert_found(nodes, "imported-row", row, 1000)
    round_trip(nodes, "rows", row, {"floor": 3})


def a_service_has_many_methods(nodes: Nodes) -> None:
    methods = "".join(f"rpc {name}(Order) returns (Order);" for name in "ABCDEFG")
    register(nodes, "service", protobuf(f"{PROTO3}package shop.v1; message Order {{}} service Orders {{ {methods} }}"))


def a_message_follows_a_map(nodes: Nodes) -> None:
    events = "message Created { string id = 1; } message Cancelled { string why = 1; }"
    order = protobuf(f"{PROTO3}package shop; message Order {{ map<string, string> labels = 1; {events} }}")
    nodes.create_topic("events")
    served = nodes.http("GET", f"/schemas/ids/{register(nodes, 'events-value', order)}").json()["schema"]
    nodes.cli("produce", "events", "--schema", "latest#Created", stdin='{"id":"7"}')
    assert java_name(served, nodes.run("consume", "events", "-e", "-f", "%v").stdout) == "shop.Order.Created"
    # A schema that is stored without placeholders has writers of both kinds.
    take_over(nodes, "old-events", order, 2000)
    assert_found(nodes, "old-events", order, 2000)
    assert b"warning: Java" in nodes.run("produce", "events", "--schema", "2000#Created", stdin=b'{"id":"8"}').stderr
    done = nodes.run("consume", "events", "-e", "--decode", "--offset", "1")
    assert done.stdout == b'{"id":"8"}\n' and b"`shop.Order.Cancelled`" in done.stderr, done
    assert "Cancelled" in nodes.http("GET", "/v1/topics/events/records?decode=true").json()["records"][1]["warning"]


def java_skips_entries_when_it_normalizes(nodes: Nodes) -> None:
    order = protobuf(f"{PROTO3}message Order {{ map<string, string> labels = 2; string id = 1; message Created {{}} }}")
    counting = register(nodes, "normalized", order)
    expect(nodes, [("POST /subjects/normalized?normalize=true", order, "error 40403")])
    (skipping,) = {nodes.http("POST", "/subjects/normalized/versions?normalize=true", order).json()["id"] for _ in range(2)}
    found = nodes.http("POST", "/subjects/normalized?normalize=true", order).json()
    assert (found["id"], found["version"]) == (skipping, 2) and "Placeholder" not in found["schema"], found
    assert_found(nodes, "normalized", order, counting)


def java_prints_oneofs_last(nodes: Nodes) -> None:
    fields = {"first": "string id = 1;", "oneof": "oneof method { string card = 2; }", "last": "int64 cents = 4;"}
    written, by_java, changed = (
        protobuf(f"{PROTO3}message Payment {{ {' '.join(fields[it] for it in order.split())} }}")
        for order in ("first oneof last", "first last oneof", "last first oneof")
    )
    id = register(nodes, "payment", written)
    assert_found(nodes, "payment", by_java, id)
    take_over(nodes, "imported-payment", by_java, 3000)
    assert_found(nodes, "imported-payment", nodes.http("GET", f"/schemas/ids/{id}?format=serialized").json(), 3000)
    assert register(nodes, "payment", changed) != id


def unsupported_settings_are_refused(nodes: Nodes) -> None:
    rules = {"domainRules": [{"name": "encrypt"}]}
    for setting in {"defaultRuleSet": rules}, {"alias": "a"}, {"validateFields": True}, {"compatability": "NONE"}:
        refusal = nodes.http("PUT", "/config/set", {"compatibility": "NONE", **setting}).json(422)
        assert next(iter(setting)) in refusal["message"]
    expect(nodes, [
        ("GET /config/set", None, "error 40408"),
        ("PUT /config/set", {"compatibility": "FULL", "alias": None, "validateFields": False}, {"compatibility": "FULL"}),
        ("PUT /config/:.__GLOBAL:", {"compatibility": "NONE"}, "error 42203"),
        ("POST /subjects/set/versions", avro(ID, schemaTagsToAdd=[{"tags": ["PII"]}]), "error 42201"),
    ])  # fmt: skip
    with karapace({}, {"": {"compatibilityLevel": "BACKWARD", "defaultRuleSet": rules}}) as url:
        assert "the setting defaultRuleSet of the registry" in nodes.cli("schema", "import", url, fails=True)


def a_union_keeps_its_branch(nodes: Nodes) -> None:
    union = [{"type": "record", "name": name, "fields": [ID]} for name in ("Opened", "Closed")]
    nodes.create_topic("unions")
    register(nodes, "unions-value", {"schema": json.dumps(union)})
    values = [{"Opened": {"id": 1}}, {"Closed": {"id": 1}}]
    nodes.http("POST", "/v1/topics/unions/records?schema=latest", [{"value": it} for it in values]).json()
    assert [it["value"] for it in nodes.http("GET", "/v1/topics/unions/records?decode=true").json()["records"]] == values


def the_calendar_ends_with_9999(nodes: Nodes) -> None:
    nodes.create_topic("ends")
    register(nodes, "ends-value", {"schema": '{"type":"int","logicalType":"date"}'})
    nodes.cli("produce", "ends", "--schema", "latest", stdin='"9999-12-31"')
    assert nodes.cli("consume", "ends", "-e", "--decode") == '"9999-12-31"\n'


def karapace_sorts_keys(nodes: Nodes) -> None:
    schema = {"type": "object", "properties": {"b": {"type": "string"}, "a": {"type": "integer"}}}
    take_over(nodes, "sorted", {"schemaType": "JSON", "schema": json.dumps(schema, sort_keys=True)}, 4000)
    assert_found(nodes, "sorted", {"schemaType": "JSON", "schema": json.dumps(schema)}, 4000)


@contextlib.contextmanager
def karapace(subjects: dict[str, Any], settings: dict[str, Any]) -> Iterator[str]:
    """A registry that reads `+` in a path as a space. A subject has one version, or none."""

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            found: Any = None
            match [urllib.parse.unquote_plus(it) for it in self.path.partition("?")[0].split("/")[1:]]:
                case ["subjects"]:
                    found = list(subjects)
                case ["subjects", name, "versions", *number] if subjects.get(name):
                    found = subjects[name] | {"subject": name, "version": 1} if number else [1]
                case ["config", *scope]:
                    found = settings.get("".join(scope))
            self.send_response(404 if found is None else 200)
            self.end_headers()
            self.wfile.write(json.dumps(found).encode())

        def log_message(self, *_: Any) -> None:
            pass

    with http.server.ThreadingHTTPServer((HOST, 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
        try:
            yield f"http://{HOST}:{server.server_port}"
        finally:
            server.shutdown()


def an_import_takes_every_subject_or_names_it(nodes: Nodes) -> None:
    subjects: dict[str, Any] = {"a b": avro(ID, id=5001), "a+b": avro(NOTE, id=5002), "only-settings": None}
    subjects["hyphen"] = avro({"name": "first-name", "type": "string"}, id=5003)
    with karapace(subjects, {"only-settings": {"compatibilityLevel": "NONE"}}) as url:
        report = nodes.cli("schema", "import", url)
    assert nodes.http("GET", "/subjects/a%2Bb/versions/1").json()["id"] == 5002
    assert "warning: only-settings" in report and "warning: hyphen version 1" in report, report
    with karapace({"lost": None}, {}) as url:
        report = nodes.cli("schema", "import", url, fails=True)
    assert "not imported: lost" in report and "every id" not in report, report


def versions_are_found_by_metadata(nodes: Nodes) -> None:
    for fields, major in ([ID], "1"), ([ID, NOTE], "1"), ([ID], "2"):
        register(nodes, "contract", avro(*fields, metadata={"properties": {"major": major, "team": "a"}}))
    client = SchemaRegistryClient({"url": nodes.url()})
    assert client.get_latest_with_metadata("contract", {"major": "1", "team": "a"}).version == 2
    expect(nodes, [("GET /subjects/contract/metadata?key=major&value=3", None, "error 40403")])


def references_are_resolved_on_request(nodes: Nodes) -> None:
    money = {"type": "fixed", "name": "Money", "size": 8}
    register(nodes, "money", {"schema": json.dumps(money)})
    references = [{"name": "Money", "subject": "money", "version": 1}]
    id = register(nodes, "priced", avro({"name": "price", "type": "Money"}, references=references))
    resolved = nodes.http("GET", f"/schemas/ids/{id}?format=resolved").json()["schema"]
    assert resolved == avro({"name": "price", "type": money})["schema"]


def a_byte_order_mark_is_ignored(nodes: Nodes) -> None:
    round_trip(nodes, "marked", {"schema": '\ufeff"bytes"'}, base64.b64encode(b"a").decode())


def a_wrong_method_or_parameter_is_named(nodes: Nodes) -> None:
    for method, path in ("PUT", "/subjects"), ("HEAD", "/v1/topics/t"), ("TRACE", "/v1/topics"), ("QUERY", "/config"):
        reply = nodes.http(method, path)
        assert reply.status == 405 and "GET" in reply.headers["allow"], (method, reply)
    assert "only to streams" in nodes.http("GET", "/v1/topics/t/records?instance=a").json(400)["message"]


def cases(site: Site) -> None:
    with site.nodes("cases") as nodes:
        # Those that import come in the order of their ids.
        check_all(
            nodes,
            connect_names_options_without_their_import,
            a_service_has_many_methods,
            a_message_follows_a_map,
            java_skips_entries_when_it_normalizes,
            java_prints_oneofs_last,
            unsupported_settings_are_refused,
            a_union_keeps_its_branch,
            the_calendar_ends_with_9999,
            karapace_sorts_keys,
            an_import_takes_every_subject_or_names_it,
            versions_are_found_by_metadata,
            references_are_resolved_on_request,
            a_byte_order_mark_is_ignored,
            a_wrong_method_or_parameter_is_named,
        )
