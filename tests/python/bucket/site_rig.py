"""Clusters that share one bucket, and a search for credentials in all that they write and print."""

import contextlib
import json
import subprocess
import urllib.request
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from doubles import Proxy
from processes import HOST, PATIENCE_S, await_output, environment, reserve_port, running
from stores import Store, Variables

# The smallest segments that fit the batches of a producer on its default settings.
TIERED = ("remote.storage.enable=true", "local.retention.ms=1000", "segment.bytes=1048576")


@dataclass
class Site:
    """What one scenario works with."""

    programs: Path
    directory: Path
    store: Store
    proxy: Proxy
    # The variables that lead to the store through the proxy, without credentials.
    endpoint: Variables
    url: str
    # A command that starts a Java scenario, without the name of one.
    java: Sequence[str]
    secrets: list[bytes]
    printed: list[bytes] = field(default_factory=list)

    def run(self, program: str, *arguments: str, code: int | None = 0, variables: Variables | None = None) -> str:
        """Returns standard output if the program must succeed, and otherwise both streams."""
        variables = self.endpoint | (variables or self.store.credentials)
        command = [str(self.programs / program), *arguments]
        done = subprocess.run(
            command, input=b"", capture_output=True, env=environment(variables), timeout=PATIENCE_S, cwd=self.directory
        )
        self.printed += [done.stdout, done.stderr]
        both = (done.stdout + done.stderr).decode(errors="replace")
        assert code in (None, done.returncode), f"{program} {' '.join(arguments)} exited with {done.returncode}:\n{both[-3000:]}"
        return done.stdout.decode() if code == 0 else both

    @contextlib.contextmanager
    def cluster(self, name: str, nodes: int = 1, lag: str = "1s", is_secured: bool = False, **flags: str) -> Iterator[Cluster]:
        with contextlib.ExitStack() as stack:
            cluster = Cluster(self, name, nodes, lag, is_secured, stack)
            cluster.flags = {name.replace("_", "-"): value for name, value in flags.items()}
            cluster.start(*cluster.ports)
            yield cluster

    def check_secrecy(self) -> None:
        logs = [log.read_bytes() for log in self.directory.glob("*.log")]
        for place, texts in [("the bucket", self.proxy.written), ("a log", logs), ("output or metrics", self.printed)]:
            assert any(texts), f"nothing of {place} was seen"
            for secret in self.secrets:
                leak = next((text for text in texts if secret in text), None)
                assert leak is None, f"{secret!r} is in {place}: {leak[max(leak.find(secret) - 300, 0) :][:600]!r}"


class Cluster:
    def __init__(self, site: Site, name: str, nodes: int, lag: str, is_secured: bool, stack: contextlib.ExitStack) -> None:
        self.site, self.name, self.lag, self.stack = site, name, lag, stack
        self.ports = {node: (reserve_port(), reserve_port()) for node in range(1, nodes + 1)}
        self.flags: dict[str, str] = {}
        self.processes: dict[int, subprocess.Popen[bytes]] = {}
        self.brokers = ",".join(f"{HOST}:{port}" for port, _ in self.ports.values())
        # The settings of librdkafka clients.
        self.client: dict[str, Any] = {"bootstrap.servers": self.brokers}
        self.security_dir = site.directory / f"{name}-secure" if is_secured else None
        if self.security_dir:
            site.run("tidemark", "cluster", "secure", str(self.security_dir))

    def start(self, *nodes: int, url: str | None = None, credentials: Variables | None = None) -> None:
        """Waits until the nodes are ready."""
        site, counts = self.site, {}
        for node in nodes:
            port, http_port = self.ports[node]
            flags = {"data-dir": self.data_dir(node), "listen": f"{HOST}:{port}", "http-listen": f"{HOST}:{http_port}"}
            flags |= {"node-id": node, "bucket-url": url or site.url, "bucket-lag": self.lag, "retention-interval": "1s"}
            flags |= {"log-level": "debug", **self.flags}
            if len(self.ports) > 1:
                flags["controllers"] = ",".join(f"{other}@{HOST}:{ports[0]}" for other, ports in self.ports.items())
            if self.security_dir:
                flags |= {"security-dir": self.security_dir, "anonymous-local-metrics": "true"}
            command = [str(site.programs / "tidemarkd"), *(f"--{name}={value}" for name, value in flags.items())]
            self.log(node).touch()
            counts[node] = self.log(node).read_text().count("is ready") + 1
            variables = site.endpoint | (credentials or site.store.credentials)
            self.processes[node] = self.stack.enter_context(running(command, self.log(node), variables))
        for node in nodes:
            await_output(self.processes[node], self.log(node), "is ready", counts[node])

    def kill(self, *nodes: int) -> None:
        for node in nodes:
            assert self.processes[node].poll() is None, f"node {node} has ended by itself"
            self.processes[node].kill()
        for node in nodes:
            self.processes.pop(node).wait()

    def data_dir(self, node: int) -> Path:
        return self.site.directory / f"{self.name}-{node}"

    def log(self, node: int) -> Path:
        return self.site.directory / f"{self.name}-{node}.log"

    def cli(self, *arguments: str, code: int | None = 0) -> str:
        variables = self.site.store.credentials | {"TIDEMARK_BROKERS": self.brokers}
        if self.security_dir:
            variables["TIDEMARK_SECURITY_DIR"] = str(self.security_dir)
        # The default of ten seconds is too short for a busy machine.
        patience = ["--timeout", "2m"] if code == 0 and "--timeout" not in arguments else []
        return self.site.run("tidemark", *patience, *arguments, code=code, variables=variables)

    def create_topic(self, name: str, *settings: str, partitions: int = 1) -> None:
        shape = ["--partitions", str(partitions), "--replication-factor", str(len(self.ports))]
        self.cli("topic", "create", name, *shape, *(f"--set={setting}" for setting in settings))

    def status(self) -> dict[str, Any]:
        """Empty if it cannot be had."""
        output = self.cli("bucket", "status", "-o", "json", code=None)
        return dict(json.JSONDecoder().raw_decode(output)[0]) if output.startswith("{") else {}

    def sync(self) -> None:
        self.cli("bucket", "status", "--sync", "--timeout", "60s")

    def restore(self, *options: str) -> str:
        return self.cli("cluster", "restore", "--yes", "--timeout", "60s", *options)

    def metric(self, series: str) -> float:
        """The sum over the running nodes, and over the series that begin like this."""
        opener, total = urllib.request.build_opener(urllib.request.ProxyHandler({})), 0.0
        for node in self.processes:
            with opener.open(f"http://{HOST}:{self.ports[node][1]}/metrics", timeout=PATIENCE_S) as response:
                text: bytes = response.read()
            self.site.printed.append(text)
            total += sum(float(line.split()[-1]) for line in text.decode().splitlines() if line.startswith(series))
        return total
