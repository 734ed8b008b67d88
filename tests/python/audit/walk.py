"""Sends every administrative request of every protocol, and checks its audit event."""

import contextlib
import http.client
import json
import struct
from collections.abc import Iterator
from typing import Any

import apis
import stubs
import tidemark_client
from events import changes, search
from nodes import PASSWORD, Nodes, Site
from processes import HOST, PATIENCE_S, reserve_port, wait_until
from wire import END, Kafka, array, compact, compact_array, i8, i16, i32, i64, text

TIMEOUT = i32(30_000)
# A value before and after a request, by its name.
Values = dict[str, tuple[str | None, str | None]]


class Walk:
    def __init__(self, nodes: Nodes) -> None:
        self.nodes = nodes
        self.sent: set[str] = set()
        self.sequence = 0

    @contextlib.contextmanager
    def expect(
        self, request: str, action: str, resource: str, values: Values | None = None, outcome: str = "success"
    ) -> Iterator[None]:
        yield
        events = [event for event in search(self.nodes) if event["sequence"] > self.sequence]
        actor = {"user": "ANONYMOUS", "address": HOST, "protocol": request.split()[0]}
        # The consumers and producers of a user share the gateway's connections.
        actor |= {"address": None, "protocol": "http"} if request in ("http POST /v1/commit", "grpc Records.Commit") else {}  # type: ignore[dict-item]
        assert any(
            (event["action"], event["resource"], event["outcome"]) == (action, resource, outcome)
            and actor.items() <= event["actor"].items()
            and (values or {}).items() <= changes(event).items()
            for event in events
        ), f"{request} left no event {action} {resource} {outcome} {values} among {json.dumps(events, indent=1)}"
        self.sequence = events[-1]["sequence"]
        self.sent.add(request)

    def cli(self, request: str, command: str, action: str, resource: str, values: Values | None = None) -> None:
        with self.expect(f"native {request}", action, resource, values):
            self.nodes.cli(*command.split(), stdin=PASSWORD)

    def native(self, number: int, request: list[Any]) -> None:
        """The event tells the outcome."""
        with tidemark_client.Client(HOST, self.nodes.ports[1]) as client, contextlib.suppress(tidemark_client.Failed):
            client.call(number, request)

    def fill(self, topic: str) -> None:
        self.nodes.create_topic(topic)
        self.nodes.cli("produce", topic, stdin="a\nb\nc\n")

    def partition(self, topic: str) -> list[Any]:
        with tidemark_client.Client(HOST, self.nodes.ports[1]) as client:
            return [client.metadata([topic]).topics[0].id, 0]


def walk(site: Site) -> None:
    classified = apis.ADMINISTRATIVE | apis.OTHERS
    assert apis.declared() == classified, f"classify these in apis.py: {sorted(apis.declared() ^ classified)}"
    port, bucket = reserve_port(), site.directory / "bucket"
    bucket.mkdir()
    flags = {"console": "admin", "http_listen": f"{HOST}:{port}", "auto_create_topics": "true"}
    flags["sources_dir"] = str(site.directory)
    with site.nodes("walk", 1, False, **flags, bucket_url=f"file://{bucket}", bucket_lag="1s") as nodes:
        steps = Walk(nodes)
        steps.fill("orders")
        native_topics_and_groups(steps)
        native_cluster(steps)
        native_queues(steps, port)
        with contextlib.closing(Kafka(nodes.ports[1])) as kafka:
            kafka_topics(steps, kafka)
            kafka_groups(steps, kafka)
            kafka_cluster(steps, kafka)
        gateway(steps)
        registry(steps)
        console_groups(steps, port)
        console_topics(steps, port)
        with site.nodes("source") as source:
            mirrors(steps, source)
        assert steps.sent >= apis.ADMINISTRATIVE, sorted(apis.ADMINISTRATIVE - steps.sent)
        manual = (apis.ROOT / "docs/operations/audit.md").read_text()
        assert not [event["action"] for event in search(nodes) if f"`{event['action']}`" not in manual]


