"""Kafka and Tidemark behind one interface, with TLS, SCRAM and ACLs, and with the same timeouts."""

import abc
import contextlib
import itertools
from collections.abc import Iterable
from pathlib import Path
from typing import NamedTuple

from clusters import NODES, Kafka, Settings, Tidemark, await_in_sync, properties
from confluent_kafka import Producer
from confluent_kafka.admin import (
    AclBinding,
    AclOperation,
    AclPermissionType,
    AdminClient,
    NewTopic,
    ResourcePatternType,
    ResourceType,
    ScramCredentialInfo,
    ScramMechanism,
    UserScramCredentialUpsertion,
)
from processes import HOST, PATIENCE_S, reserve_port
from third_party import class_path

HEARTBEAT_MS = 500
# The short session ends soon after a kill. The long one outlasts the restart of a static member.
SHORT_SESSION_MS, LONG_SESSION_MS = 6_000, 45_000
PASSWORD = "streams-s3cret-4d2"


class Right(NamedTuple):
    """A name that ends with `-` is a prefix."""

    operation: str
    resource: str
    name: str


class System(abc.ABC):
    """`operator` has the librdkafka settings of a user who may do everything, and `operator_file` those for Java."""

    def __init__(self, cluster: Kafka | Tidemark, operator: Settings, operator_file: Path) -> None:
        self.cluster, self.operator_file = cluster, operator_file
        self.operator = {**operator, "log_level": 0}
        self.admin = AdminClient(self.operator)
        self.barriers = itertools.count()

    @abc.abstractmethod
    def add_user(self, user: str) -> Path:
        """Returns the user's `client.properties`."""

    def grant(self, user: str, rights: Iterable[Right]) -> None:
        def binding(right: Right) -> AclBinding:
            pattern = ResourcePatternType.PREFIXED if right.name.endswith("-") else ResourcePatternType.LITERAL
            resource, operation = ResourceType[right.resource], AclOperation[right.operation]
            return AclBinding(resource, right.name, pattern, f"User:{user}", "*", operation, AclPermissionType.ALLOW)

        for future in self.admin.create_acls([binding(right) for right in rights]).values():
            future.result()

    def await_metadata(self) -> None:
        """Waits until every broker has applied all earlier changes: each has acknowledged a record of a newer topic."""
        topic, nodes = f"barrier.{next(self.barriers)}", len(self.cluster.processes)
        self.admin.create_topics([NewTopic(topic, 1, nodes)])[topic].result()
        producer = Producer({**self.operator, "acks": "all", "topic.metadata.refresh.fast.interval.ms": 50})
        producer.produce(topic, b"")
        assert producer.flush(PATIENCE_S) == 0, f"{topic} has not been written"

    def restart(self, node: int) -> None:
        self.cluster.start(node)
        await_in_sync(self.operator)


class KafkaNodes(Kafka):
    """Every node is a controller, so that any of three can be killed."""

    def __init__(self, directory: Path, stack: contextlib.ExitStack, nodes: tuple[int, ...], session_ms: int) -> None:
        self.session_ms, self.controllers = session_ms, {node: f"{HOST}:{reserve_port()}" for node in nodes}
        super().__init__(directory, class_path("kafka"), stack, nodes)

    def quorum(self, node: int) -> Settings:
        return {
            **super().quorum(node),
            "process.roles": "broker,controller",
            "controller.quorum.voters": ",".join(f"{other}@{address}" for other, address in self.controllers.items()),
            "listeners": f"{self.listeners(node)},CONTROLLER://{self.controllers[node]}",
        }

    def settings(self, node: int) -> Settings:
        return {
            **super().settings(node),
            "group.streams.session.timeout.ms": self.session_ms,
            "group.streams.min.session.timeout.ms": SHORT_SESSION_MS,
            "group.streams.heartbeat.interval.ms": HEARTBEAT_MS,
            "group.streams.min.heartbeat.interval.ms": HEARTBEAT_MS,
            "group.streams.initial.rebalance.delay.ms": 0,
            "broker.session.timeout.ms": 4_000,
            "broker.heartbeat.interval.ms": 1_000,
            "transaction.abort.timed.out.transaction.cleanup.interval.ms": 1_000,
            "log.cleaner.backoff.ms": 15_000,
        }


class OnKafka(System):
    """It has three nodes only if they are to be killed."""

    def __init__(self, directory: Path, stack: contextlib.ExitStack, session_ms: int, is_replicated: bool) -> None:
        self.kafka = KafkaNodes(directory, stack, NODES if is_replicated else NODES[:1], session_ms)
        operator = {"bootstrap.servers": ",".join(f"{HOST}:{port}" for _, port in self.kafka.ports.values())}
        operator_file = directory / "operator.properties"
        operator_file.write_text(properties(operator))
        super().__init__(self.kafka, operator, operator_file)

    def add_user(self, user: str) -> Path:
        mechanism = ScramCredentialInfo(ScramMechanism.SCRAM_SHA_512, 4096)
        credential = UserScramCredentialUpsertion(user, mechanism, PASSWORD.encode())
        self.admin.alter_user_scram_credentials([credential])[user].result()
        return Path(self.kafka.java_settings(user, PASSWORD))


class OnTidemark(System):
    def __init__(self, directory: Path, stack: contextlib.ExitStack, session_ms: int, programs: Path) -> None:
        flags = {
            "log-level": "info",
            "group-session-timeout": f"{session_ms}ms",
            "group-heartbeat-interval": f"{HEARTBEAT_MS}ms",
            "group-initial-rebalance-delay": "0",
        }
        self.tidemark = Tidemark(directory, programs, stack, flags)
        operator_file = self.add_user("operator", "--admin")
        super().__init__(self.tidemark, self.tidemark.librdkafka("operator"), operator_file)

    def add_user(self, user: str, *options: str) -> Path:
        self.tidemark.cli("user", "create", user, "--save", user, *options)
        return Path(self.tidemark.java_settings(user))
