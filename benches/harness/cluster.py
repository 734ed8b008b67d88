"""Clusters of Apache Kafka and Tidemark on loopback."""

import contextlib
import functools
import glob
import itertools
import socket
import subprocess
import zlib
from collections.abc import Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from enum import Enum
from pathlib import Path

from confluent_kafka import KafkaException, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic, OffsetSpec
from host import KEEP_JIT_THREADS, BenchmarkError, child, run_tool, tail, wait_until

REPOSITORY = Path(__file__).resolve().parents[2]
POM = Path(__file__).with_name("pom.xml")
TOOLS = REPOSITORY / "target/harness"
NODES_MAX = 3
CLUSTER_PORTS = 2 * NODES_MAX
ADMIN_TIMEOUT = 120
KAFKA_CLUSTER_ID = "dGlkZW1hcmstc3RvY2stMQ"
# The JVM options that all of Kafka's scripts set.
KAFKA_SCRIPT_JVM = (
    "-server -XX:+UseG1GC -XX:MaxGCPauseMillis=20 -XX:InitiatingHeapOccupancyPercent=35 "
    "-XX:+ExplicitGCInvokesConcurrent -XX:MaxInlineLevel=15 -Djava.awt.headless=true"
).split()
# The JVM options of kafka-server-start.sh.
KAFKA_JVM = ["-Xms1G", "-Xmx1G", *KAFKA_SCRIPT_JVM]
SECURITY_DIR = "secure"
TOPIC_NUMBERS = itertools.count()


@functools.cache
def kafka_classpath() -> str:
    cache = TOOLS / f"classpath-{zlib.crc32(POM.read_bytes()):08x}"
    if not cache.exists() or not all(Path(jar).exists() for jar in cache.read_text().split(":")):
        TOOLS.mkdir(parents=True, exist_ok=True)
        maven = ["mvn", "--quiet", "--batch-mode", "dependency:build-classpath", "--file", str(POM)]
        run_tool([*maven, f"-Doutput={TOOLS}", f"-Dmdep.outputFile={cache}"])
    return cache.read_text()


def java(*options: str) -> list[str]:
    # Without perf data, a killed JVM leaves no file behind.
    quiet = ["-XX:-UsePerfData", "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn"]
    return ["java", KEEP_JIT_THREADS, *quiet, *options, "-cp", f"{kafka_classpath()}:{TOOLS}"]


def write_properties(file: Path, settings: Mapping[str, object]) -> Path:
    file.write_text("".join(f"{name}={value}\n" for name, value in settings.items()))
    return file


class Durability(Enum):
    FSYNC = "fsync"
    PAGE_CACHE = "no fsync"


@dataclass(frozen=True)
class Layout:
    """The nodes of a cluster, each both broker and controller."""

    size: int
    first_port: int

    @property
    def nodes(self) -> range:
        return range(1, self.size + 1)

    def port(self, node: int, second: bool = False) -> int:
        """A node's second port is Kafka's controller listener, or Tidemark's HTTP listener."""
        return self.first_port + node - 1 + NODES_MAX * second

    def address(self, node: int, second: bool = False) -> str:
        return f"127.0.0.1:{self.port(node, second)}"


