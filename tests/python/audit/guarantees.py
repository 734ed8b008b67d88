"""The audit log names the real caller, cannot be changed, and reports its gaps."""

import contextlib
import csv
import http.client
import json
import shutil
import ssl
import subprocess
import time

from apis import ROOT
from confluent_kafka import Consumer, KafkaException, TopicPartition
from confluent_kafka.admin import (
    AdminClient,
    NewPartitions,
    NewTopic,
    ScramCredentialInfo,
    ScramMechanism,
    UserScramCredentialUpsertion,
)
from events import TOPIC, changes, report, search
from nodes import PASSWORD, Nodes, Site, basic
from processes import HOST, PATIENCE_S, environment, reserve_port, wait_until
from tidemark_client import Client
from wire import Kafka, array, i8, i16, i32, i64, text

# Another address of the loopback interface, which tells a client from the gateway.
CLIENT = "127.0.0.9"
UNKNOWN = "<unknown>"
ALIAS = "__tidemark_audit"
SEARCH_AUDIT = 140


def stop(nodes: Nodes, node: int) -> None:
    process = nodes.processes.pop(node)
    process.terminate()
    assert process.wait(PATIENCE_S) == 0


def log_of(nodes: Nodes, node: int = 1) -> str:
    return (nodes.site.directory / f"{nodes.name}-{node}.log").read_text()


def https(nodes: Nodes, port: int, request: str, authorization: str, body: object = None) -> int:
    context = ssl.create_default_context(cafile=nodes.ca)
    connection = http.client.HTTPSConnection(HOST, port, timeout=PATIENCE_S, context=context, source_address=(CLIENT, 0))
    method, path = request.split()
    with contextlib.closing(connection):
        headers = {"Authorization": authorization, "x-tidemark-console": "1"}
        connection.request(method, path, None if body is None else json.dumps(body), headers)
        return connection.getresponse().status


def callers(site: Site) -> None:
    port = reserve_port()
    with site.nodes("callers", is_secured=True, console="write", http_listen=f"{HOST}:{port}") as nodes:
        nodes.create_topic("orders")
        nodes.create_user("alice", "--admin")
        nodes.create_user("shop", "--consume", "*")

        def only(*filters: str) -> tuple[str, str, str, str]:
            [event] = search(nodes, *filters)
            return event["actor"]["user"], event["actor"]["address"], event["actor"]["protocol"], event["outcome"]

        assert only("--action", "topic.create") == ("administrator", HOST, "native", "success")
        alice, shop = AdminClient(nodes.librdkafka("alice")), AdminClient(nodes.librdkafka("shop"))
        alice.create_topics([NewTopic("kafka", 1)])["kafka"].result()
        assert only("--resource", "kafka") == ("alice", HOST, "kafka", "success")
        for _ in range(5):
            assert shop.delete_topics(["kafka"])["kafka"].exception()
        denials = search(nodes, "--user", "shop", "--action", "topic.delete", "--outcome", "denied")
        assert sum(event["count"] for event in denials) == 5 and len(denials) <= 3, denials
        credential = UserScramCredentialUpsertion("alice", ScramCredentialInfo(ScramMechanism.SCRAM_SHA_256, 4096), b"stolen")
        assert shop.alter_user_scram_credentials([credential])["alice"].exception()
        assert only("--action", "user", "--resource", "alice", "--outcome", "denied") == ("shop", HOST, "kafka", "denied")
        assert shop.create_partitions([NewPartitions("orders", 9)])["orders"].exception()
        assert only("--action", "topic.add-partitions") == ("shop", HOST, "kafka", "denied")
        assert TOPIC not in alice.list_topics(timeout=PATIENCE_S).topics

        assert https(nodes, nodes.ports[1], "POST /v1/topics", basic("alice"), {"name": "web"}) < 300
        assert only("--resource", "web") == ("alice", CLIENT, "http", "success")
        assert https(nodes, nodes.ports[1], "DELETE /v1/topics/web", basic("shop")) == 403
        assert only("--resource", "web", "--user", "shop") == ("shop", CLIENT, "http", "denied")
        assert https(nodes, nodes.ports[1], "DELETE /subjects/s", basic("shop")) == 403
        assert only("--action", "schema") == ("shop", CLIENT, "registry", "denied")
        seek = {"group": "billing", "topics": ["orders"], "to": "latest", "dry_run": False}
        assert https(nodes, port, "POST /console/api/group/seek", basic("alice"), seek) == 200
        assert only("--action", "group.seek", "--outcome", "success") == ("alice", CLIENT, "console", "success")

        hostile = "eve\n\x1b[2J\u202e"
        assert https(nodes, nodes.ports[1], "GET /v1/topics", basic(hostile)) == 401
        assert only("--action", "login") == (UNKNOWN, CLIENT, "http", "denied")
        with contextlib.suppress(KafkaException):
            AdminClient(nodes.librdkafka("nobody") | {"log_level": 0}).list_topics(timeout=2)
        wait_until("the failed login", lambda: "kafka" in [it["actor"]["protocol"] for it in search(nodes, "--user", UNKNOWN)])
        assert shop.delete_topics([hostile])[hostile].exception()
        assert search(nodes, "--resource", "eve*")
        for shown in (nodes.cli("audit"), log_of(nodes)):
            assert not any(part in shown for part in ("eve\n", "\x1b", "\u202e", PASSWORD, "nobody")), shown
        assert 'access changed: user "shop" has a new password' in log_of(nodes)

        assert "alter cluster" in nodes.cli("--login", "shop/tidemark.toml", "audit", fails=True)
        assert only("--action", "audit.search") == ("shop", HOST, "native", "denied")
        nodes.create_user("siem", "--consume", TOPIC, "--group", "siem")
        nodes.create_user("lookalike", "--consume", ALIAS, "--group", "siem")
        for name in (TOPIC, ALIAS):
            answers = [nodes.run("user", "can", user, "read", name).returncode for user in ("siem", "shop", "lookalike")]
            assert answers == [0, 4, 4], answers
            assert first_record(nodes, "shop", name) is None and first_record(nodes, "lookalike", name) is None
            for user in ("alice", "siem"):
                record = first_record(nodes, user, name)
                assert record and json.loads(record)["version"] == 1
        rows = list(csv.DictReader(nodes.cli("audit", "-o", "csv", "--action", "topic.create").splitlines()))
        assert len(rows) == len(search(nodes, "--action", "topic.create")) > 1, rows


