"""Kafka brokers that require a login, and clusters of three Tidemark nodes, on loopback."""

import contextlib
import json
import re
import subprocess
from pathlib import Path
from typing import Any

from confluent_kafka.admin import (
    AclBinding,
    AclOperation,
    AclPermissionType,
    AdminClient,
    NewTopic,
    ResourcePatternType,
    ResourceType,
)
from processes import HOST, PATIENCE_S, await_output, await_port, environment, reserve_port, running, wait_until

NODES = (1, 2, 3)
KAFKA_ID = "dGlkZW1hcmstanVkZ2UtMQ"
PASSWORDS = {"mirror": "mirror-s3cret-7f1", "shop": "shop-s3cret-9c4", "guest": "guest-s3cret-2b8"}
JAVA = ["java", "-Xmx384m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn"]
SCRAM_MODULE = "org.apache.kafka.common.security.scram.ScramLoginModule required"
# What the page asks for the mirror's user, and what the applications need.
ACLS = [
    ("mirror", ResourceType.TOPIC, "*", [AclOperation.READ, AclOperation.DESCRIBE_CONFIGS]),
    ("mirror", ResourceType.GROUP, "*", [AclOperation.DESCRIBE]),
    ("mirror", ResourceType.BROKER, "kafka-cluster", [AclOperation.DESCRIBE, AclOperation.DESCRIBE_CONFIGS]),
    ("shop", ResourceType.TOPIC, "*", [AclOperation.ALL]),
    ("shop", ResourceType.GROUP, "*", [AclOperation.READ]),
    ("shop", ResourceType.TRANSACTIONAL_ID, "*", [AclOperation.WRITE]),
    ("guest", ResourceType.TOPIC, "orders", [AclOperation.DESCRIBE_CONFIGS, AclOperation.DESCRIBE]),
]

Settings = dict[str, Any]


def properties(settings: Settings) -> str:
    return "".join(f"{name}={value}\n" for name, value in settings.items())


def read_properties(path: Path) -> Settings:
    """Values keep their escapes."""
    lines = re.sub(r"\\\n\s*", "", path.read_text()).splitlines()
    return dict(line.split("=", 1) for line in lines if "=" in line and not line.startswith("#"))


def await_in_sync(settings: Settings) -> None:
    def is_in_sync() -> bool:
        admin = AdminClient(settings)
        topics = admin.list_topics(timeout=PATIENCE_S).topics.values()
        # A topic that the broker cannot describe yet is listed without partitions.
        is_described = bool(topics) and all(topic.partitions for topic in topics)
        return is_described and all(len(it.isrs) == len(it.replicas) for topic in topics for it in topic.partitions.values())

    wait_until("all replicas", is_in_sync)