@dataclass(frozen=True)
class Kafka:
    name: str = "Kafka"

    def prepare(self, layout: Layout, node: int, data: Path) -> list[str]:
        """Formats the node's storage and returns its command line."""
        settings = {
            "process.roles": "broker,controller",
            "node.id": node,
            "controller.quorum.voters": ",".join(f"{voter}@{layout.address(voter, second=True)}" for voter in layout.nodes),
            "controller.listener.names": "CONTROLLER",
            "listeners": f"PLAINTEXT://{layout.address(node)},CONTROLLER://{layout.address(node, second=True)}",
            "advertised.listeners": f"PLAINTEXT://{layout.address(node)}",
            "log.dirs": data,
            "offsets.topic.replication.factor": layout.size,
            # These three only shorten waits between measurements.
            "group.initial.rebalance.delay.ms": 0,
            "log.initial.task.delay.ms": 1000,
            "log.segment.delete.delay.ms": 500,
        }
        properties = write_properties(data.with_suffix(".properties"), settings)
        storage_tool = [*java("-XX:TieredStopAtLevel=1"), "kafka.tools.StorageTool"]
        run_tool([*storage_tool, "format", "--cluster-id", KAFKA_CLUSTER_ID, "--config", properties])
        return [*java(*KAFKA_JVM), "kafka.Kafka", str(properties)]

    def topic_settings(self, durability: Durability) -> dict[str, str]:
        return {"flush.messages": "1"} if durability is Durability.FSYNC else {}

    def partition_glob(self, topic: str) -> str:
        return f"{topic}-*"


@dataclass(frozen=True)
class Tidemark:
    name: str
    programs: Path
    settings: Mapping[str, object] = field(default_factory=dict)
    # Adds TLS and ACLs. Anonymous clients may still do anything.
    is_secured: bool = False

    def prepare(self, layout: Layout, node: int, data: Path) -> list[str]:
        """Returns the node's command line."""
        settings = {
            "node-id": node,
            "data-dir": data,
            "listen": layout.address(node),
            "http-listen": layout.address(node, second=True),
            "controllers": ",".join(f"{voter}@{layout.address(voter)}" for voter in layout.nodes),
            **self.settings,
        }
        if self.is_secured:
            assert layout.size == 1
            settings["security-dir"] = data.with_name(SECURITY_DIR)
            run_tool([self.programs / "tidemark", "cluster", "secure", data.with_name(SECURITY_DIR)])
        return [str(self.programs / "tidemarkd"), *(f"--{name}={value}" for name, value in settings.items())]

    def topic_settings(self, durability: Durability) -> dict[str, str]:
        return {} if durability is Durability.FSYNC else {"durability": "memory"}

    def partition_glob(self, topic: str) -> str:
        return f"topics/{topic}/*"


System = Kafka | Tidemark


@dataclass(frozen=True)
class Topic:
    name: str
    partitions: int


