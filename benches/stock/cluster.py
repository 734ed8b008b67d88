"""Clusters of Apache Kafka, Tidemark or the stand-in on loopback. They have three nodes by default."""

import contextlib
import glob
import shutil
import socket
import subprocess
import zlib
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from pathlib import Path

from confluent_kafka import KafkaException
from confluent_kafka.admin import AdminClient, NewTopic
from disk import IoCgroup
from host import KEEP_JIT_THREADS, BenchmarkError, child, run_tool, tail, wait_until

REPOSITORY = Path(__file__).resolve().parents[2]
NODES = (1, 2, 3)
ADMIN_TIMEOUT = 120
KAFKA_CLUSTER_ID = "dGlkZW1hcmstc3RvY2stMQ"
# The JVM options that all of Kafka's scripts set.
KAFKA_SCRIPT_JVM = (
    "-server -XX:+UseG1GC -XX:MaxGCPauseMillis=20 -XX:InitiatingHeapOccupancyPercent=35 "
    "-XX:+ExplicitGCInvokesConcurrent -XX:MaxInlineLevel=15 -Djava.awt.headless=true"
).split()
# The JVM options of kafka-server-start.sh.
KAFKA_JVM = ["-Xms1G", "-Xmx1G", *KAFKA_SCRIPT_JVM]


def kafka_classpath(pom: Path = REPOSITORY / "tests/java/kafka/pom.xml") -> str:
    """The jars that a POM names, from Maven Central. By default, the Kafka release that the tests use."""
    cache = REPOSITORY / f"target/stock/classpath-{zlib.crc32(pom.read_bytes()):08x}"
    if not cache.exists() or not all(Path(jar).exists() for jar in cache.read_text().split(":")):
        cache.parent.mkdir(parents=True, exist_ok=True)
        maven = ["mvn", "--quiet", "--batch-mode", "dependency:build-classpath", "--file", str(pom)]
        run_tool([*maven, f"-Doutput={cache.parent}", f"-Dmdep.outputFile={cache}"])
    return cache.read_text()


def java(classpath: str, *options: str) -> list[str]:
    # Without perf data, a killed JVM leaves no file in /tmp.
    quiet = ["-XX:-UsePerfData", "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn"]
    return ["java", KEEP_JIT_THREADS, *quiet, *options, "-cp", classpath]


def address(base_port: int, node: int, second: bool = False) -> str:
    """A node's second port is Kafka's controller listener, or Tidemark's HTTP listener."""
    return f"127.0.0.1:{base_port + node - 1 + (len(NODES) if second else 0)}"


def check_ports(base_port: int) -> None:
    for port in range(base_port, base_port + 2 * len(NODES)):
        try:
            socket.create_server(("127.0.0.1", port)).close()
        except OSError as error:
            raise BenchmarkError(f"cannot listen on port {port}; choose another --port") from error


@dataclass(frozen=True)
class Kafka:
    classpath: str
    topic_config: dict[str, str] = field(default_factory=dict)

    def prepare(self, node: int, data: Path, port: int, nodes: Sequence[int]) -> list[str]:
        """Formats the node's storage and returns its command line."""
        settings = {
            "process.roles": "broker,controller",
            "node.id": node,
            "controller.quorum.voters": ",".join(f"{voter}@{address(port, voter, second=True)}" for voter in nodes),
            "controller.listener.names": "CONTROLLER",
            "listeners": f"PLAINTEXT://{address(port, node)},CONTROLLER://{address(port, node, second=True)}",
            "advertised.listeners": f"PLAINTEXT://{address(port, node)}",
            "log.dirs": data,
            # These three only shorten waits between measurements.
            "group.initial.rebalance.delay.ms": 0,
            "log.initial.task.delay.ms": 1000,
            "log.segment.delete.delay.ms": 500,
        }
        properties = data.with_suffix(".properties")
        properties.write_text("".join(f"{name}={value}\n" for name, value in settings.items()))
        storage_tool = [*java(self.classpath, "-XX:TieredStopAtLevel=1"), "kafka.tools.StorageTool"]
        run_tool([*storage_tool, "format", "--cluster-id", KAFKA_CLUSTER_ID, "--config", properties])
        return [*java(self.classpath, *KAFKA_JVM), "kafka.Kafka", str(properties)]

    def partition_glob(self, topic: str) -> str:
        return f"{topic}-*"