class Kafka:
    """Kafka with KRaft, whose clients log in with SCRAM over TLS.

    Node 1 is the only controller. The listener between the brokers needs no login, and allows everything.
    """

    protocol = "SASL_SSL"

    def __init__(self, directory: Path, jars: str, stack: contextlib.ExitStack, nodes: tuple[int, ...] = NODES) -> None:
        self.directory, self.java, self.stack, self.nodes = directory, [*JAVA, "-cp", jars], stack, nodes
        self.ports = {node: (reserve_port(), reserve_port()) for node in nodes}
        self.control = reserve_port()
        self.processes: dict[int, subprocess.Popen[bytes]] = {}
        self.brokers = [f"{HOST}:{secured}" for secured, _ in self.ports.values()]
        self.administrator = {"bootstrap.servers": f"{HOST}:{self.ports[1][1]}", "log_level": 2}
        self.ca = directory / "kafka-ca.pem"
        security = self.secure()
        for node in nodes:
            self.file(node).write_text(properties({**self.settings(node), **self.quorum(node), **security}))
        self.prepare()
        self.start(*nodes)
        self.admin = AdminClient(self.administrator)
        wait_until("all brokers", lambda: len(self.admin.list_topics(timeout=PATIENCE_S).brokers) == len(nodes))
        allow, literal = AclPermissionType.ALLOW, ResourcePatternType.LITERAL
        acls = [AclBinding(kind, name, literal, f"User:{user}", "*", it, allow) for user, kind, name, all in ACLS for it in all]
        for future in self.admin.create_acls(acls).values():
            future.result()

    def prepare(self) -> None:
        users = [f"--add-scram=SCRAM-SHA-512=[name={user},password={password}]" for user, password in PASSWORDS.items()]
        for node in self.nodes:
            tool = ["kafka.tools.StorageTool", "format", "--cluster-id", KAFKA_ID, "--config", str(self.file(node)), *users]
            subprocess.run([*self.java, *tool], check=True, stdout=subprocess.DEVNULL)

    def secure(self) -> Settings:
        """Creates what the listener for clients needs, and returns its settings."""
        self.make_certificate()
        return {
            "sasl.enabled.mechanisms": "SCRAM-SHA-512",
            "listener.name.client.scram-sha-512.sasl.jaas.config": f"{SCRAM_MODULE};",
            "ssl.keystore.type": "PEM",
            "ssl.keystore.location": self.directory / "kafka-key.pem",
        }

    def make_certificate(self) -> None:
        key = self.directory / "kafka-key.pem"
        extensions = ["-addext", f"subjectAltName=IP:{HOST}", "-addext", "basicConstraints=critical,CA:FALSE"]
        command = ["openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-days", "2", "-subj", "/CN=kafka", *extensions]
        subprocess.run([*command, "-keyout", str(key), "-out", str(self.ca)], check=True, capture_output=True)
        key.write_text(key.read_text() + self.ca.read_text())

    def file(self, node: int) -> Path:
        return self.directory / f"kafka-{node}.properties"

    def listeners(self, node: int) -> str:
        return f"CLIENT://{HOST}:{self.ports[node][0]},BROKER://{HOST}:{self.ports[node][1]}"

    def quorum(self, node: int) -> Settings:
        return {
            "process.roles": "broker,controller" if node == 1 else "broker",
            "node.id": node,
            "controller.quorum.voters": f"1@{HOST}:{self.control}",
            "controller.listener.names": "CONTROLLER",
            "listeners": self.listeners(node) + (f",CONTROLLER://{HOST}:{self.control}" if node == 1 else ""),
            "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        }

    def settings(self, node: int) -> Settings:
        replicas, in_sync = len(self.nodes), min(len(self.nodes), 2)
        return {
            "inter.broker.listener.name": "BROKER",
            "advertised.listeners": self.listeners(node),
            "listener.security.protocol.map": f"CLIENT:{self.protocol},BROKER:PLAINTEXT,CONTROLLER:PLAINTEXT",
            "super.users": "User:ANONYMOUS",
            "log.dirs": self.directory / f"kafka-{node}",
            "default.replication.factor": replicas,
            "offsets.topic.replication.factor": replicas,
            "transaction.state.log.replication.factor": replicas,
            "min.insync.replicas": in_sync,
            "transaction.state.log.min.isr": in_sync,
            "offsets.topic.num.partitions": 4,
            "transaction.state.log.num.partitions": 4,
            "group.initial.rebalance.delay.ms": 0,
            "log.cleaner.backoff.ms": 500,
            "log.cleaner.dedupe.buffer.size": 8 << 20,
        }

    def start(self, *nodes: int) -> None:
        for node in nodes:
            command = [*self.java, "kafka.Kafka", str(self.file(node))]
            self.processes[node] = self.stack.enter_context(running(command, self.directory / f"kafka-{node}.log", {}))
        for node in nodes:
            await_port(self.processes[node], self.ports[node][0])

    def kill(self, node: int) -> None:
        self.processes[node].kill()
        self.processes.pop(node).wait()

    def librdkafka(self, user: str) -> Settings:
        login = {"sasl.mechanism": "SCRAM-SHA-512", "sasl.username": user, "sasl.password": PASSWORDS[user]}
        tls = {"security.protocol": "SASL_SSL", "ssl.ca.location": str(self.ca)}
        return {"bootstrap.servers": ",".join(self.brokers), "log_level": 2, **tls, **login}

    def login(self, user: str, password: str) -> Settings:
        jaas = f'{SCRAM_MODULE} username="{user}" password="{password}";'
        tls = {"ssl.truststore.type": "PEM", "ssl.truststore.location": self.ca}
        return {"sasl.mechanism": "SCRAM-SHA-512", "sasl.jaas.config": jaas, **tls}

    def java_settings(self, user: str, password: str | None = None) -> Path:
        """The user's `client.properties`."""
        path = self.directory / f"kafka-{user}.properties"
        address = {"bootstrap.servers": ",".join(self.brokers), "security.protocol": self.protocol}
        path.write_text(properties({**address, **self.login(user, password or PASSWORDS[user])}))
        return path

    def create(self, topics: dict[str, dict[str, str]], partitions: int) -> None:
        new = [NewTopic(name, partitions, config=config) for name, config in topics.items()]
        for future in self.admin.create_topics(new).values():
            future.result()


class Tidemark:
    """A flag's value may be a function of the node."""

    def __init__(
        self, directory: Path, programs: Path, stack: contextlib.ExitStack, flags: Settings | None = None, is_secured: bool = True
    ) -> None:
        self.directory, self.programs, self.stack, self.flags = directory, programs, stack, dict(flags or {})
        self.ports = {node: (reserve_port(), reserve_port()) for node in NODES}
        self.processes: dict[int, subprocess.Popen[bytes]] = {}
        self.sources, self.security = directory / "sources", directory / "secure"
        self.brokers = [f"{HOST}:{port}" for port, _ in self.ports.values()]
        self.variables = {"TIDEMARK_BROKERS": ",".join(self.brokers)}
        # Everything that commands have printed.
        self.printed = ""
        self.sources.mkdir(parents=True)
        if is_secured:
            self.cli("cluster", "secure", str(self.security))
            self.variables["TIDEMARK_SECURITY_DIR"] = self.flags["security-dir"] = str(self.security)
        self.start(*NODES)

    def log(self, node: int) -> Path:
        return self.directory / f"tidemark-{node}.log"

    def start(self, *nodes: int) -> None:
        counts = {}
        for node in nodes:
            flags = {"data-dir": self.directory / f"tidemark-{node}", "node-id": node, "log-level": "debug"}
            flags |= {"listen": f"{HOST}:{self.ports[node][0]}", "http-listen": f"{HOST}:{self.ports[node][1]}"}
            flags |= {"controllers": ",".join(f"{other}@{HOST}:{ports[0]}" for other, ports in self.ports.items())}
            flags |= {"sources-dir": self.sources}
            flags |= {name: value(node) if callable(value) else value for name, value in self.flags.items()}
            command = [str(self.programs / "tidemarkd"), *(f"--{name}={value}" for name, value in flags.items())]
            self.log(node).touch()
            counts[node] = self.log(node).read_text().count("is ready") + 1
            self.processes[node] = self.stack.enter_context(running(command, self.log(node), {}))
        for node in nodes:
            await_output(self.processes[node], self.log(node), "is ready", counts[node])

    def kill(self, node: int) -> None:
        assert self.processes[node].poll() is None, f"node {node} has ended by itself"
        self.processes[node].kill()
        self.processes.pop(node).wait()

    def add_source(self, file_name: str, text: str) -> None:
        path = self.sources / file_name
        path.touch(mode=0o600)
        path.write_text(text)

    def add_user(self, user: str, *options: str) -> None:
        """With the password that it has on Kafka."""
        self.cli("user", "create", user, "--password", "--save", user, *options, stdin=PASSWORDS[user])

    def librdkafka(self, user: str) -> Settings:
        return {**read_properties(self.directory / user / "librdkafka.conf"), "log_level": 2}

    def java_settings(self, user: str) -> Path:
        return self.directory / user / "java.properties"

    def cli(self, *arguments: str, code: int | None = 0, stdin: str = "") -> str:
        """Returns standard output, followed by standard error."""
        command, variables = [str(self.programs / "tidemark"), *arguments], environment(self.variables)
        done = subprocess.run(
            command, input=stdin, capture_output=True, text=True, env=variables, timeout=3 * PATIENCE_S, cwd=self.directory
        )
        both = done.stdout + done.stderr
        self.printed += both
        assert code in (None, done.returncode), f"tidemark {' '.join(arguments)} exited with {done.returncode}:\n{both[-3000:]}"
        return both

    def status(self, mirror: str) -> Settings:
        """Empty if it cannot be had."""
        output = self.cli("mirror", "status", mirror, "-o", "json", code=None)
        return dict(json.JSONDecoder().raw_decode(output)[0]["mirrors"][0]) if output.startswith("{") else {}
