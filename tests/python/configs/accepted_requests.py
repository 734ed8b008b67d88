"""Requests that Kafka accepts, or answers in a way that clients depend on."""

import json
import struct

from config_calls import BUILT_IN, OF_TOPIC, Configs, await_setting
from config_wire import Response, array, call, compact, string
from nodes import Nodes, Site
from processes import wait_until

COORDINATOR_NOT_READY = (14, 15, 16)
UNKNOWN_TOPIC, INVALID_TOPIC = 3, 17


def await_coordinator(nodes: Nodes, group: str) -> None:
    def is_ready() -> bool:
        call(nodes, 10, 0, string(group))
        heartbeat = call(nodes, 12, 0, string(group) + struct.pack(">i", 1) + string("nobody"))
        return heartbeat.number("h") not in COORDINATOR_NOT_READY

    wait_until(f"the coordinator of {group}", is_ready)


def heartbeats(site: Site) -> None:
    def beat(group: str, epoch: int, timeout_ms: int, topics: list[str], regex: str | None = None) -> int:
        member = compact(group) + compact("first") + struct.pack(">i", epoch) + compact(None) + compact(None)
        subscription = bytes([len(topics) + 1]) + b"".join(map(compact, topics)) + compact(regex)
        response = call(nodes, 68, 1, member + struct.pack(">i", timeout_ms) + subscription + compact(None) + b"\1", True)
        return int(struct.unpack(">ih", response.read(6))[1])

    with site.nodes("node") as nodes:
        nodes.create_topic("orders")
        groups = ("leaves", "no-timeout", "empty-name")
        for group in groups:
            await_coordinator(nodes, group)
        codes = {
            "join": beat("leaves", 0, 102_000, ["orders"]),
            "leave without a timeout": beat("leaves", -1, 0, []),
            "join without a timeout": beat("no-timeout", 0, 0, ["orders"]),
            "leave with an invalid pattern": beat("no-timeout", -1, -1, [], "("),
            "join with an empty name": beat("empty-name", 0, 1_000, ["", "orders"]),
        }
        assert not any(codes.values()), codes
        nodes.cli("group", "delete", "leaves", "no-timeout", "--yes")


def classic_joins(site: Site) -> None:
    def join(group: str, timeout_ms: int, instance: str | None, member: str = "") -> tuple[int, int, str]:
        body = string(group) + struct.pack(">ii", 30_000, timeout_ms) + string(member) + string(instance)
        response = call(nodes, 11, 5, body + string("test") + array(string("range") + array()))
        _throttle_ms, error, generation = struct.unpack(">ihi", response.read(10))
        _protocol, _leader, assigned = response.string(), response.string(), response.string()
        return (error, generation, assigned) if member or not assigned else join(group, timeout_ms, instance, assigned)

    def error(response: Response) -> int:
        return int(struct.unpack(">ih", response.read(6))[1])

    with site.nodes("node", group_initial_rebalance_delay="0s") as nodes:
        codes = {}
        for group, timeout_ms, instance in (("zero", 0, None), ("negative", -1, None), ("empty-instance", 30_000, "")):
            await_coordinator(nodes, group)
            joined, generation, member = join(group, timeout_ms, instance)
            who = string(group) + struct.pack(">i", generation) + string(member) + string(instance)
            codes[group] = [joined, error(call(nodes, 14, 3, who + array())), error(call(nodes, 12, 3, who))]
        assert not any(map(any, codes.values())), codes


def invalid_names(site: Site) -> None:
    def metadata_error(name: str) -> int:
        response = call(nodes, 3, 4, array(string(name)) + b"\0").read()
        # The topic ends in its name, a flag and an empty list of partitions.
        return int.from_bytes(response[: -len(string(name)) - 5][-2:])

    def config_error(name: str) -> int:
        return int.from_bytes(call(nodes, 32, 0, array(b"\2" + string(name) + struct.pack(">i", -1))).read()[8:10])

    with site.nodes("node") as nodes:
        codes = [error(name) for name in ("topic abc", "missing") for error in (metadata_error, config_error)]
        assert codes == [INVALID_TOPIC, INVALID_TOPIC, UNKNOWN_TOPIC, UNKNOWN_TOPIC], codes


def oldest_acls(site: Site) -> None:
    """Version 0 of the requests has no pattern type."""
    topic, read, allow = b"\2", b"\3", b"\3"
    acl = topic + string("orders") + string("User:shop") + string("*") + read + allow
    with site.nodes("node") as nodes:
        nodes.cli("user", "create", "shop")
        _throttle_ms, _count, error = struct.unpack(">iih", call(nodes, 30, 0, array(acl)).read(10))
        assert error == 0, error
        assert b"User:shop" in call(nodes, 29, 0, acl).read()
        assert b"User:shop" in call(nodes, 31, 0, array(acl)).read()
        assert b"User:shop" not in call(nodes, 29, 0, acl).read()


def replaced_settings(site: Site) -> None:
    """After `AlterConfigs`, a topic's own settings are the declared ones, and those that it shows as read-only."""

    def own(topic: str) -> dict[str, str]:
        return {name: it.value for name, it in configs.describe("topic", topic).items() if it.source == OF_TOPIC}

    def partition() -> dict[str, list[int]]:
        return dict(json.loads(nodes.cli("topic", "describe", "grown", "-o", "json"))["topics"][0]["partitions"][0])

    with site.nodes("node", 3) as nodes:
        configs, declared = Configs(nodes), {"retention.ms": "1000000"}
        read_only = {"durability": "memory", "value_schema": "id", "copy_to_bucket": "false"}
        nodes.create_topic("fast", "segment_ms=1h", *(f"{name}={value}" for name, value in read_only.items()))
        nodes.cli("topic", "create", "grown", "--partitions", "1", "--replication-factor", "1")
        nodes.cli("partition", "move", "grown/0", "--to", "1,2,3", "--yes")
        wait_until("three replicas", lambda: len(partition()["isr"]) == 3)
        for topic in ("fast", "grown"):
            assert configs.replace("topic", topic, declared) == ""
            await_setting(nodes, topic, "retention_ms", "1000000", "topic")
        wait_until("the change", lambda: all("retention.ms" in own(topic) for topic in ("fast", "grown")))
        found = [own("fast"), own("grown")]
        assert found == [declared | read_only, declared], found
        assert configs.value("topic", "grown", "min.insync.replicas") == ("2", BUILT_IN)

        assert configs.alter("broker", "1", "leader.replication.throttled.rate", "1000000") == ""
        assert configs.replace("broker", "1", {}) == ""
        assert "leader.replication.throttled.rate" not in configs.describe("broker", "1")


def reported_settings(site: Site) -> None:
    expected = {
        "min.insync.replicas": "2",
        "offsets.topic.replication.factor": "3",
        "transaction.state.log.replication.factor": "3",
        "replica.fetch.max.bytes": str(32 << 20),
        "group.max.session.timeout.ms": "1800000",
        "authorizer.class.name": "",
    }
    with site.nodes("node", 3) as nodes:
        nodes.create_topic("orders")
        described = Configs(nodes).describe("broker", "1")
        found = {name: described[name].value for name in expected if name in described}
        assert found == expected, found
