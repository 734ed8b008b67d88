"""Reads and changes settings, with the command line and with librdkafka's admin client."""

import json
import warnings
from typing import Any

from confluent_kafka import KafkaException
from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource
from nodes import Nodes
from processes import PATIENCE_S, wait_until

# Kafka's `ConfigSource`.
OF_TOPIC, OF_CLUSTER, OF_FILE, BUILT_IN = 1, 3, 4, 5
DAY_MS = 86_400_000


def days(count: int) -> str:
    return str(count * DAY_MS)


def setting(nodes: Nodes, topic: str, name: str) -> tuple[str, str]:
    """The value and its source."""
    settings = json.loads(nodes.cli("topic", "describe", topic, "--all", "-o", "json"))["topics"][0]["settings"]
    return next((it["value"], it["source"]) for it in settings if it["name"] == name)


def await_setting(nodes: Nodes, topic: str, name: str, value: str, source: str) -> None:
    """The broker that answers may get a change a moment after the one that made it."""
    wait_until(f"{name}={value} from {source} in {topic}", lambda: setting(nodes, topic, name) == (value, source))


def defaults(nodes: Nodes, *arguments: str) -> Any:
    return json.loads(nodes.cli("cluster", "defaults", *arguments, "-o", "json"))


def values(nodes: Nodes) -> dict[str, tuple[str, str]]:
    return {it["name"]: (it["value"], it["source"]) for it in defaults(nodes)["defaults"]}


def await_audit(nodes: Nodes, name: str, old: str | None, new: str) -> None:
    def is_recorded() -> bool:
        events = json.loads(nodes.run("audit", "--action", "cluster.defaults", "-o", "json").stdout or "{}").get("events", [])
        return any({"name": name, "old": old, "new": new} in event["changes"] for event in events)

    wait_until(f"the audit event for {name}={new}", is_recorded)


class Configs:
    """Each change returns the broker's error message, which is empty after a success."""

    def __init__(self, nodes: Nodes, user: str = "") -> None:
        self.admin = AdminClient(nodes.librdkafka(user))

    def describe(self, kind: str, name: str) -> Any:
        (future,) = self.admin.describe_configs([ConfigResource(kind, name)]).values()
        return future.result(PATIENCE_S)

    def value(self, kind: str, name: str, key: str) -> tuple[str, int]:
        entry = self.describe(kind, name)[key]
        return entry.value, entry.source

    def alter(self, kind: str, name: str, key: str, value: str | None, operation: str = "SET") -> str:
        entry = ConfigEntry(key, value, incremental_operation=AlterConfigOpType[operation])
        return outcome(self.admin.incremental_alter_configs([ConfigResource(kind, name, incremental_configs=[entry])]))

    def replace(self, kind: str, name: str, settings: dict[str, str]) -> str:
        with warnings.catch_warnings(action="ignore", category=DeprecationWarning):
            return outcome(self.admin.alter_configs([ConfigResource(kind, name, set_config=settings)]))


def outcome(futures: dict[Any, Any]) -> str:
    (future,) = futures.values()
    try:
        future.result(PATIENCE_S)
    except KafkaException as error:
        return str(error.args[0].str())
    return ""