def native_topics_and_groups(steps: Walk) -> None:
    cli = steps.cli
    values: Values = {"partitions": (None, "1"), "retention_ms": (None, "7200000")}
    cli("create_topic", "topic create a --partitions 1 --set retention_ms=2h", "topic.create", "a", values)
    values = {"retention_ms": ("7200000", "3600000")}
    cli("alter_topic", "topic alter a --set retention_ms=1h --yes", "topic.configure", "a", values)
    steps.nodes.cli("produce", "a", stdin="a\nb\nc\n")
    cli("delete_records", "topic trim a --before 2 --yes", "topic.trim", "a", {"a/0": ("0", "2")})
    with steps.expect("native add_partitions", "topic.add-partitions", "a", {"partitions": ("1", "2")}):
        steps.native(24, ["a", 2, False, 30_000])
    cli("delete_topic", "topic delete a --yes", "topic.delete", "a", {"partitions": ("2", None)})

    orders = steps.partition("orders")
    steps.nodes.cli("consume", "orders", "--group", "g", "-e")
    cli("seek_group", "group seek g orders --to 1 --yes", "group.seek", "g", {"orders/0": ("3", "1")})
    cli("undo_seek", "group undo g --yes", "group.undo-seek", "g", {"orders/0": ("1", "3")})
    with steps.expect("native commit_offsets", "group.commit", "g", {"orders/0": ("3", "2")}):
        steps.native(28, ["g", None, [[orders, 2, None, ""]], 30_000])
    with steps.expect("native remove_member", "group.remove-member", "g", {"member": ("m", None)}, "failure"):
        steps.native(37, ["g", "m", False, 30_000])
    with steps.expect("native delete_offsets", "group.delete-offsets", "g", {"orders/0": ("2", None)}):
        steps.native(30, ["g", [orders], 30_000])
    steps.native(28, ["g", None, [[orders, 1, None, ""]], 30_000])
    cli("delete_group", "group delete g --yes", "group.delete", "g", {"orders/0": ("1", None)})


def native_cluster(steps: Walk) -> None:
    cli, orders = steps.cli, steps.partition("orders")
    cli("change_access", "user create shop --password --consume orders", "user.create", "shop")
    cli("change_access", "user password shop --password", "user.password", "shop")
    cli("rotate_password", "user password shop --keep-old 1h", "user.password", "shop")
    values: Values = {"producer_byte_rate": (None, "1024")}
    cli("change_access", "quota set --user shop --produce 1KiB", "quota.configure", "shop", values)
    cli("change_access", "user delete shop --yes", "user.delete", "shop")
    values = {"max_batch_bytes": ("1048576", "2097152")}
    cli("topic_defaults", "cluster defaults --set max_batch_bytes=2MiB --yes", "cluster.defaults", "cluster", values)
    cli("balancer", "cluster balancer --max-moves 5", "cluster.balancer", "cluster")
    cli("change_broker", "broker undrain 1", "broker.undrain", "1")
    with steps.expect("native raise_level", "cluster.upgrade", "cluster", {"feature_level": ("6", "6")}):
        steps.native(124, [4, 30_000])
    with steps.expect("native pin_level", "cluster.upgrade", "cluster", {"pinned": ("false", "true")}):
        steps.native(159, [True, 30_000])
    with steps.expect("native change_quorum", "controller.remove", "1", None, "failure"):
        steps.native(43, [1, None, 30_000])
    with steps.expect("native reassign_partitions", "partition.reassign", "orders", {"orders/0": ("1", "1")}):
        steps.native(45, [[[orders, [1]]], None, False, 30_000])
    with steps.expect("native reassign_partitions", "cluster.throttle", "cluster", {"bytes_per_second": (None, "9000000")}):
        steps.native(45, [[], 9_000_000, False, 30_000])
    with steps.expect("native elect_leaders", "partition.elect", "cluster"):
        steps.native(47, [0, [], None, 30_000])
    # The first request creates the coordinators' topic.
    steps.native(26, [1, "bank", 30_000])
    with tidemark_client.Client(HOST, steps.nodes.ports[1]) as client:
        producer = wait_until("the coordinator", lambda: identity(client))
    with steps.expect("native commit_transactional_offsets", "group.commit", "tg", {"orders/0": (None, "2")}):
        steps.native(52, ["bank", producer, "tg", None, [[orders, 2, None, ""]], 30_000])
    with steps.expect("kafka TxnOffsetCommit", "group.commit", "tg", {"orders/0": (None, "1")}):
        offsets = array(text("orders") + array(i32(0) + i64(1) + text("")))
        with contextlib.closing(Kafka(steps.nodes.ports[1])) as kafka:
            kafka.call(28, 0, text("bank") + text("tg") + i64(producer[0]) + i16(producer[1]) + offsets)
    with steps.expect("native abort_transaction", "transaction.abort", "bank"):
        steps.native(55, ["bank", 30_000])
    with steps.expect("native write_markers", "transaction.abort", "producer 7", {"orders/0": ("open", "aborted")}):
        steps.native(84, [[7, 1], 1, False, [orders], 30_000])
    with steps.expect("native restore", "bucket.restore", "copy"):
        restore = ["topic", "restore", "orders", "--as", "copy"]
        wait_until("the backup", lambda: steps.nodes.run(*restore).returncode == 0)


