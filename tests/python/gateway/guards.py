"""ACLs through every protocol, pages of other origins, and input that is too large or too deep."""

import contextlib
import copy
import json
import re
import socket
import time
from collections.abc import Callable
from typing import Any

import grpc
import stubs
from confluent_kafka import Consumer, ConsumerGroupTopicPartitions, KafkaError, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import (
    AclBinding,
    AclOperation,
    AclPermissionType,
    AdminClient,
    NewTopic,
    ResourcePatternType,
    ResourceType,
)
from nodes import Nodes, Reply, Site, events
from processes import HOST, PATIENCE_S, reserve_port, wait_until
from record_routes import code_of
from registry_routes import refusal_of

USERS = {
    "writer": ["--produce", "orders"],
    "reader": ["--consume", "orders", "--group", "billing", "--group", "jobs"],
    "stranger": ["--produce", "other", "--consume", "other", "--group", "other"],
    "admin": ["--admin"],
}
ALLOWED = {
    "write": {"writer", "admin"},
    "read": {"reader", "admin"},
    "read in a group": {"reader", "admin"},
    "work": {"reader", "admin"},
    "describe": {"writer", "reader", "admin"},
    "create": {"admin"},
}
KAFKA_REFUSALS = (KafkaError.TOPIC_AUTHORIZATION_FAILED, KafkaError.GROUP_AUTHORIZATION_FAILED)
# For each action, whether it is allowed.
Attempts = dict[str, Callable[[], bool]]


def natively(nodes: Nodes, user: str) -> Attempts:
    def allows(*arguments: str) -> bool:
        done = nodes.run("--login", f"{user}/tidemark.toml", *arguments, stdin=b"x", TIDEMARK_SECURITY_DIR="")
        assert not done.returncode or re.search(b"no ACL allows|no topic `orders`", done.stderr), done.stderr
        return not done.returncode

    return {
        "write": lambda: allows("produce", "orders"),
        "read": lambda: allows("consume", "orders", "-e"),
        "read in a group": lambda: allows("consume", "orders", "-e", "--group", "billing"),
        "describe": lambda: allows("topic", "describe", "orders"),
        "create": lambda: allows("topic", "create", f"native-{user}"),
    }


def over_kafka(nodes: Nodes, user: str) -> Attempts:
    settings = nodes.librdkafka(user)
    admin = AdminClient(settings)

    def allows(error: Any) -> bool:
        assert error is None or error in KAFKA_REFUSALS, error
        return error is None

    def completes(call: Callable[[], Any]) -> bool:
        try:
            call()
        except KafkaException as error:
            return allows(error.args[0].code())
        return True

    def read() -> bool:
        with contextlib.closing(Consumer({**settings, "group.id": "billing", "enable.auto.commit": False})) as consumer:
            consumer.assign([TopicPartition("orders", 0, 0)])
            error = consumer.poll(PATIENCE_S).error()
            return allows(error and error.code())

    def resume() -> None:
        admin.list_consumer_group_offsets([ConsumerGroupTopicPartitions("billing")])["billing"].result()

    return {
        "write": lambda: allows(refusal_of(Producer(settings), "orders", b"x")),
        "read": read,
        "read in a group": lambda: completes(resume),
        "describe": lambda: allows((error := admin.list_topics("orders").topics["orders"].error) and error.code()),
        "create": lambda: completes(admin.create_topics([NewTopic(f"kafka-{user}")])[f"kafka-{user}"].result),
    }


def is_allowed(reply: Reply) -> bool:
    assert reply.status in (200, 201, 403), reply.body
    return reply.status != 403


def over_http(nodes: Nodes, user: str) -> Attempts:
    def allows(method: str, path: str, body: Any = None) -> bool:
        return is_allowed(nodes.http(method, path, body, user=user))

    return {
        "write": lambda: allows("POST", "/v1/topics/orders", b"x"),
        "read": lambda: allows("GET", "/v1/topics/orders/records"),
        "read in a group": lambda: allows("GET", "/v1/topics/orders/records?group=billing"),
        "work": lambda: allows("POST", "/v1/queues/jobs/receive", {"topic": "orders"}),
        "describe": lambda: allows("GET", "/v1/topics/orders"),
        "create": lambda: allows("POST", "/v1/topics", {"name": f"http-{user}"}),
    }


def in_registry(nodes: Nodes, user: str) -> Attempts:
    return {
        "write": lambda: is_allowed(nodes.http("POST", "/subjects/orders-value/versions", {"schema": '"int"'}, user=user)),
        "describe": lambda: is_allowed(nodes.http("GET", "/subjects/orders-value/versions/1", user=user)),
        "create": lambda: is_allowed(nodes.http("PUT", "/config", {"compatibility": "FULL"}, user=user)),
    }


