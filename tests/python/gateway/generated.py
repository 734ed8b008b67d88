"""Every Protobuf writer against every reader, for each message of generated files.

Python's and JavaScript's serializers are Confluent's. Maven Central does not have the Java one, so `java_name` and
`java_text` follow its source, `ProtobufSchema` of version 8.1.
"""

import base64
import dataclasses
import importlib
import json
import re
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import stubs
from confluent_kafka.schema_registry import SchemaRegistryClient
from confluent_kafka.schema_registry.protobuf import ProtobufDeserializer, ProtobufSerializer
from confluent_kafka.serialization import MessageField, SerializationContext
from google.protobuf import descriptor_pb2, descriptor_pool, json_format, message_factory, timestamp_pb2
from nodes import Nodes, Site
from processes import PATIENCE_S, environment
from proto_files import ProtoFile

JAVASCRIPT = Path(__file__).resolve().parents[2] / "javascript/generated.cjs"
Field = descriptor_pb2.FieldDescriptorProto
# Encoded records by the full name of their message.
Records = dict[str, bytes]


def compiled(site: Site, seeds: range) -> list[ProtoFile]:
    files = [ProtoFile(seed) for seed in seeds]
    stubs.generate(site.directory, {f"{it.module}.proto": it.text for it in files})
    return files


def descriptor(file: ProtoFile) -> Any:
    return importlib.import_module(f"{file.module}_pb2").DESCRIPTOR


def message(name: str, value: Any) -> Any:
    message_class = message_factory.GetMessageClass(descriptor_pool.Default().FindMessageTypeByName(name))
    return json_format.ParseDict(value, message_class())


def schema_id(record: bytes) -> int:
    return int.from_bytes(record[1:5])