def first_record(nodes: Nodes, user: str, name: str) -> bytes | None:
    """`None` if the user may not read the audit topic."""
    with contextlib.closing(Consumer(nodes.librdkafka(user) | {"group.id": "siem", "enable.auto.commit": False})) as consumer:
        if consumer.list_topics(name, timeout=PATIENCE_S).topics[name].error:
            return None
        consumer.assign([TopicPartition(name, 0, 0)])
        return bytes(consumer.poll(PATIENCE_S).value())


def protection(site: Site) -> None:
    with site.nodes("protection", log_level="error") as nodes, contextlib.closing(Kafka(nodes.ports[1])) as kafka:
        assert search(nodes) == []
        nodes.create_topic("orders")
        assert len(search(nodes)) == 1
        wait_until("the log line", lambda: "topic.create" in log_of(nodes))
        assert nodes.cli("topic", "list", "--internal", "-o", "name").split() == ["orders"]
        assert "no action matches" in nodes.cli("audit", "--action", "topic.remove", fails=True)

        nodes.cli("produce", TOPIC, stdin="forged\n", fails=True)
        kafka.call(21, 0, array(text(TOPIC) + array(i32(0) + i64(-1))) + i32(30_000))
        kafka.call(33, 0, array(i8(2) + text(TOPIC) + array(text("retention.ms") + text("1"))) + i8(0))
        kafka.call(37, 0, array(text(TOPIC) + i32(3) + i32(-1)) + i32(30_000) + i8(0))
        kafka.call(20, 0, array(text(TOPIC)) + i32(30_000))
        attacks = [(event["action"], event["outcome"]) for event in search(nodes, "--resource", TOPIC)]
        assert attacks == [(f"topic.{it}", "failure") for it in ("trim", "configure", "add-partitions", "delete")], attacks
        assert len(search(nodes, "--resource", "orders")) == 1
        admin = AdminClient({"bootstrap.servers": f"{HOST}:{nodes.ports[1]}"})
        for attack in (
            admin.create_topics([NewTopic(ALIAS, 1)])[ALIAS],
            admin.create_partitions([NewPartitions(ALIAS, 2)])[ALIAS],
            *admin.delete_records([TopicPartition(ALIAS, 0, 1)]).values(),
            admin.delete_topics([ALIAS])[ALIAS],
        ):
            assert attack.exception()
        assert "Topic 'orders' already exists." in str(admin.create_topics([NewTopic("orders", 1)])["orders"].exception())
        misspelt = admin.create_topics([NewTopic("new", 1, config={"retention": "1"})])["new"]
        assert "Unknown topic config name: retention" in str(misspelt.exception())

        secret = array(text("ssl.key.password") + text("hunter2"))
        kafka.call(19, 0, array(text("secret") + i32(1) + i16(1) + array() + secret) + i32(30_000))
        assert "hunter2" not in json.dumps(search(nodes)) + log_of(nodes)

        nodes.cli("consume", "orders", "--group", "other", "-e")
        for offset in (*range(1, 20), 7):
            kafka.commit("manual", "orders", offset)
        commits = [changes(event)["orders/0"][1] for event in search(nodes, "--resource", "manual")]
        assert commits == ["1", "2", "3", "4", "5", "7"], commits

        assert report(nodes, "--limit", "2")["omitted"] > 0
        kafka.call(20, 0, array(*(text(f"missing-{number}") for number in range(500))) + i32(30_000))
        flood = report(nodes, "--action", "user")
        assert not flood["events"] and "too many distinct requests" in flood["gaps"][0], flood