def identity(client: tidemark_client.Client) -> Any:
    with contextlib.suppress(tidemark_client.Failed):
        return client.call(50, [30_000, ["bank", 60_000, None]])[0][0]
    return None


def native_queues(steps: Walk, console_port: int) -> None:
    cli, nodes = steps.cli, steps.nodes
    steps.fill("jobs")
    nodes.create_topic("dead")
    settings = "group alter q --attempts 1 --dead-letters dead --set share.auto.offset.reset=earliest"
    cli("queue_settings", settings, "group.configure", "q", {"share.auto.offset.reset": (None, "earliest")})

    def fail(count: int, dead_letters: int) -> None:
        nodes.run("consume", "jobs", "--queue", "q", "--exec", "false", "-n", str(count))
        nodes.cli("consume", "dead", "-n", str(dead_letters))

    fail(3, 3)
    with steps.expect("native commit_redrive", "group.redrive", "q", {"dead/0": (None, "0")}):
        steps.native(117, ["q", steps.partition("dead"), 0])
    cli("mark_redriven", "group redrive q --yes", "group.redrive", "q", {"dead/0": (None, "0-2")})
    cli("change_queue_records", "group skip q jobs/0/1 --yes", "group.skip", "q", {"jobs/0": (None, "1")})
    fail(2, 5)
    with steps.expect("console /group/redrive", "group.requeue", "q"):
        console(console_port, "/group/redrive", {"group": "q", "dry_run": False})


def kafka_topics(steps: Walk, kafka: Kafka) -> None:
    with steps.expect("kafka CreateTopics", "topic.create", "k"):
        kafka.call(19, 0, array(text("k") + i32(1) + i16(1) + array() + array()) + TIMEOUT)
    with steps.expect("kafka Metadata", "topic.create", "automatic"):
        kafka.call(3, 4, array(text("automatic")) + i8(1))
    with steps.expect("kafka AlterConfigs", "topic.configure", "k", {"retention_ms": ("604800000", "5000000")}):
        kafka.call(33, 0, array(i8(2) + text("k") + array(text("retention.ms") + text("5000000"))) + i8(0))
    with steps.expect("kafka IncrementalAlterConfigs", "topic.configure", "k", {"retention_ms": ("5000000", None)}):
        kafka.call(44, 0, array(i8(2) + text("k") + array(text("retention.ms") + i8(1) + i16(-1))) + i8(0))
    steps.nodes.cli("produce", "k", stdin="a\nb\n")
    with steps.expect("kafka DeleteRecords", "topic.trim", "k", {"k/0": ("0", "2")}):
        kafka.call(21, 0, array(text("k") + array(i32(0) + i64(-1))) + TIMEOUT)
    with steps.expect("kafka CreatePartitions", "topic.add-partitions", "k", {"partitions": ("1", "3")}):
        kafka.call(37, 0, array(text("k") + i32(3) + i32(-1)) + TIMEOUT + i8(0))
    with steps.expect("kafka DeleteTopics", "topic.delete", "k"):
        kafka.call(20, 0, array(text("k")) + TIMEOUT)
    with steps.expect("kafka DeleteTopics", "topic.delete", "k", None, "failure"):
        kafka.call(20, 0, array(text("k")) + TIMEOUT)