def over_grpc(api: stubs.Stubs, user: str) -> Attempts:
    def allows(call: Callable[[], Any]) -> bool:
        code = code_of(call)
        assert code in (grpc.StatusCode.OK, grpc.StatusCode.PERMISSION_DENIED), code
        return bool(code == grpc.StatusCode.OK)

    return {
        "write": lambda: allows(lambda: list(api.records.ProduceStream(iter([api.write("orders", b"x")])))),
        "read": lambda: allows(lambda: next(api.records.Subscribe(api.pb.SubscribeRequest(topics=["orders"])))),
        "read in a group": lambda: allows(lambda: api.records.Fetch(api.pb.FetchRequest(topic="orders", group="billing"))),
        "work": lambda: allows(lambda: api.queues.Receive(api.pb.ReceiveRequest(group="jobs", topic="orders"))),
        "describe": lambda: allows(lambda: api.topics.Describe(api.pb.Name(name="orders"))),
        "create": lambda: allows(lambda: api.topics.Create(api.pb.CreateTopicRequest(name=f"grpc-{user}"))),
    }


def rights(site: Site) -> None:
    with site.nodes("rights", is_secured=True) as nodes:
        nodes.create_topic("orders")
        for user, granted in USERS.items():
            nodes.create_user(user, *granted)
        for user in USERS:
            with stubs.connect(nodes, user=user) as api:
                protocols = {it.__name__: it(nodes, user) for it in (natively, over_kafka, over_http, in_registry)}
                for protocol, attempts in (protocols | {"over_grpc": over_grpc(api, user)}).items():
                    for action, attempt in attempts.items():
                        assert attempt() == (user in ALLOWED[action]), f"{user} tried to {action} {protocol}"
        assert nodes.http("GET", "/subjects", user="stranger").json() == []
        assert not is_allowed(nodes.http("GET", "/v1/topics/orders/records?group=other", user="reader"))
        assert not is_allowed(nodes.http("POST", "/v1/topics/__tidemark_registry", b"x", user="writer"))
        for path in ("/subjects", "/schemas/ids/1", "/v1/topics", "/v1/topics/orders/records"):
            assert [nodes.http("GET", path, user=user).status for user in ("", "unknown")] == [401, 401]
        with stubs.connect(nodes) as api:
            assert code_of(lambda: api.topics.List(api.pb.Empty())) == grpc.StatusCode.UNAUTHENTICATED
        with nodes.open("GET", "/v1/topics/orders/records?from=end", user="reader", accept="text/event-stream") as response:
            nodes.cli("user", "password", "reader", "--save", "renewed")
            assert [it["event"] for it in events(response)][-1] == "failure"


def hosts(site: Site) -> None:
    """ACLs that name hosts appear while the gateway has a client for all addresses of a user."""
    with site.nodes("hosts", is_secured=True) as near:
        far = copy.copy(near)
        far.source = "127.0.0.6"
        for topic in ("orders", "salaries"):
            near.create_topic(topic)
        near.create_user("admin", "--admin")
        for user in ("shop", "billing"):
            near.create_user(user, "--produce", "orders", "--consume", "orders", "--group", user)
        admin = AdminClient(near.librdkafka("admin"))

        def add_acl(user: str, topic: str, permission: AclPermissionType) -> None:
            resource = (ResourceType.TOPIC, topic, ResourcePatternType.LITERAL)
            acl = AclBinding(*resource, f"User:{user}", far.source, AclOperation.ALL, permission)
            admin.create_acls([acl])[acl].result()

        def writes(nodes: Nodes, user: str, topic: str) -> bool:
            return is_allowed(nodes.http("POST", f"/v1/topics/{topic}", b"x", user=user))

        assert all(writes(nodes, user, "orders") for nodes in (near, far) for user in ("shop", "billing"))
        with far.open("GET", "/v1/topics/orders/records?from=end", user="shop", accept="text/event-stream") as response:
            stream = events(response)
            # The partition's leader allows this write only if it learns the real address.
            add_acl("billing", "salaries", AclPermissionType.ALLOW)
            wait_until("the ACL for billing", lambda: writes(far, "billing", "salaries"))
            assert not writes(near, "billing", "salaries")
            near.http("POST", "/v1/topics/orders", b"later", user="shop").json()
            first = next(it for it in stream if it.get("event") == "failure" or "later" in it["data"])
            assert "later" in first["data"], f"another user's ACL has ended the stream: {first}"

            add_acl("*", "orders", AclPermissionType.DENY)
            assert "the ACLs have changed" in list(stream)[-1]["data"]
        assert (writes(near, "shop", "orders"), writes(far, "shop", "orders")) == (True, False)

        def denials() -> list[str]:
            lines = (site.directory / "hosts-1.log").read_text().splitlines()
            return [line for line in lines if 'user="shop"' in line and 'action="topic.write"' in line]

        assert all(f"client={far.source} " in line for line in wait_until("the audit event", denials))


