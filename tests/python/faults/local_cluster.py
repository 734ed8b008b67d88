"""A cluster of real processes that can be stopped, frozen and killed, in namespaces of the test's own."""

import contextlib
import ctypes
import os
import signal
import subprocess
import time
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Any

from processes import HOST, PATIENCE_S, environment, running

CLONE_NEWNS = 0x20000
CLONE_NEWNET = 0x40000000
# The network namespace is private, so the ports are free. A copied data directory keeps its addresses.
PORT, HTTP_PORT = 9090, 9640


class Failure(Exception):
    """The cluster did not behave correctly, or the test could not be set up."""


def run(*command: str | Path) -> None:
    done = subprocess.run(command, capture_output=True, text=True)
    if done.returncode:
        raise Failure(f"`{' '.join(map(str, command))}` exited with {done.returncode}: {done.stderr.strip()}")


def enter_namespaces() -> None:
    """Gives this process its own mounts and loopback interface, which disappear with it. Call it before starting threads."""
    libc = ctypes.CDLL(None, use_errno=True)
    if libc.unshare(CLONE_NEWNS | CLONE_NEWNET):
        raise SystemExit(f"cannot create namespaces: {os.strerror(ctypes.get_errno())}. Run this suite as root.")
    run("mount", "--make-rprivate", "/")
    run("ip", "link", "set", "lo", "up")


class Node:
    def __init__(self, cluster: Cluster, number: int) -> None:
        self.cluster, self.number = cluster, number
        self.port = cluster.base_port + number
        self.address = f"{HOST}:{self.port}"
        # The directory that a test can mount a file system on.
        self.volume = cluster.directory / str(number)
        self.data = self.volume / "data"
        self.log = cluster.logs / f"node-{number}.log"
        self.process: subprocess.Popen[bytes] | None = None
        self.stack = contextlib.ExitStack()
        self.log_position = 0
        self.volume.mkdir(parents=True)
        self.log.touch()

    def command(self, *flags: str) -> list[str]:
        command = [str(self.cluster.programs / "tidemarkd"), f"--node-id={self.number}", f"--data-dir={self.data}"]
        command += [f"--listen={self.address}", f"--http-listen={HOST}:{HTTP_PORT + self.number}"]
        if len(self.cluster.nodes) > 1:
            command.append("--controllers=" + ",".join(f"{node.number}@{node.address}" for node in self.cluster.nodes))
        return [*command, *flags]

    def start(self, *flags: str) -> None:
        self.log_position = self.log.stat().st_size
        self.process = self.stack.enter_context(running(self.command(*flags), self.log, {}))

    def output(self) -> str:
        """What the node has printed since its last start."""
        return self.log.read_bytes()[self.log_position :].decode(errors="replace")

    def is_ready(self) -> bool:
        return "is ready" in self.output()

    def has_exited(self) -> bool:
        return self.process is not None and self.process.poll() is not None

    def check_running(self) -> None:
        if self.process and self.has_exited():
            last_lines = " ".join(self.output().splitlines()[-3:])[-400:]
            raise Failure(f"node {self.number} has exited with {self.process.returncode}: {last_lines}")

    def send(self, number: signal.Signals) -> None:
        if self.process:
            self.process.send_signal(number)

    def stop(self) -> None:
        """Shuts the node down gracefully."""
        self.send(signal.SIGTERM)
        self.await_success()

    def await_success(self) -> None:
        assert self.process, f"node {self.number} is not running"
        if self.process.wait(PATIENCE_S):
            self.check_running()
        self.kill()

    def kill(self) -> None:
        self.stack.close()
        self.process = None


def freeze(nodes: Iterable[Node]) -> None:
    """A frozen node acknowledges nothing more, and does not notice that its peers are killed."""
    for node in nodes:
        node.check_running()
        node.send(signal.SIGSTOP)


class Cluster:
    def __init__(self, programs: Path, directory: Path, logs: Path, size: int = 3, base_port: int = PORT) -> None:
        self.programs, self.directory, self.logs = programs, directory, logs
        self.base_port = base_port
        logs.mkdir(parents=True, exist_ok=True)
        self.nodes: Sequence[Node] = [Node(self, number) for number in range(1, size + 1)]
        self.brokers = ",".join(node.address for node in self.nodes)
        # The settings of librdkafka clients. Version 2.16 can hang when it bootstraps again.
        self.client: dict[str, Any] = {
            "bootstrap.servers": self.brokers,
            "metadata.recovery.strategy": "none",
            "reconnect.backoff.max.ms": 300,
            "retry.backoff.max.ms": 300,
            "log_level": 0,
            "error_cb": lambda _: None,
        }

    def __enter__(self) -> Cluster:
        return self

    def __exit__(self, *_: object) -> None:
        for node in self.nodes:
            node.kill()

    def cli(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        command = [str(self.programs / "tidemark"), "-b", self.brokers, *arguments]
        return subprocess.run(command, input="", capture_output=True, text=True, env=environment({}), timeout=PATIENCE_S)

    def check_running(self) -> None:
        for node in self.nodes:
            node.check_running()

    def await_health(self, *flags: str, seconds: float = PATIENCE_S) -> None:
        deadline = time.monotonic() + seconds
        while True:
            done = self.cli("cluster", "health", "--wait=2s", "--timeout=3s", *flags)
            self.check_running()
            if done.returncode == 0:
                return
            if time.monotonic() > deadline:
                raise Failure(f"the cluster is not healthy: {' '.join((done.stdout + done.stderr).split())[:400]}")
