"""Cluster-wide topic defaults in one cluster: by request and by configuration."""

import json
import os
import time

from config_calls import (
    BUILT_IN,
    OF_CLUSTER,
    OF_FILE,
    OF_TOPIC,
    Configs,
    await_audit,
    await_setting,
    days,
    defaults,
    setting,
    values,
)
from config_wire import APPEND, DELETE, SET, alter_defaults, describe_defaults, replace_defaults
from confluent_kafka import Consumer, KafkaError, Producer, TopicPartition
from nodes import Nodes, Site
from processes import PATIENCE_S, wait_until


def send(nodes: Nodes, topic: str, payloads: list[bytes], timestamp_ms: int = 0) -> list[int]:
    """Returns the error codes."""
    errors: list[KafkaError | None] = []
    producer = Producer({**nodes.librdkafka(""), "message.max.bytes": 16 << 20, "enable.idempotence": True})
    for payload in payloads:
        producer.produce(topic, payload, timestamp=timestamp_ms, on_delivery=lambda error, _: errors.append(error))
    assert producer.flush(PATIENCE_S) == 0
    return [error.code() for error in errors if error]


def log_start(nodes: Nodes, topic: str) -> int:
    (described,) = json.loads(nodes.cli("topic", "describe", topic, "-o", "json"))["topics"]
    return int(described["partitions"][0]["log"]["log_start_offset"])


def dynamic(site: Site) -> None:
    with site.nodes("node", retention_interval="100ms") as nodes:
        configs = Configs(nodes)
        nodes.create_topic("old", "segment_ms=1s")
        nodes.create_topic("own", "segment_ms=1s", "retention_ms=7d")
        for topic in ("old", "own"):
            assert not send(nodes, topic, [b"two days old"], int(time.time() * 1000) - int(days(2)))
        nodes.cli("consume", "old", "--group", "readers", "--num", "1")

        assert alter_defaults(nodes, ("log.retention.ms", SET, "1"), validate_only=True) == ""
        assert "cannot be" in alter_defaults(nodes, ("log.retention.ms", SET, "soon"), validate_only=True)
        assert "default_partitions" in alter_defaults(nodes, ("log.retention.ms", SET, "1"), ("num.partitions", SET, "3"))
        assert "set log.retention.ms" in alter_defaults(nodes, ("log.retention.hours", SET, "1"))
        assert "--entity-default" in configs.alter("broker", "1", "log.retention.ms", "1")
        assert describe_defaults(nodes) == {}

        assert alter_defaults(nodes, ("log.retention.ms", SET, days(30)), ("compression.type", SET, "zstd")) == ""
        assert describe_defaults(nodes) == {"log.retention.ms": (days(30), OF_CLUSTER), "compression.type": ("zstd", OF_CLUSTER)}
        nodes.create_topic("new")
        found = [configs.value("topic", topic, "retention.ms") for topic in ("old", "new", "own")]
        assert found == [(days(30), OF_CLUSTER), (days(30), OF_CLUSTER), (days(7), OF_TOPIC)], found
        assert configs.value("broker", "1", "log.retention.ms") == (days(30), OF_CLUSTER)
        assert configs.value("topic", "__groups", "compression.type") == ("producer", BUILT_IN)
        assert setting(nodes, "new", "retention_ms") == (days(30), "cluster")

        assert nodes.cli("cluster", "defaults", "--unset", "retention_ms", "--dry-run", "-o", "name").split() == ["new", "old"]
        assert nodes.cli("cluster", "defaults", "--set", "retention_ms=40d", "--dry-run", "-o", "name") == ""
        refused = nodes.cli("cluster", "defaults", "--set", "retention_ms=1d", fails=True)
        assert "records older than 1d are deleted" in refused and "own" not in refused.split(), refused
        assert (values(nodes)["retention_ms"], log_start(nodes, "old")) == ((days(30), "dynamic"), 0)
        assert defaults(nodes, "--set", "retention_ms=1d", "--yes")["topics_at_risk"] == 2
        wait_until("retention", lambda: log_start(nodes, "old") == 1)
        assert log_start(nodes, "own") == 0

        assert alter_defaults(nodes, ("log.cleanup.policy", APPEND, "compact"), ("compression.type", DELETE, None)) == ""
        nodes.kill(1)
        nodes.start(1)
        assert values(nodes) == {"retention_ms": (days(1), "dynamic"), "cleanup_policy": ("delete,compact", "dynamic")}
        assert replace_defaults(nodes, {"log.roll.ms": "5000"}) == ""
        assert values(nodes) == {"segment_ms": ("5000", "dynamic")}


