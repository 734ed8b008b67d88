"""Three Kafka brokers that require SASL over TLS, and three secured Tidemark nodes, on loopback."""

import contextlib
import json
import subprocess
from pathlib import Path
from typing import Any

from processes import HOST, PATIENCE_S, await_output, await_port, environment, reserve_port, running

NODES = (1, 2, 3)
KAFKA_ID = "dGlkZW1hcmstanVkZ2UtMQ"
PASSWORDS = {"mirror": "mirror-s3cret-7f1", "shop": "shop-s3cret-9c4", "guest": "guest-s3cret-2b8"}
JAVA = ["java", "-Xmx384m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn"]
SCRAM_MODULE = "org.apache.kafka.common.security.scram.ScramLoginModule required"

Settings = dict[str, Any]


def properties(settings: Settings) -> str:
    return "".join(f"{name}={value}\n" for name, value in settings.items())


class Kafka:
    """Node 1 is the only controller. The listener between the brokers needs no login, and allows everything."""

    def __init__(self, directory: Path, jars: str, stack: contextlib.ExitStack) -> None:
        self.directory, self.java, self.stack = directory, [*JAVA, "-cp", jars], stack
        self.ports = {node: (reserve_port(), reserve_port()) for node in NODES}
        self.control = reserve_port()
        self.processes: dict[int, subprocess.Popen[bytes]] = {}
        self.brokers = [f"{HOST}:{secured}" for secured, _ in self.ports.values()]
        self.administrator = {"bootstrap.servers": f"{HOST}:{self.ports[1][1]}", "log_level": 2}
        self.ca = directory / "kafka-ca.pem"
        self.make_certificate()
        users = [f"--add-scram=SCRAM-SHA-512=[name={user},password={password}]" for user, password in PASSWORDS.items()]
        for node in NODES:
            self.file(node).write_text(properties(self.settings(node)))
            tool = ["kafka.tools.StorageTool", "format", "--cluster-id", KAFKA_ID, "--config", str(self.file(node)), *users]
            subprocess.run([*self.java, *tool], check=True, stdout=subprocess.DEVNULL)
        self.start(*NODES)

    def make_certificate(self) -> None:
        key = self.directory / "kafka-key.pem"
        extensions = ["-addext", f"subjectAltName=IP:{HOST}", "-addext", "basicConstraints=critical,CA:FALSE"]
        command = ["openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-days", "2", "-subj", "/CN=kafka", *extensions]
        subprocess.run([*command, "-keyout", str(key), "-out", str(self.ca)], check=True, capture_output=True)
        key.write_text(key.read_text() + self.ca.read_text())

    def file(self, node: int) -> Path:
        return self.directory / f"kafka-{node}.properties"

    def settings(self, node: int) -> Settings:
        listeners = f"CLIENT://{HOST}:{self.ports[node][0]},BROKER://{HOST}:{self.ports[node][1]}"
        return {
            "process.roles": "broker,controller" if node == 1 else "broker",
            "node.id": node,
            "controller.quorum.voters": f"1@{HOST}:{self.control}",
            "controller.listener.names": "CONTROLLER",
            "inter.broker.listener.name": "BROKER",
            "listeners": listeners + (f",CONTROLLER://{HOST}:{self.control}" if node == 1 else ""),
            "advertised.listeners": listeners,
            "listener.security.protocol.map": "CLIENT:SASL_SSL,BROKER:PLAINTEXT,CONTROLLER:PLAINTEXT",
            "sasl.enabled.mechanisms": "SCRAM-SHA-512",
            "listener.name.client.scram-sha-512.sasl.jaas.config": f"{SCRAM_MODULE};",
            "ssl.keystore.type": "PEM",
            "ssl.keystore.location": self.directory / "kafka-key.pem",
            "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
            "super.users": "User:ANONYMOUS",
            "log.dirs": self.directory / f"kafka-{node}",
            "default.replication.factor": 3,
            "min.insync.replicas": 2,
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

    def java_settings(self, user: str) -> Path:
        path = self.directory / f"kafka-{user}.properties"
        jaas = f'{SCRAM_MODULE} username="{user}" password="{PASSWORDS[user]}";'
        login = {"security.protocol": "SASL_SSL", "sasl.mechanism": "SCRAM-SHA-512", "sasl.jaas.config": jaas}
        tls = {"ssl.truststore.type": "PEM", "ssl.truststore.location": self.ca}
        path.write_text(properties({"bootstrap.servers": ",".join(self.brokers), **tls, **login}))
        return path


class Tidemark:
    def __init__(self, directory: Path, programs: Path, stack: contextlib.ExitStack, flags: Settings | None = None) -> None:
        self.directory, self.programs, self.stack, self.flags = directory, programs, stack, flags or {}
        self.ports = {node: (reserve_port(), reserve_port()) for node in NODES}
        self.processes: dict[int, subprocess.Popen[bytes]] = {}
        self.sources, self.security = directory / "sources", directory / "secure"
        self.variables: dict[str, str] = {}
        # Everything that commands have printed.
        self.printed = ""
        self.sources.mkdir()
        self.cli("cluster", "secure", str(self.security))
        brokers = ",".join(f"{HOST}:{port}" for port, _ in self.ports.values())
        self.variables = {"TIDEMARK_BROKERS": brokers, "TIDEMARK_SECURITY_DIR": str(self.security)}
        self.start(*NODES)

    def log(self, node: int) -> Path:
        return self.directory / f"tidemark-{node}.log"

    def start(self, *nodes: int) -> None:
        counts = {}
        for node in nodes:
            flags = {"data-dir": self.directory / f"tidemark-{node}", "node-id": node, "log-level": "debug"}
            flags |= {"listen": f"{HOST}:{self.ports[node][0]}", "http-listen": f"{HOST}:{self.ports[node][1]}"}
            flags |= {"controllers": ",".join(f"{other}@{HOST}:{ports[0]}" for other, ports in self.ports.items())}
            flags |= {"security-dir": self.security, "sources-dir": self.sources, **self.flags}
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

    def add_source(self, name: str, kafka: Kafka, user: str, password: str) -> None:
        settings = {"bootstrap": kafka.brokers, "ca": str(kafka.ca)}
        settings |= {"sasl_mechanism": "SCRAM-SHA-512", "user": user, "password": password}
        path = self.sources / f"{name}.toml"
        path.touch(mode=0o600)
        path.write_text("".join(f"{key} = {json.dumps(value)}\n" for key, value in settings.items()))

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
