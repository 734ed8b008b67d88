"""Tidemark nodes on loopback, and HTTP requests to them."""

import base64
import contextlib
import http.client
import json
import re
import ssl
import subprocess
import traceback
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from processes import HOST, PATIENCE_S, await_output, environment, reserve_port, running, wait_until

PASSWORD = "a-password-of-the-tests"


@dataclass
class Site:
    """What one scenario works with."""

    programs: Path
    directory: Path
    # The class path of Confluent's Java client.
    jars: str
    # How many schemas the slow scenarios generate.
    seeds: int = 0
    # The programs of the previous release.
    previous: Path | None = None

    @contextlib.contextmanager
    def nodes(self, name: str, count: int = 1, is_secured: bool = False, **flags: str) -> Iterator[Nodes]:
        with contextlib.ExitStack() as stack:
            nodes = Nodes(self, name, count, is_secured, flags, stack)
            nodes.start(*nodes.ports)
            yield nodes


@dataclass
class Reply:
    status: int
    headers: http.client.HTTPMessage
    body: bytes

    def json(self, status: int = 200) -> Any:
        assert self.status == status, f"status {self.status} instead of {status}: {self.body[:1000]!r}"
        return json.loads(self.body)


def basic(user: str) -> str:
    return "Basic " + base64.b64encode(f"{user}:{PASSWORD}".encode()).decode()