class Cluster:
    """`cleanup` kills the brokers. Node N has its data in `directory`/N."""

    def __init__(self, system: System, layout: Layout, directory: Path, cleanup: contextlib.ExitStack) -> None:
        self.system, self.layout, self.directory, self.cleanup = system, layout, directory, cleanup
        self.bootstrap = ",".join(map(layout.address, layout.nodes))
        self.brokers: dict[int, subprocess.Popen[bytes]] = {}
        for port in range(layout.first_port, layout.first_port + CLUSTER_PORTS):
            try:
                socket.create_server(("127.0.0.1", port)).close()
            except OSError as error:
                raise BenchmarkError(f"cannot listen on port {port}; choose another --port") from error
        with ThreadPoolExecutor() as pool:
            commands = pool.map(lambda node: system.prepare(layout, node, directory / str(node)), layout.nodes)
            self.commands = dict(zip(layout.nodes, commands, strict=True))
        self.admin = self.new_admin()
        # It would keep connecting to these ports, which the next cluster uses.
        cleanup.callback(delattr, self, "admin")

    def new_admin(self) -> AdminClient:
        return AdminClient({"bootstrap.servers": self.bootstrap, "reconnect.backoff.max.ms": 200, "log_level": 0})

    def start(self) -> None:
        for node in self.layout.nodes:
            self.start_node(node)
        if isinstance(self.system, Tidemark) and self.system.is_secured:
            wait_until(lambda: self.has_logged_ready(1), "the first broker")
            self.administer("user", "grant", "ANONYMOUS", "--admin")
        wait_until(self.is_ready, "the brokers to start")

    def start_node(self, node: int) -> None:
        self.log(node).unlink(missing_ok=True)
        self.brokers[node] = self.cleanup.enter_context(child(self.commands[node], self.log(node)))

    def kill_node(self, node: int) -> None:
        broker = self.brokers.pop(node)
        broker.kill()
        broker.wait()

    def log(self, node: int) -> Path:
        return self.directory / f"{node}.log"

    def pids(self) -> list[int]:
        self.check_alive()
        return [broker.pid for broker in self.brokers.values()]

    def cli(self, *words: object) -> list[str]:
        assert isinstance(self.system, Tidemark)
        return [str(self.system.programs / "tidemark"), "--brokers", self.bootstrap, *map(str, words)]

    def administer(self, *words: object) -> None:
        run_tool(["env", f"TIDEMARK_SECURITY_DIR={self.directory / SECURITY_DIR}", *self.cli(*words)])

    def check_alive(self) -> None:
        for node, broker in self.brokers.items():
            if broker.poll() is not None:
                raise BenchmarkError(f"broker {node} exited with code {broker.returncode}:\n{tail(self.log(node))}")

    def has_logged_ready(self, node: int) -> bool:
        self.check_alive()
        return "is ready" in self.log(node).read_text()

    def is_ready(self) -> bool:
        self.check_alive()
        try:
            return len(self.admin.list_topics(timeout=1).brokers) == self.layout.size
        except KafkaException:
            return False

    def create_topic(self, partitions: int, settings: Mapping[str, str] | None = None) -> Topic:
        """Every node has a replica."""
        topic = Topic(f"topic{next(TOPIC_NUMBERS)}", partitions)
        request = [NewTopic(topic.name, partitions, self.layout.size, config=dict(settings or {}))]
        self.admin.create_topics(request, operation_timeout=ADMIN_TIMEOUT, request_timeout=ADMIN_TIMEOUT)[topic.name].result()
        wait_until(lambda: self.is_in_sync(topic), f"the replicas of {topic.name}")
        if isinstance(self.system, Kafka):
            # Kafka publishes a topic before its brokers have created the logs.
            wait_until(lambda: self.stored_replicas(topic) == partitions * self.layout.size, f"the logs of {topic.name}")
        return topic

    @contextlib.contextmanager
    def temporary_topic(self, partitions: int, settings: Mapping[str, str] | None = None) -> Iterator[Topic]:
        """Ends once the files are gone, so that their removal does not disturb the next measurement."""
        topic = self.create_topic(partitions, settings)
        yield topic
        self.admin.delete_topics([topic.name], operation_timeout=ADMIN_TIMEOUT)[topic.name].result()
        wait_until(lambda: self.stored_replicas(topic) == 0, f"the deletion of {topic.name}")

    def is_in_sync(self, topic: Topic) -> bool:
        self.check_alive()
        # Asking for the topic by name could create it automatically.
        metadata = self.admin.list_topics(timeout=ADMIN_TIMEOUT).topics.get(topic.name)
        partitions = list(metadata.partitions.values()) if metadata else []
        return bool(partitions) and all(each.leader > 0 and len(each.isrs) == len(each.replicas) for each in partitions)

    def stored_replicas(self, topic: Topic) -> int:
        self.check_alive()
        pattern = self.system.partition_glob(topic.name)
        return sum(len(glob.glob(pattern, root_dir=self.directory / str(node))) for node in self.layout.nodes)

    def end_offsets(self, topic: Topic) -> int:
        """Their sum. Waits for partitions that have no leader yet."""
        request = {TopicPartition(topic.name, partition): OffsetSpec.latest() for partition in range(topic.partitions)}
        offsets: list[int] = []

        def read() -> bool:
            self.check_alive()
            try:
                offsets.extend([each.result().offset for each in self.admin.list_offsets(request, request_timeout=10).values()])
            except KafkaException:
                # librdkafka would repeat a leader epoch that it has cached.
                self.admin = self.new_admin()
            return bool(offsets)

        wait_until(read, f"the end offsets of {topic.name}")
        return sum(offsets)