def large_batches(site: Site) -> None:
    """Grafana's Mimir sends records of almost 16 MB to a topic that it creates itself."""
    payloads = [os.urandom(15_983_616) for _ in range(3)]
    with site.nodes("node", 3, memory_bytes="64MiB", broker_session_timeout="5s") as nodes:
        nodes.create_topic("ingest")
        assert send(nodes, "ingest", payloads[:1]) == [KafkaError.MSG_SIZE_TOO_LARGE]
        assert alter_defaults(nodes, ("message.max.bytes", SET, "16000000")) == ""
        configs, leader = Configs(nodes), nodes.leader("ingest")
        wait_until("the leader", lambda: configs.value("broker", str(leader), "message.max.bytes")[0] == "16000000")
        assert not send(nodes, "ingest", payloads[:2])
        nodes.kill(leader)
        assert not send(nodes, "ingest", payloads[2:])
        nodes.start(leader)
        nodes.kill(nodes.leader("ingest"))
        consumer = Consumer({**nodes.librdkafka(""), "group.id": "readers", "enable.auto.commit": False})
        consumer.assign([TopicPartition("ingest", 0, 0)])
        is_intact = [it.value() for it in consumer.consume(3, PATIENCE_S)] == payloads
        assert is_intact
        consumer.close()


def configured(site: Site) -> None:
    def restart(text: str, *restarted: int) -> None:
        nodes.flags = {"topic_defaults": text}
        for node in restarted:
            nodes.kill(node)
            nodes.start(node)

    def await_warning(text: str) -> None:
        wait_until(text, lambda: text in nodes.run("cluster", "health").stdout.decode())

    with site.nodes("node", 3, topic_defaults="log.retention.ms=30d,max_batch_bytes=2MiB") as nodes:
        nodes.create_topic("orders")
        await_setting(nodes, "orders", "retention_ms", days(30), "cluster")
        assert Configs(nodes).value("topic", "orders", "retention.ms") == (days(30), OF_FILE)
        assert describe_defaults(nodes) == {}

        restart("retention_ms=20d,max_batch_bytes=2MiB", 1, 2)
        await_warning("of brokers [1, 2] is withheld")
        assert values(nodes)["retention_ms"] == (days(30), "dynamic")
        restart("retention_ms=20d,max_batch_bytes=2MiB", 3)
        await_warning("of brokers [1, 2, 3] is withheld")
        await_warning(f"`tidemark cluster defaults --set retention_ms={days(20)}`")
        assert alter_defaults(nodes, ("log.retention.ms", DELETE, None)) == ""
        assert values(nodes)["retention_ms"] == (days(30), "dynamic")
        defaults(nodes, "--set", f"retention_ms={days(20)}", "--yes")
        wait_until("the confirmation's end", lambda: values(nodes)["retention_ms"] == (days(20), "configuration"))
        await_setting(nodes, "orders", "retention_ms", days(20), "cluster")
        await_audit(nodes, "retention_ms", days(30), days(20))
        defaults(nodes, "--set", "retention_ms=25d")
        defaults(nodes, "--unset", "retention_ms", "--yes")

        restart("", 1, 2, 3)
        await_warning("--unset retention_ms")
        assert alter_defaults(nodes, ("log.retention.ms", DELETE, None)) == ""
        assert values(nodes) == {"retention_ms": (days(20), "configuration")}
        defaults(nodes, "--unset", "retention_ms", "--yes")
        await_setting(nodes, "orders", "retention_ms", days(7), "default")


def dead_letters(site: Site) -> None:
    with site.nodes("node", topic_defaults="cleanup_policy=compact,retention_bytes=1") as nodes:
        nodes.cli("group", "alter", "workers", "--dead-letters", "dead")
        found = [setting(nodes, "dead", name)[0] for name in ("cleanup_policy", "retention_bytes", "retention_ms")]
        assert found == ["delete", "unlimited", "unlimited"], found
        assert "power loss" in nodes.cli("cluster", "defaults", "--set", "durability=memory", fails=True)


def permissions(site: Site) -> None:
    with site.nodes("node", is_secured=True) as nodes:
        nodes.create_topic("seen")
        nodes.create_topic("secret")
        users = {"viewer": ["describe-configs cluster"], "operator": ["alter-configs cluster", "describe topic seen"]}
        for user, rights in users.items():
            nodes.create_user(user)
            nodes.cli("user", "grant", user, *(f"--allow={right}" for right in rights))
        nodes.variables = {"TIDEMARK_BROKERS": nodes.brokers, "TIDEMARK_CA": str(nodes.ca)}
        change = ("cluster", "defaults", "--set", "retention_ms=1h", "--dry-run", "-o", "name")
        nodes.cli("cluster", "defaults", TIDEMARK_LOGIN="viewer/tidemark.toml")
        assert "alter-configs" in nodes.cli(*change, fails=True, TIDEMARK_LOGIN="viewer/tidemark.toml")
        assert nodes.cli(*change, TIDEMARK_LOGIN="operator/tidemark.toml").splitlines() == ["seen", "(1 more)"]
