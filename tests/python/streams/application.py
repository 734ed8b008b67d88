"""The application `tidemark.Orders`: its user, topics, input, instances and group."""

import contextlib
import itertools
import re
import time
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from pathlib import Path

from checks import CUSTOMERS, Member, Output, Status, assignment_problems, order, region, result_problems
from clusters import Settings
from confluent_kafka import OFFSET_BEGINNING, Consumer, Producer, TopicPartition
from confluent_kafka.admin import ConfigResource, ConfigSource, NewTopic, ResourceType
from jvm import Jvm
from processes import HOST, PATIENCE_S, wait_until
from systems import Right, System
from transcript import Transcript, normalize

# The repartition topic must get the partition count of the customers, not that of the orders.
PARTITIONS = {"orders": 3, "customers": 4, "joined": 1, "totals": 1}
SETTINGS = {
    "default.key.serde": "org.apache.kafka.common.serialization.Serdes$StringSerde",
    "default.value.serde": "org.apache.kafka.common.serialization.Serdes$StringSerde",
    "processing.guarantee": "exactly_once_v2",
    "commit.interval.ms": 300,
    "statestore.cache.max.bytes": 0,
    "enable.metrics.push": "false",
    "producer.buffer.memory": 4 << 20,
}
# With the streams protocol the brokers have these settings.
CLASSIC_SETTINGS = {"session.timeout.ms": 6_000, "heartbeat.interval.ms": 500, "probing.rebalance.interval.ms": 60_000}
POLL_S = 0.25
TOOL_ERROR = re.compile(r"(?s) ERROR org\.apache\.kafka\.tools.*?(org\.apache\.kafka\.common\.errors\.[^\n]*)")


def await_no_problems(problems: Callable[[], list[str]]) -> None:
    deadline = time.monotonic() + PATIENCE_S
    while found := problems():
        assert time.monotonic() < deadline, f"timed out: {found[:5]}"
        time.sleep(POLL_S)


class Refused(Exception):
    """The client has refused to start."""


@dataclass
class Rig:
    """What a scenario runs on. `stack` ends with the scenario, whereas the system and the JVM may be shared."""

    system: System
    jvm: Jvm
    directory: Path
    protocol: str
    stack: contextlib.ExitStack
    transcript: Transcript = field(default_factory=Transcript)

    def tool(self, line: str, login: Path | None = None) -> str:
        """Runs one of Kafka's tools, and returns what it has printed."""
        name, *arguments = line.split()
        login = login or self.system.operator_file
        brokers = re.findall(r"(?m)^bootstrap\.servers=(.*)", login.read_text())[0]
        logged_from = len(self.jvm.log.read_text())
        result = self.jvm.ask("tool", name, "--bootstrap-server", brokers, "--command-config", login, *arguments)
        # Some tools only log the error that ends them.
        logged = TOOL_ERROR.findall(self.jvm.log.read_text(), logged_from)
        return "\n".join([result["output"], *logged[:1], f"exit code {result['code']}"])

    def record(self, step: str, line: str, login: Path | None = None, only: str = "") -> None:
        """Records a tool's output, or the lines of it that match `only`."""
        lines = normalize(self.tool(line, login))
        self.transcript.record(f"{step}: {line}", *(it for it in lines if re.search(f"{only}|^exit code", it)))


@dataclass
class Instance:
    """Its port is only a name in the metadata for interactive queries. Nothing listens or connects there."""

    name: str
    port: int
    jvm: Jvm

    def status(self) -> Status:
        return Status(**self.jvm.ask("status", self.name))

    def stop(self, operation: str = "LEAVE_GROUP") -> None:
        self.jvm.ask("stop", self.name, operation)

    def logged_statuses(self) -> str:
        """The statuses of heartbeat responses, as `(CODE) DETAIL`."""
        pattern = rf"clientId={self.name}-StreamThread.*Membership is in the following statuses: (.*)"
        return "\n".join(dict.fromkeys(re.findall(pattern, self.jvm.log.read_text())))