def java_name(text: str, record: bytes) -> str:
    """The message that a record's indexes name among the `message` declarations of the served text."""
    scopes: list[list[Any]] = [[]]
    for name, brace in re.findall(r"(?:\bmessage (\w+) )?([{}])", text):
        if brace == "}":
            scopes.pop()
            continue
        nested: list[Any] = []
        if name:
            scopes[-1].append((name, nested))
        scopes.append(nested)
    parts, declared = re.findall(r"package (.*);", text), scopes[0]
    for index in record[6 : 6 + record[5] // 2] or b"\0":
        name, declared = declared[index // 2] if index // 2 < len(declared) else ("?", [])
        parts.append(name)
    return ".".join(parts)


def java_text(file: ProtoFile) -> str:
    """The file as Java uploads it: fields, then oneofs, then nested types, among them the entries of maps."""

    def field(it: Any) -> str:
        label = "repeated " if it.label == Field.LABEL_REPEATED else "optional " if it.proto3_optional else ""
        kind = it.type_name or Field.Type.Name(it.type).removeprefix("TYPE_").lower()
        options = re.search(rf" {it.name} = {it.number}( \[.*?\]);", file.text)
        return f"{label}{kind} {it.name} = {it.number}{options[1] if options else ''};"

    def lines(it: Any) -> Iterator[str]:
        oneofs: dict[str, list[str]] = {}
        yield f"message {it.name} {{ {'option map_entry = true;' if it.options.map_entry else ''}"
        for member in it.field:
            if member.HasField("oneof_index") and not member.proto3_optional:
                oneofs.setdefault(it.oneof_decl[member.oneof_index].name, []).append(field(member))
            else:
                yield field(member)
        yield from (f"oneof {name} {{ {' '.join(members)} }}" for name, members in oneofs.items())
        yield from (line for nested in it.nested_type for line in lines(nested))
        yield from (f"enum {enum.name} {{ {' '.join(f'{v.name} = {v.number};' for v in enum.value)} }}" for enum in it.enum_type)
        yield "}"

    proto = descriptor_pb2.FileDescriptorProto.FromString(descriptor(file).serialized_pb)
    messages = [line for it in proto.message_type for line in lines(it)]
    return "\n".join([file.text[: file.text.index("message ")], *messages, file.text[file.text.index("service ") :]])


def registry_client(nodes: Nodes) -> SchemaRegistryClient:
    """A client with an empty cache. It has no TLS to verify, and loading the system's CAs would take longer than its requests."""
    return SchemaRegistryClient({"url": nodes.url(), "ssl.ca.location": False})


def python_records(nodes: Nodes, file: ProtoFile, topic: str, registers: bool) -> Records:
    client, context = registry_client(nodes), SerializationContext(topic, MessageField.VALUE)
    descriptor(file)
    messages = {name: message(name, value) for name, value in file.values.items()}
    conf = {"auto.register.schemas": registers}
    return {name: ProtobufSerializer(type(it), client, conf)(it, context) for name, it in messages.items()}


def own_records(nodes: Nodes, file: ProtoFile, topic: str) -> Records:
    records = {}
    for name, value in file.values.items():
        offset = nodes.http("POST", f"/v1/topics/{topic}?schema=latest%23{name}", value).json()["offset"]
        (read,) = nodes.http("GET", f"/v1/topics/{topic}/records?from={offset}").json()["records"]
        records[name] = base64.b64decode(read["value_base64"]) if "value_base64" in read else read["value"].encode()
    return records


def store(nodes: Nodes, topic: str, records: Records) -> list[Any]:
    """Writes the records, and returns them decoded."""
    body = [{"value_base64": base64.b64encode(it).decode()} for it in records.values()]
    offset = nodes.http("POST", f"/v1/topics/{topic}/records", body).json()["results"][0]["offset"]
    return list(nodes.http("GET", f"/v1/topics/{topic}/records?from={offset}&decode=true").json()["records"])


def check_readers(nodes: Nodes, file: ProtoFile, topic: str, records: Records) -> None:
    client, context = registry_client(nodes), SerializationContext(topic, MessageField.VALUE)
    for (name, record), decoded in zip(records.items(), store(nodes, topic, records), strict=True):
        text = nodes.http("GET", f"/schemas/ids/{schema_id(record)}").json()["schema"]
        wanted = message(name, file.values[name])
        assert decoded["value"] == file.values[name], f"{topic}: {name} is decoded as {decoded}"
        assert ProtobufDeserializer(type(wanted), None, client)(record, context) == wanted, f"{topic}: {name}"
        assert java_name(text, record) == name, f"{topic}: Java reads {name} as {java_name(text, record)}"


def protobuf(text: str) -> dict[str, str]:
    return {"schemaType": "PROTOBUF", "schema": text}


def exchange(nodes: Nodes, file: ProtoFile) -> Iterator[tuple[str, Records]]:
    """Registers the file in each way, and yields the topic and the records of each writer."""
    ids = set()
    for way, text in {"descriptor": None, "text": file.text, "java": java_text(file)}.items():
        topic = f"{file.module}-{way}"
        nodes.http("POST", "/v1/topics", {"name": topic, "partition_count": 1, "settings": {"value_schema": "full"}}).json(201)
        if text:
            nodes.http("POST", f"/subjects/{topic}-value/versions", protobuf(text)).json()
        for records in python_records(nodes, file, topic, registers=not text), own_records(nodes, file, topic):
            check_readers(nodes, file, topic, records)
            yield topic, records
        latest = nodes.http("GET", f"/subjects/{topic}-value/versions/latest").json()
        for form in file.text, java_text(file), latest["schema"]:
            assert nodes.http("POST", f"/subjects/{topic}-value/versions", protobuf(form)).json() == {"id": latest["id"]}, topic
        if way != "java":
            ids.add(latest["id"])
        # The served text is a file that `protoc` accepts.
        stubs.generate(nodes.site.directory, {f"served_{file.module}.proto": latest["schema"]})
    assert len(ids) == 1, ids


def generated(site: Site) -> None:
    with site.nodes("generated") as nodes:
        for file in compiled(site, range(2)):
            assert len(list(exchange(nodes, file))) == 6


def javascript(nodes: Nodes, file: ProtoFile, **task: Any) -> Any:
    files = [it.serialized_pb for it in (descriptor_pb2.DESCRIPTOR, timestamp_pb2.DESCRIPTOR, descriptor(file))]
    task |= {"url": nodes.url(), "files": [base64.b64encode(it).decode() for it in files]}
    command = ["node", str(JAVASCRIPT)]
    return json.loads(subprocess.check_output(command, input=json.dumps(task).encode(), env=environment({}), timeout=PATIENCE_S))


def javascript_records(nodes: Nodes, file: ProtoFile, topic: str) -> Records:
    return {name: base64.b64decode(it) for name, it in javascript(nodes, file, topic=topic, encode=file.values).items()}


def generated_widely(site: Site) -> None:
    """With more files, and with JavaScript, which `NODE_PATH` must have."""
    with site.nodes("generated") as nodes:
        for file in compiled(site, range(100, 100 + site.seeds)):
            written = list(exchange(nodes, file))
            # It shares a subject with Python, although the two count differently.
            topic = written[0][0]
            written.append((topic, javascript_records(nodes, file, topic)))
            check_readers(nodes, file, *written[-1])
            encoded = [(topic, base64.b64encode(it).decode()) for topic, records in written for it in records.values()]
            wanted = [[name, file.values[name]] for _, records in written for name in records]
            assert javascript(nodes, file, decode=encoded) == wanted, file.module


def upgraded(site: Site) -> None:
    """What the previous release has stored is served, found and decoded as before."""

    def observe(file: ProtoFile, writer: str, write: Callable[[str], Records]) -> Any:
        topic = f"{file.module}-{writer}"
        records = write(topic)
        path = f"/schemas/ids/{schema_id(next(iter(records.values())))}"
        served = [nodes.http("GET", path + query).json() for query in ("", "?format=serialized")]
        versions = nodes.http("GET", f"/subjects/{topic}-value/versions").json()
        own = own_records(nodes, file, topic)
        return records, served, versions, own, [it["value"] for it in store(nodes, topic, own)]

    def observe_all(file: ProtoFile) -> list[Any]:
        def by_text(topic: str) -> Records:
            nodes.http("POST", f"/subjects/{topic}-value/versions", protobuf(file.text)).json()
            return python_records(nodes, file, topic, registers=False)

        return [
            observe(file, "text", by_text),
            observe(file, "python", lambda topic: python_records(nodes, file, topic, registers=True)),
            observe(file, "javascript", lambda topic: javascript_records(nodes, file, topic)),
        ]

    assert site.previous, "`.ci/long serializers` runs this scenario"
    files = compiled(site, range(1000, 1000 + site.seeds))
    with dataclasses.replace(site, programs=site.previous.resolve()).nodes("upgraded") as nodes:
        for topic in (f"{file.module}-{writer}" for file in files for writer in ("text", "python", "javascript")):
            nodes.create_topic(topic)
        before = [observe_all(file) for file in files]
        nodes.kill(1)
        nodes.site = site
        nodes.start(1)
        for file, old in zip(files, before, strict=True):
            assert observe_all(file) == old, file.module