def streams_join(group: str, source: str, changelog: str) -> bytes:
    """The first heartbeat of an application with one subtopology."""
    null, none, no_structure = i8(0), compact_array(), i8(-1)
    changelogs = compact_array(compact(changelog) + i32(0) + i16(0) + none + END)
    subtopology = compact("0") + compact_array(compact(source)) + none + changelogs + 3 * none + END
    topology = i8(1) + i32(0) + compact_array(subtopology) + END
    member = compact(group) + compact("member") + i32(0) + i32(-1) + 2 * null + i32(60_000)
    return member + topology + 3 * none + compact("process") + no_structure + 3 * null + i8(0)


def kafka_groups(steps: Walk, kafka: Kafka) -> None:
    with steps.expect("kafka OffsetCommit", "group.commit", "kg", {"orders/0": (None, "2")}):
        kafka.commit("kg", "orders", 2)
    with steps.expect("kafka LeaveGroup", "group.remove-member", "kg", {"instance": ("worker", None)}, "failure"):
        kafka.call(13, 3, text("kg") + array(text("") + text("worker")))
    with steps.expect("kafka OffsetDelete", "group.delete-offsets", "kg", {"orders/0": ("2", None)}):
        kafka.call(47, 0, text("kg") + array(text("orders") + array(i32(0))))
    kafka.commit("kg", "orders", 1)
    with steps.expect("kafka DeleteGroups", "group.delete", "kg"):
        kafka.call(42, 0, array(text("kg")))
    with steps.expect("kafka StreamsGroupHeartbeat", "topic.create", "ks-changelog"):
        kafka.call(88, 0, streams_join("ks", "orders", "ks-changelog"), is_flexible=True)
    with steps.expect("kafka AlterShareGroupOffsets", "group.seek", "kq", {"orders/0": (None, "1")}):
        offsets = compact_array(compact("orders") + compact_array(i32(0) + i64(1) + END) + END)
        kafka.call(91, 0, compact("kq") + offsets, is_flexible=True)
    with steps.expect("kafka DeleteShareGroupOffsets", "group.delete-offsets", "kq", {"orders/0": ("1", None)}):
        kafka.call(92, 0, compact("kq") + compact_array(compact("orders") + END), is_flexible=True)
    with steps.expect("kafka IncrementalAlterConfigs", "group.configure", "kq"):
        setting = text("share.auto.offset.reset") + i8(0) + text("earliest")
        kafka.call(44, 0, array(i8(32) + text("kq") + array(setting)) + i8(0))