class Application:
    """Its name is also that of its user and group. Its own topics begin with `NAME.`, and the internal ones with `NAME-`."""

    def __init__(self, rig: Rig, name: str, *, without: Iterable[Right] = (), missing: str = "") -> None:
        self.rig, self.name, self.admin = rig, name, rig.system.admin
        # Whether new instances set `application.server`.
        self.has_endpoints = True
        self.login = rig.system.add_user(name)
        rig.system.grant(name, self.documented_rights() - set(without))
        self.trace = rig.directory / f"{name}.trace"
        self.instances: list[Instance] = []
        self.ports = itertools.count(1)
        self.produced, self.output = 0, Output([], [])
        self.create(*(topic for topic in PARTITIONS if topic != missing))
        rig.system.await_metadata()
        self.producer = Producer({**rig.system.operator, "enable.idempotence": True, "partitioner": "murmur2_random"})
        # A group ID is required, but this consumer neither joins nor commits.
        reading = {"group.id": "reader", "enable.auto.commit": False, "isolation.level": "read_committed"}
        self.reader = Consumer({**rig.system.operator, **reading})
        self.reader.assign([TopicPartition(f"{name}.{topic}", 0, OFFSET_BEGINNING) for topic in Output._fields])
        rig.stack.callback(self.reader.close)
        rig.stack.callback(self.stop)
        if missing != "customers":
            self.produce_customers()

    def documented_rights(self) -> set[Right]:
        """What Kafka's guide to Streams security asks for, and the transactional IDs. There is no right on the cluster."""
        return {
            Right("READ", "GROUP", self.name),
            Right("WRITE", "TRANSACTIONAL_ID", f"{self.name}-"),
            Right("ALL", "TOPIC", f"{self.name}-"),
            *(Right("READ", "TOPIC", f"{self.name}.{topic}") for topic in ("orders", "customers")),
            *(Right("WRITE", "TOPIC", f"{self.name}.{topic}") for topic in Output._fields),
        }

    def create(self, *topics: str) -> None:
        for future in self.admin.create_topics([NewTopic(f"{self.name}.{it}", PARTITIONS[it]) for it in topics]).values():
            future.result()

    def flush(self) -> None:
        assert self.producer.flush(PATIENCE_S) == 0, "the input was not acknowledged"

    def produce_customers(self) -> None:
        """They are older than all orders, so that Streams reads them first."""
        for customer in CUSTOMERS:
            self.producer.produce(f"{self.name}.customers", region(customer), customer, timestamp=int(time.time() - 60) * 1000)
        self.flush()

    def produce(self, count: int) -> None:
        for number in range(self.produced, self.produced + count):
            customer, amount = order(number)
            self.producer.produce(f"{self.name}.orders", f"{customer} {amount}", str(number))
        self.produced += count
        self.producer.poll(0)

    def start(self, variant: str = "plain", settings: Settings | None = None, jvm: Jvm | None = None) -> Instance:
        port = next(self.ports)
        instance = Instance(f"{self.name}-{port}", port, jvm or self.rig.jvm)
        own = {"application.id": self.name, "client.id": instance.name}
        own |= {"application.server": f"{HOST}:{port}"} if self.has_endpoints else {}
        own |= {"state.dir": str(self.rig.directory / instance.name), "group.protocol": self.rig.protocol}
        settings = {**SETTINGS, **own, **(settings or {})}
        if settings["group.protocol"] == "classic":
            settings |= CLASSIC_SETTINGS
        words = self.name, variant, self.trace, self.login, *itertools.chain(*settings.items())
        if error := instance.jvm.ask("start", instance.name, *words):
            raise Refused(error)
        self.instances.append(instance)
        return instance

    def stop(self, *instances: Instance, operation: str = "LEAVE_GROUP") -> None:
        """Stops these instances, or all."""
        for instance in instances or list(self.instances):
            self.instances.remove(instance)
            instance.stop(operation)

    def configure(self, setting: str) -> None:
        """Sets a group setting of the streams protocol."""
        if self.rig.protocol == "classic":
            return
        printed = self.rig.tool(f"kafka-configs --group {self.name} --alter --add-config {setting}")
        assert printed.endswith("exit code 0"), printed
        self.rig.system.await_metadata()

    def describe(self) -> tuple[str, list[Member]]:
        """The state and members of the streams group. Every description is checked for tasks that are assigned twice."""
        described = self.rig.jvm.ask("describe", self.name)
        members = sorted(Member(**member) for member in described["members"])
        problems = assignment_problems(members)
        assert not problems, f"{problems} in {members}"
        return described["state"], members

    def await_state(self, state: str, members: int) -> list[Member]:
        """Returns no members with the classic protocol, which has no streams group."""

        def problems() -> list[str]:
            found, described[:] = self.describe()
            return [] if (found, len(described)) == (state, members) else [f"the group is {found} with {described}"]

        described: list[Member] = []
        if self.rig.protocol == "streams":
            await_no_problems(problems)
        return described

    def outcome(self, instance: Instance) -> str:
        """Waits until the instance works or has ended. Returns `running`, or the error."""

        def known() -> str | None:
            status = instance.status()
            if status.state == "ERROR":
                return status.errors[0] if status.errors else "shut down"
            return "running" if status.state == "RUNNING" and status.active else None

        return str(wait_until(f"{instance.name} to run or fail", known))

    def read(self) -> None:
        for message in self.reader.consume(100_000, 0):
            if message.error():
                # The client recovers by itself, and missing output fails the scenario.
                continue
            records = getattr(self.output, message.topic().removeprefix(f"{self.name}."))
            records.append((message.key().decode(), message.value().decode()))

    def backlog(self, goal: int) -> list[str]:
        """Says what is missing of the output for the first `goal` orders. Fails if an instance has failed."""
        for instance in self.instances:
            status = instance.status()
            assert not status.errors and status.state != "ERROR", f"{instance.name} has failed: {status}"
        self.read()
        missing = set(range(goal)) - {int(value.split()[2]) for _, value in self.output.joined}
        is_complete = not missing and len(self.output.totals) >= goal
        return [] if is_complete else [f"{len(missing)} of {goal} orders are not joined; {len(self.output.totals)} totals"]

    def process(self, count: int) -> None:
        """Produces more orders, and checks all output so far."""
        self.produce(count)
        self.flush()
        await_no_problems(lambda: self.backlog(self.produced))
        problems = result_problems(self.output, self.produced)
        assert not problems, problems[:5]

    def internal_topics(self) -> list[str]:
        """Their partition counts, and the settings that they were created with."""
        topics = self.admin.list_topics(timeout=PATIENCE_S).topics
        lines = []
        for name in sorted(name for name in topics if name.startswith(f"{self.name}-")):
            (future,) = self.admin.describe_configs([ConfigResource(ResourceType.TOPIC, name)]).values()
            own = (it for it in future.result().values() if ConfigSource(it.source) == ConfigSource.DYNAMIC_TOPIC_CONFIG)
            settings = " ".join(sorted(f"{it.name}={it.value}" for it in own))
            lines.append(f"{name} partitions={len(topics[name].partitions)} {settings}")
        return lines