def restarts(site: Site) -> None:
    with site.nodes("restarts") as nodes:
        assert not report(nodes)["gaps"]
        since = ["--since", str(time.time_ns() // 1_000_000 + 1)]

        nodes.create_topic("kept")
        stop(nodes, 1)
        nodes.start(1)
        assert [event["resource"] for event in search(nodes, *since)] == ["kept"]
        nodes.kill(1)
        shutil.copy(ROOT / "tests/data/audit-1.jsonl", site.directory / "restarts-1/audit")
        nodes.start(1)
        assert "did not shut down cleanly" in report(nodes, *since, "--user", "nobody")["gaps"][0]
        [saved] = report(nodes, "--since", "2026-01-01", "--user", "alice")["events"]
        assert changes(saved) == {"retention_ms": ("604800000", "3600000")}

        stop(nodes, 1)
        nodes.flags = {"audit_retention": "1s"}
        nodes.start(1)
        wait_until("the retention", lambda: "retention has deleted" in " ".join(report(nodes, *since)["gaps"]))
        with Client(HOST, nodes.ports[1]) as client:
            # The next page of a search that began before the deletion.
            everything, next_offset = [0, None, None, None, None, None, 0], 0
            (_, _, gaps), _ = client.call(SEARCH_AUDIT, [everything, next_offset])
        assert "retention has deleted events during the search" in gaps, gaps

        stop(nodes, 1)
        nodes.flags = {"audit_retention": "8s"}
        nodes.start(1)
        wait_until("the last change to expire", lambda: not report(nodes, "--since", "1h")["events"])
        wait_until("a quiet period to be complete", lambda: report(nodes, "--since", "1s")["complete"])
        assert not report(nodes, "--since", "1h")["complete"]


def corruption(site: Site) -> None:
    with site.nodes("corruption") as nodes:
        for name in ("first", "second", "third"):
            nodes.create_topic(name)
            search(nodes)
        stop(nodes, 1)
        [segment] = (site.directory / "corruption-1/topics" / TOPIC).glob("0/*.log")
        segment.write_bytes(segment.read_bytes().replace(b'"second"', b'"secomd"'))
        nodes.start(1)
        found = report(nodes, "--action", "topic.create")
        assert [event["resource"] for event in found["events"]] == ["first", "third"], found
        assert "are corrupt" in found["gaps"][0], found


def late_event(site: Site) -> None:
    """An event that is stored late keeps its time, but its record must not hide what retention deletes before it."""
    with site.nodes("late") as nodes:
        nodes.create_topic("early")
        search(nodes)
        stop(nodes, 1)
        shutil.copy(ROOT / "tests/data/audit-1.jsonl", site.directory / "late-1/audit")
        nodes.start(1)
        assert report(nodes, "--since", "2026-01-01", "--user", "alice")["events"]
        lines = nodes.cli("consume", TOPIC, "-e", "-o", "json").splitlines()
        times = [json.loads(line)["timestamp_ms"] for line in lines]
        assert len(times) > 1 and times == sorted(times), times


def disabled(site: Site) -> None:
    with site.nodes("disabled", audit_retention="0s") as nodes:
        nodes.create_topic("unrecorded")
        assert "audit_retention" in report(nodes)["gaps"][0]
        nodes.kill(1)
        nodes.flags = {}
        nodes.start(1)
        assert "audit_retention" in " ".join(report(nodes)["gaps"])


def busy_consumer(site: Site) -> None:
    with site.nodes("busy", audit_retention_bytes="1MiB") as nodes, contextlib.closing(Kafka(nodes.ports[1])) as kafka:
        nodes.create_topic("orders")
        nodes.cli("consume", "orders", "--group", "other", "-e")
        for offset in range(400, 0, -1):
            kafka.commit("rewinding", "orders", offset)
        nodes.cli("group", "delete", "rewinding", "--yes")
        found = report(nodes, "--resource", "rewinding")
        assert len(found["events"]) < 200 and found["events"][-1]["action"] == "group.delete", len(found["events"])
        assert "too often" in found["gaps"][0]


def stalled_log(site: Site) -> None:
    """Nothing reads the broker's standard error."""
    port = reserve_port()
    flags = [f"--data-dir={site.directory}/stalled", f"--listen={HOST}:{port}", f"--http-listen={HOST}:0", "--log-level=error"]
    command = [str(site.programs / "tidemarkd"), *flags]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, env=environment({})) as broker:
        try:
            assert broker.stdout and any(b"is ready" in line for line in broker.stdout)
            with contextlib.closing(Kafka(port)) as kafka:
                for number in range(190):
                    kafka.call(20, 0, array(text(f"{number}-{'x' * 900}")) + i32(30_000))
        finally:
            broker.kill()


def cluster(site: Site) -> None:
    with site.nodes("cluster", 3, is_secured=True) as nodes:
        nodes.create_user("alice", "--admin")
        for node in nodes.ports:
            assert https(nodes, nodes.ports[node], "POST /v1/topics", basic("alice"), {"name": f"t{node}"}) < 300
        created = search(nodes, "--action", "topic.create")
        assert [(it["resource"], it["actor"]["address"]) for it in created] == [(f"t{it}", CLIENT) for it in nodes.ports]
        nodes.cli("topic", "delete", "t1", "t2", "t3", "--yes")

        def replicas() -> list[int]:
            [partition] = json.loads(nodes.cli("partition", "list", TOPIC, "-o", "json"))["partitions"]
            return sorted(partition["isr"])

        wait_until("three replicas", lambda: replicas() == [1, 2, 3])
        nodes.cli("broker", "drain", "3", "--yes")
        assert replicas() == [1, 2]
        nodes.cli("broker", "undrain", "3")
        wait_until("three replicas again", lambda: replicas() == [1, 2, 3])

        search(nodes)
        stop(nodes, 3)
        found = report(nodes, "--action", "topic.delete")
        assert len(found["events"]) == 3 and "node 3" in found["gaps"][0], found
        # Without a majority node 1 cannot store its events, and keeps them across its restart.
        nodes.kill(2)
        assert https(nodes, nodes.ports[1], "GET /v1/topics", basic("eve")) == 401
        stop(nodes, 1)
        nodes.start(1, 2, 3)
        wait_until("the saved event", lambda: report(nodes, "--user", UNKNOWN)["events"])
        [gap] = wait_until("the gap", lambda: report(nodes, "--action", "audit.gap")["events"])
        assert gap["node"] == 2

        wait_until("three replicas after the restart", lambda: replicas() == [1, 2, 3])
        nodes.kill(3)
        shutil.rmtree(site.directory / "cluster-3")
        nodes.start(3)
        wait_until("the lost disk", lambda: "node 3 has lost its disk" in " ".join(report(nodes)["gaps"]))
        wait_until("three replicas after the loss", lambda: replicas() == [1, 2, 3])
        nodes.cli("broker", "drain", "3", "--yes")
        nodes.kill(3)
        wait_until("the removal", lambda: nodes.run("broker", "remove", "3", "--yes").returncode == 0)
        assert "node 3 was removed" in " ".join(report(nodes)["gaps"])