def kafka_cluster(steps: Walk, kafka: Kafka) -> None:
    with steps.expect("kafka IncrementalAlterConfigs", "cluster.defaults", "cluster", {"max_batch_bytes": ("2097152", None)}):
        kafka.call(44, 0, array(i8(4) + text("") + array(text("message.max.bytes") + i8(1) + i16(-1))) + i8(0))
    with steps.expect("kafka IncrementalAlterConfigs", "cluster.throttle", "cluster", {"bytes_per_second": ("9000000", "8000")}):
        rate = text("leader.replication.throttled.rate") + i8(0) + text("8000")
        kafka.call(44, 0, array(i8(4) + text("1") + array(rate)) + i8(0))
    acl = i8(2) + text("orders") + i8(3) + text("User:app") + text("*") + i8(3) + i8(3)
    rule = 'allow "app" from "*" to read topic "orders"'
    # Kafka's requests for users and ACLs need a cluster that has a user.
    steps.nodes.cli("user", "create", "first", "--password", stdin=PASSWORD)
    with steps.expect("kafka CreateAcls", "acl.create", "orders", {"acl": (None, rule)}):
        kafka.call(30, 1, array(acl))
    with steps.expect("kafka DeleteAcls", "acl.delete", "orders", {"acl": (rule, None)}):
        kafka.call(31, 1, array(acl))
    with steps.expect("kafka AlterClientQuotas", "quota.configure", "app", {"consumer_byte_rate": (None, "5000")}):
        rate = text("consumer_byte_rate") + struct.pack(">d", 5000) + i8(0)
        kafka.call(49, 0, array(array(text("user") + text("app")) + array(rate)) + i8(0))
    with steps.expect("kafka AlterUserScramCredentials", "user.create", "app"):
        user = compact("app") + i8(1) + i32(4096) + compact("s" * 16) + compact("k" * 32) + END
        kafka.call(51, 0, compact_array() + compact_array(user), is_flexible=True)
    with steps.expect("kafka AlterPartitionReassignments", "partition.reassign", "orders"):
        moves = compact_array(compact("orders") + compact_array(i32(0) + compact_array(i32(1)) + END) + END)
        kafka.call(45, 0, TIMEOUT + moves, is_flexible=True)
    with steps.expect("kafka ElectLeaders", "partition.elect", "cluster"):
        kafka.call(43, 0, i32(-1) + TIMEOUT)
    with steps.expect("kafka UnregisterBroker", "broker.remove", "1", None, "failure"):
        kafka.call(64, 0, i32(1), is_flexible=True)
    with steps.expect("kafka WriteTxnMarkers", "transaction.abort", "producer 7", None, "failure"):
        marker = i64(7) + i16(0) + i8(0) + compact_array(compact("orders") + compact_array(i32(0)) + END) + i32(0) + END
        kafka.call(27, 1, compact_array(marker), is_flexible=True)


def gateway(steps: Walk) -> None:
    http = steps.nodes.http
    with steps.expect("http POST /v1/topics", "topic.create", "h"):
        http("POST", "/v1/topics", {"name": "h"})
    with steps.expect("http PATCH /v1/topics/{topic}", "topic.configure", "h"):
        http("PATCH", "/v1/topics/h", {"settings": {"retention_ms": "1h"}})
    with steps.expect("http DELETE /v1/topics/{topic}", "topic.delete", "h"):
        http("DELETE", "/v1/topics/h")
    cursor = http("GET", "/v1/topics/orders/records?group=hg&from=start").json()["cursor"]
    with steps.expect("http POST /v1/commit", "group.commit", "hg"):
        http("POST", "/v1/commit", {"cursor": cursor})
    with steps.expect("http POST /v1/groups/{group}/seek", "group.seek", "hg"):
        http("POST", "/v1/groups/hg/seek", {"topic": "orders", "to": "start"})
    with steps.expect("http DELETE /v1/groups/{group}", "group.delete", "hg"):
        http("DELETE", "/v1/groups/hg")
    with stubs.connect(steps.nodes) as grpc:
        with steps.expect("grpc Topics.Create", "topic.create", "r"):
            grpc.topics.Create(grpc.pb.CreateTopicRequest(name="r", partition_count=1))
        with steps.expect("grpc Topics.Alter", "topic.add-partitions", "r"):
            grpc.topics.Alter(grpc.pb.AlterTopicRequest(name="r", partition_count=2))
        with steps.expect("grpc Topics.Delete", "topic.delete", "r"):
            grpc.topics.Delete(grpc.pb.Name(name="r"))
        with steps.expect("grpc Records.Commit", "group.commit", "hg"):
            grpc.records.Commit(grpc.pb.CommitRequest(cursor=cursor))
        with steps.expect("grpc Groups.Seek", "group.seek", "hg"):
            grpc.groups.Seek(grpc.pb.SeekGroupRequest(name="hg", topic="orders", to="start"))
        with steps.expect("grpc Groups.Delete", "group.delete", "hg"):
            grpc.groups.Delete(grpc.pb.Name(name="hg"))