def nested(depth: int) -> list[dict[str, str]]:
    return [
        {"schema": '{"type":"array","items":' * depth + '"int"' + "}" * depth},
        {"schemaType": "JSON", "schema": '{"not":' * depth + "{}" + "}" * depth},
        {"schemaType": "PROTOBUF", "schema": "message M {" * depth + "}" * depth},
        {"schemaType": "PROTOBUF", "schema": "option (o) = " + "{a:" * depth + "1" + "}" * depth + ";"},
    ]


def refuses_quickly(nodes: Nodes, path: str, body: Any, *statuses: int) -> None:
    began, reply = time.monotonic(), nodes.http("POST", path, body)
    assert reply.status in statuses and time.monotonic() - began < 20, f"{path}: {reply.status} {reply.body[:300]!r}"


def compressed_jobs(nodes: Nodes) -> None:
    """A queue has a batch that is too large for the pool, and 400 MB in batches of a few bytes."""
    nodes.create_topic("jobs")
    sizes = {"message.max.bytes": 20_000_000, "batch.num.messages": 1}
    producer = Producer({**nodes.librdkafka(""), "compression.type": "zstd", **sizes})
    for size in [9_000_000, *1_000 * [400_000]]:
        producer.produce("jobs", b"x" * size)
    assert producer.flush(PATIENCE_S) == 0
    jobs: list[Any] = []

    def receive() -> bool:
        reply = nodes.http("POST", "/v1/queues/jobs/receive", {"topic": "jobs", "max_records": 1_000, "wait_ms": 1_000})
        assert reply.status in (200, 429) and len(reply.body) < 1 << 20, (reply.status, len(reply.body))
        jobs.extend(reply.json()["jobs"] if reply.status == 200 else [])
        return len(jobs) >= 3

    wait_until("three jobs", receive)
    assert [(it["record"]["offset"], it["delivery_count"]) for it in jobs] == [(1, 1), (2, 1), (3, 1)]


def limits(site: Site) -> None:
    with site.nodes("limits", memory_bytes="128MiB") as nodes, socket.create_server((HOST, reserve_port())) as bait:
        (site.directory / "local.json").write_text("{}")
        for target in (f"http://{HOST}:{bait.getsockname()[1]}/a.json", f"file://{site.directory}/local.json"):
            refuses_quickly(nodes, "/subjects/s/versions", {"schemaType": "JSON", "schema": json.dumps({"$ref": target})}, 422)
        bait.setblocking(False)
        with contextlib.suppress(BlockingIOError):
            raise AssertionError(f"a $ref was fetched: {bait.accept()}")
        for body in [*nested(10_000), {"schema": " " * (2 << 20) + '"int"'}, b"[" * 1_000_000]:
            refuses_quickly(nodes, "/subjects/s/versions", body, 422)

        chain = {"type": "record", "name": "Link", "fields": [{"name": "next", "type": ["null", "Link"]}]}
        for id, (topic, schema, payload) in enumerate([
            ("chain", {"schema": json.dumps(chain)}, b"\2" * 500_000 + b"\0"),
            ("nulls", {"schema": '{"type":"array","items":"null"}'}, b"\xfe\xff\xff\xff\xff\xff\xff\xff\x7f\0"),
            ("tree", {"schemaType": "JSON", "schema": '{"items":{"$ref":"#"}}'}, b"[" * 250_000 + b"]" * 250_000),
        ], 1):  # fmt: skip
            nodes.create_topic(topic)
            assert nodes.http("POST", f"/subjects/{topic}-value/versions", schema).json() == {"id": id}
            nodes.http("POST", f"/v1/topics/{topic}", bytes([0, 0, 0, 0, id]) + payload).json()
            assert "value_schema_id" not in nodes.http("GET", f"/v1/topics/{topic}/records?decode=true").json()["records"][0]
            nodes.http("PATCH", f"/v1/topics/{topic}", {"settings": {"value_schema": "full"}}).json()
            refuses_quickly(nodes, f"/v1/topics/{topic}", bytes([0, 0, 0, 0, id]) + payload, 400)
        refuses_quickly(nodes, "/v1/topics/chain?schema=latest", b'{"next":' * 100_000 + b"null" + b"}" * 100_000, 400)
        refuses_quickly(nodes, "/v1/topics/chain/records", b'{"value":1}' * 300_000, 400, 413)
        assert nodes.http("POST", "/v1/topics/chain", content_length=str(1 << 40)).status == 413

        nodes.create_topic("large")
        for _ in range(40):
            nodes.http("POST", "/v1/topics/large", b"x" * 900_000).json()
        before = nodes.memory_mib("RssAnon")
        with contextlib.ExitStack() as stalled:
            for _ in range(40):
                stalled.enter_context(nodes.open("GET", "/v1/topics/large/records", accept="text/event-stream"))
            wait_until("room for a request", lambda: nodes.http("POST", "/v1/topics/large", b"x").status == 200)
            assert nodes.memory_mib("RssAnon") - before < 64, "readers that do not read must not hold the topic in memory"
        compressed_jobs(nodes)
        assert nodes.memory_mib("VmHWM") < 300