class Nodes:
    def __init__(
        self, site: Site, name: str, count: int, is_secured: bool, flags: Mapping[str, str], stack: contextlib.ExitStack
    ) -> None:
        self.site, self.name, self.flags, self.stack, self.is_secured = site, name, flags, stack, is_secured
        self.ports = {node: reserve_port() for node in range(1, count + 1)}
        self.processes: dict[int, subprocess.Popen[bytes]] = {}
        self.brokers = ",".join(self.address(node) for node in self.ports)
        self.security = site.directory / f"{name}-secure"
        self.ca = site.directory / f"{name}-ca.pem"
        self.variables: dict[str, str] = {}
        # The loopback address that HTTP requests come from, if not the default one.
        self.source = ""
        if is_secured:
            self.cli("cluster", "secure", str(self.security))
            certificate = re.search("(?s)-----BEGIN CERT.*?END CERTIFICATE-----\n", (self.security / "cluster.pem").read_text())
            assert certificate
            self.ca.write_text(certificate[0])
            self.variables["TIDEMARK_SECURITY_DIR"] = str(self.security)
        self.variables["TIDEMARK_BROKERS"] = self.brokers

    def address(self, node: int = 1) -> str:
        return f"{HOST}:{self.ports[node]}"

    def url(self, node: int = 1) -> str:
        return f"{'https' if self.is_secured else 'http'}://{self.address(node)}"

    def start(self, *nodes: int, until: str = "is ready") -> None:
        """Returns when each node has printed `until`."""
        logs, counts = {node: self.site.directory / f"{self.name}-{node}.log" for node in nodes}, {}
        for node, log in logs.items():
            flags = {"data_dir": log.with_suffix(""), "node_id": node, "listen": self.address(node)}
            flags |= {"http_listen": f"{HOST}:0", **self.flags}
            if len(self.ports) > 1:
                flags["controllers"] = ",".join(f"{other}@{self.address(other)}" for other in self.ports)
            if self.is_secured:
                flags["security_dir"] = self.security
            command = [self.site.programs / "tidemarkd", *(f"--{it.replace('_', '-')}={value}" for it, value in flags.items())]
            log.touch()
            counts[node] = log.read_text().count(until) + 1
            self.processes[node] = self.stack.enter_context(running([str(it) for it in command], log, {}))
        for node, log in logs.items():
            await_output(self.processes[node], log, until, counts[node])

    def kill(self, *nodes: int) -> None:
        for node in nodes:
            assert self.processes[node].poll() is None, f"node {node} has ended by itself"
            self.processes[node].kill()
            self.processes.pop(node).wait()

    def run(self, *arguments: str, stdin: bytes = b"", **variables: str) -> subprocess.CompletedProcess[bytes]:
        command, env = [str(self.site.programs / "tidemark"), *arguments], environment(self.variables | variables)
        return subprocess.run(command, input=stdin, capture_output=True, env=env, timeout=PATIENCE_S, cwd=self.site.directory)

    def cli(self, *arguments: str, stdin: str = "", fails: bool = False, **variables: str) -> str:
        """Returns standard output, or both streams of a command that must fail."""
        done = self.run(*arguments, stdin=stdin.encode(), **variables)
        both = (done.stdout + done.stderr).decode(errors="replace")
        assert bool(done.returncode) == fails, f"tidemark {' '.join(arguments)} exited with {done.returncode}:\n{both[-3000:]}"
        return both if fails else done.stdout.decode()

    def create_topic(self, name: str, *settings: str, partitions: int = 1) -> None:
        shape = ["--partitions", str(partitions), "--replication-factor", str(len(self.ports))]
        self.cli("topic", "create", name, *shape, *(f"--set={setting}" for setting in settings))

    def create_user(self, name: str, *rights: str) -> None:
        """Its client settings go into a directory of its name."""
        self.cli("user", "create", name, "--password", "--save", name, *rights, stdin=PASSWORD)
        for node in self.processes:
            wait_until(f"node {node} to know {name}", lambda at=node: self.http("GET", "/", node=at, user=name).status == 200)  # type: ignore[misc]

    def librdkafka(self, user: str) -> dict[str, Any]:
        login = {"sasl.mechanism": "SCRAM-SHA-512", "sasl.username": user, "sasl.password": PASSWORD}
        tls = {"security.protocol": "SASL_SSL", "ssl.ca.location": str(self.ca), **login} if self.is_secured else {}
        return {"bootstrap.servers": self.brokers, "log_level": 2, **tls}

    def leader(self, topic: str) -> int:
        """Of partition 0, once all replicas are in sync."""

        def settled() -> int | None:
            first = json.loads(self.cli("topic", "describe", topic, "-o", "json"))["topics"][0]["partitions"][0]
            return first["leader"] if len(first["isr"]) == len(self.ports) else None

        return wait_until(f"the replicas of {topic}", settled)

    def connect(self, node: int = 1) -> http.client.HTTPConnection:
        source = (self.source, 0) if self.source else None
        if not self.is_secured:
            return http.client.HTTPConnection(HOST, self.ports[node], PATIENCE_S, source)
        context = ssl.create_default_context(cafile=self.ca)
        return http.client.HTTPSConnection(HOST, self.ports[node], timeout=PATIENCE_S, source_address=source, context=context)

    @contextlib.contextmanager
    def open(
        self, method: str, path: str, body: Any = None, node: int = 1, user: str = "", **headers: str
    ) -> Iterator[http.client.HTTPResponse]:
        """A body that is not bytes is sent as JSON. Underscores in header names stand for hyphens."""
        named = {name.replace("_", "-"): value for name, value in headers.items()}
        named |= {"Authorization": basic(user)} if user else {}
        with contextlib.closing(self.connect(node)) as connection:
            # A refusal can come before the whole body is sent.
            with contextlib.suppress(BrokenPipeError):
                connection.request(method, path, body if body is None or isinstance(body, bytes) else json.dumps(body), named)
            yield connection.getresponse()

    def http(self, method: str, path: str, body: Any = None, node: int = 1, user: str = "", **headers: str) -> Reply:
        with self.open(method, path, body, node, user, **headers) as response:
            return Reply(response.status, response.headers, response.read())

    def memory_mib(self, field: str, node: int = 1) -> float:
        """A field of `/proc/PID/status`."""
        lines = Path(f"/proc/{self.processes[node].pid}/status").read_text().splitlines()
        return next(int(line.split()[1]) for line in lines if line.startswith(field)) / 1024


def check_all(nodes: Nodes, *checks: Callable[[Nodes], None]) -> None:
    """Runs independent checks on the same nodes, and names all that fail."""
    failed = []
    for check in checks:
        try:
            check(nodes)
        except Exception:
            traceback.print_exc()
            failed.append(check.__name__)
    assert not failed, failed


def events(response: http.client.HTTPResponse) -> Iterator[dict[str, str]]:
    """The fields of each complete server-sent event that has data."""
    assert response.status == 200, response.read()
    fields: dict[str, str] = {}
    for line in response:
        if line != b"\n":
            name, _, value = line.decode().rstrip("\n").partition(": ")
            fields[name] = value
            continue
        if "data" in fields:
            yield fields
        fields = {}