def registry(steps: Walk) -> None:
    http = steps.nodes.http
    with steps.expect("registry register", "schema.register", "s", {"version 1": (None, "id 1")}):
        http("POST", "/subjects/s/versions", {"schema": '"string"'})
    with steps.expect("http POST /topics/{topic}", "schema.register", "orders-value"):
        body = {"value_schema": '"int"', "records": [{"value": 1}]}
        http("POST", "/topics/orders", body, Content_Type="application/vnd.kafka.avro.v2+json")
    with steps.expect("registry config", "schema.configure", "s", {"compatibility": (None, "FULL")}):
        http("PUT", "/config/s", {"compatibility": "FULL"})
    steps.cli("registry", "schema config s --compatibility none", "schema.configure", "s", {"compatibility": ("FULL", "NONE")})
    with steps.expect("registry mode", "schema.configure", "t", {"mode": (None, "IMPORT")}):
        http("PUT", "/mode/t", {"mode": "IMPORT"})
    with steps.expect("registry register", "schema.import", "t"):
        http("POST", "/subjects/t/versions", {"schema": '"long"', "id": 9, "version": 1})
    with steps.expect("registry delete", "schema.delete", "s", {"version 1": ("id 1", None)}):
        http("DELETE", "/subjects/s")


def console(port: int, path: str, body: dict[str, Any]) -> object:
    with contextlib.closing(http.client.HTTPConnection(HOST, port, timeout=PATIENCE_S)) as connection:
        connection.request("POST", f"/console/api{path}", json.dumps(body), {"x-tidemark-console": "1"})
        response = connection.getresponse()
        assert response.status == 200, response.read()
        return json.load(response)


def console_topics(steps: Walk, port: int) -> None:
    def confirm(path: str, body: dict[str, Any], action: str, values: Values) -> None:
        with steps.expect(f"console {path}", action, "ct", values):
            console(port, path, {**body, "confirmed": console(port, path, body)})

    confirm("/topic/create", {"name": "ct", "partitions": 1, "set": []}, "topic.create", {"partitions": (None, "1")})
    described = json.loads(steps.nodes.cli("topic", "describe", "ct", "-o", "json"))
    topic = {"name": "ct", "id": described["topics"][0]["id"]}
    confirm("/topic/alter", {"topic": topic, "set": ["retention_ms=1h"], "unset": []}, "topic.configure", {})
    confirm("/topic/add-partitions", {"topic": topic, "total": 2}, "topic.add-partitions", {"partitions": ("1", "2")})
    with steps.expect("console /topic/delete", "topic.delete", "ct"):
        console(port, "/topic/delete", {"topic": topic, "typed_name": "ct"})


def console_groups(steps: Walk, port: int) -> None:
    steps.nodes.cli("consume", "orders", "--group", "cg", "-e")
    with steps.expect("console /group/seek", "group.seek", "cg"):
        console(port, "/group/seek", {"group": "cg", "topics": ["orders"], "to": "earliest", "dry_run": False})
    with steps.expect("console /group/undo", "group.undo-seek", "cg"):
        console(port, "/group/undo", {"group": "cg", "id": None, "dry_run": False})


def mirrors(steps: Walk, source: Nodes) -> None:
    source.create_topic("mirrored")
    (source.site.directory / "east.properties").write_text(f"bootstrap.servers={source.address()}\n")
    # This cluster has schemas, and the source has none.
    start = "mirror start m --source east --allow-id-overlap"
    steps.cli("change_mirror", start, "mirror.start", "m", {"source": (None, "east")})
    wait_until("the copy", lambda: "mirrored" in steps.nodes.cli("topic", "list", "-o", "name").split())
    steps.cli("change_mirror", "mirror delete m --yes", "mirror.delete", "m", {"source": ("east", None)})
    assert search(steps.nodes, "--action", "topic.delete", "--resource", "mirrored")
    steps.nodes.cli(*start.split())
    steps.cli("change_mirror", "mirror accept m", "mirror.accept", "m", {"topics": (None, "*")})
    with steps.expect("native change_mirror", "mirror.promote", "m", {"force": (None, "true")}):
        wait_until("the promotion", lambda: steps.nodes.run("mirror", "promote", "m", "--force", "--yes").returncode == 0)