@dataclass(frozen=True)
class Tidemark:
    program: Path
    topic_config: dict[str, str] = field(default_factory=dict)
    # `{node}` in a value stands for the node's id.
    settings: dict[str, str] = field(default_factory=dict)

    def prepare(self, node: int, data: Path, port: int, nodes: Sequence[int]) -> list[str]:
        """Returns the node's command line."""
        settings = {
            "node-id": node,
            "data-dir": data,
            "listen": address(port, node),
            "http-listen": address(port, node, second=True),
            "controllers": ",".join(f"{voter}@{address(port, voter)}" for voter in nodes),
            **{name: value.replace("{node}", str(node)) for name, value in self.settings.items()},
        }
        return [str(self.program), *(f"--{name}={value}" for name, value in settings.items())]

    def partition_glob(self, topic: str) -> str:
        return f"topics/{topic}/*"


@dataclass(frozen=True)
class StandIn:
    """One process that answers as all three brokers, acknowledges at once, and has no files."""

    program: Path
    topic_config: dict[str, str] = field(default_factory=dict)

    def prepare(self, _node: int, _data: Path, port: int, _nodes: Sequence[int]) -> list[str]:
        """Returns the command line."""
        return [str(self.program), str(port)]

    def partition_glob(self, topic: str) -> str:
        return topic


System = Kafka | Tidemark | StandIn


class Cluster:
    def __init__(
        self, system: System, directory: Path, port: int, brokers: list[subprocess.Popen[bytes]], nodes: Sequence[int]
    ) -> None:
        self.system, self.directory, self.brokers, self.nodes = system, directory, brokers, nodes
        self.bootstrap = ",".join(address(port, node) for node in nodes)
        self.admin = AdminClient({"bootstrap.servers": self.bootstrap, "reconnect.backoff.max.ms": 200, "log_level": 0})

    def check_alive(self) -> None:
        for node, broker in zip(self.nodes, self.brokers, strict=False):
            if broker.poll() is not None:
                log = tail(self.directory / f"{node}.log")
                raise BenchmarkError(f"broker {node} exited with code {broker.returncode}:\n{log}")

    def is_ready(self) -> bool:
        self.check_alive()
        try:
            return len(self.admin.list_topics(timeout=1).brokers) == len(self.nodes)
        except KafkaException:
            return False

    def create_topic(self, name: str, partitions: int, replicated: bool) -> None:
        """An unreplicated topic has all its partitions on the first broker."""
        nodes = self.nodes
        placement = {"replication_factor": len(nodes)} if replicated else {"replica_assignment": [[nodes[0]]] * partitions}
        topic = NewTopic(name, partitions, config=self.system.topic_config, **placement)
        self.admin.create_topics([topic], operation_timeout=ADMIN_TIMEOUT, request_timeout=ADMIN_TIMEOUT)[name].result()
        replicas = partitions * (len(nodes) if replicated else 1)
        wait_until(lambda: self.is_in_sync(name), f"the replicas of {name}")
        if isinstance(self.system, Kafka):
            # Kafka publishes a topic before its brokers have created the logs.
            wait_until(lambda: self.stored_replicas(name) == replicas, f"the logs of {name}")

    def delete_topic(self, name: str) -> None:
        """Returns once the files are gone, so that their removal does not disturb the next measurement."""
        self.admin.delete_topics([name], operation_timeout=ADMIN_TIMEOUT, request_timeout=ADMIN_TIMEOUT)[name].result()
        wait_until(lambda: self.stored_replicas(name) == 0, f"the deletion of {name}")

    def is_in_sync(self, topic: str) -> bool:
        self.check_alive()
        # Asking for the topic by name could create it automatically.
        metadata = self.admin.list_topics(timeout=ADMIN_TIMEOUT).topics.get(topic)
        partitions = list(metadata.partitions.values()) if metadata else []
        return bool(partitions) and all(each.leader > 0 and len(each.isrs) == len(each.replicas) for each in partitions)

    def stored_replicas(self, topic: str) -> int:
        self.check_alive()
        pattern = self.system.partition_glob(topic)
        return sum(len(glob.glob(pattern, root_dir=self.directory / str(node))) for node in self.nodes)


@contextlib.contextmanager
def running_cluster(
    system: System, directory: Path, port: int, cgroups: Sequence[IoCgroup], nodes: Sequence[int] = NODES
) -> Iterator[Cluster]:
    check_ports(port)
    processes = nodes[:1] if isinstance(system, StandIn) else nodes
    with contextlib.ExitStack() as cleanup:
        directory.mkdir()
        cleanup.callback(shutil.rmtree, directory)
        with ThreadPoolExecutor() as pool:
            commands = list(pool.map(lambda node: system.prepare(node, directory / str(node), port, nodes), processes))
        brokers = [
            cleanup.enter_context(child(command, directory / f"{node}.log"))
            for node, command in zip(processes, commands, strict=True)
        ]
        for cgroup, broker in zip(cgroups, brokers, strict=False):
            cgroup.add(broker.pid)
        cluster = Cluster(system, directory, port, brokers, nodes)
        wait_until(cluster.is_ready, "the brokers to start")
        yield cluster
