"""`start()`, and the cluster that it returns."""

from __future__ import annotations

import os
import shlex
import subprocess
import sys
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, fields
from typing import Any

from ._error import TidemarkError
from ._programs import find_program
from ._supervisor import Supervisor

# The system calls that wait take milliseconds as a 32-bit number.
TIMEOUT_MAX_S = 2_000_000


def start(
    nodes: int = 1,
    *,
    secure: bool = False,
    settings: Mapping[str, str | int | bool | os.PathLike[str]] | None = None,
    kafka_settings: Mapping[str, str | float | bool] | None = None,
    ports: Sequence[int] | None = None,
    timeout: float | None = 60,
) -> Cluster:
    """Starts a cluster on free loopback ports, and returns when it is ready.

    Args:
        nodes: The number of nodes, from 1 to 9.
        secure: Whether to require TLS, authentication and ACLs.
        settings: Broker settings, such as `{"default_partitions": 3}`.
        kafka_settings: Broker settings by Kafka's names, such as `{"num.partitions": 3}`. See `Cluster.ignored_settings`.
        ports: A fixed client port for each node, or 0 for any free one.
        timeout: The seconds to wait for the start, and for each later method call. None means no limit.
    """
    timeout = TIMEOUT_MAX_S if timeout is None else min(timeout, TIMEOUT_MAX_S)
    broker, cli = find_program("tidemarkd"), find_program("tidemark")
    command = [broker, "--dev", f"--nodes={nodes}"]
    if secure:
        command.append("--secure")
    for name, value in (settings or {}).items():
        command.append(f"--{name.replace('_', '-')}={_text_of(value)}")
    command += [f"--kafka-setting={name}={_text_of(value)}" for name, value in (kafka_settings or {}).items()]
    if ports:
        command.append(f"--ports={','.join(map(str, ports))}")
    return Cluster(Supervisor(command, timeout), cli, timeout)


@dataclass(frozen=True)
class Node:
    """A node, as it was after the latest command."""

    id: int
    address: str
    """`HOST:PORT` for Kafka clients."""
    url: str
    """The schema registry and the HTTP API."""
    console_url: str
    """The web console, metrics and health checks."""
    pid: int
    running: bool
    """Whether the process exists, as it does while it is paused."""
    paused: bool = False


class Cluster:
    """A running cluster. It stops at the end of a `with` block, on `stop()`, or when this process ends."""

    def __init__(self, supervisor: Supervisor, cli: str, timeout: float) -> None:
        self._supervisor, self._cli, self._timeout = supervisor, cli, timeout

    def __repr__(self) -> str:
        return f"<tidemark.Cluster {self.bootstrap_servers}>"

    def __enter__(self) -> Cluster:
        return self

    def __exit__(self, exception_type: type[BaseException] | None, *_: object) -> None:
        if exception_type:
            sys.stderr.write(self.logs)
        self.stop()

    @property
    def bootstrap_servers(self) -> str:
        """The addresses of all nodes, separated by commas."""
        return str(self._supervisor.state["bootstrap_servers"])

    @property
    def schema_registry_url(self) -> str:
        """The URL of the first node that is neither killed nor paused. Read it again after a fault."""
        return str(self._supervisor.state["schema_registry_url"])

    @property
    def ca_file(self) -> str | None:
        """The CA certificate that clients of a secure cluster must trust."""
        return self._supervisor.state.get("ca_file")

    @property
    def security_dir(self) -> str | None:
        """The value of TIDEMARK_SECURITY_DIR that makes `tidemark` the administrator of a secure cluster."""
        return self._supervisor.state.get("security_dir")

    @property
    def data_dir(self) -> str:
        """The temporary directory with the data of all nodes."""
        return str(self._supervisor.state["data_dir"])

    @property
    def nodes(self) -> list[Node]:
        """All nodes, including killed ones."""
        return _nodes_of(self._supervisor.state)

    @property
    def ignored_settings(self) -> dict[str, str]:
        """Those of `kafka_settings` that do not have their effect, with the reasons."""
        return {setting["name"]: setting["reason"] for setting in self._supervisor.state.get("ignored_settings", [])}

    @property
    def logs(self) -> str:
        """What the nodes have logged so far. It remains available after `stop()`."""
        return self._supervisor.logs()

    def kill_leader(self, topic: str | None = None, partition: int = 0) -> Node:
        """Sends SIGKILL to the leader of a partition, or without a topic to the node that leads the most partitions."""
        if topic is None:
            return self._request("kill-leader")
        return self._request("kill-leader", topic, partition)

    def kill(self, node: Node | int) -> Node:
        """Sends SIGKILL to a node."""
        return self._request("kill", node)

    def restart(self, node: Node | int) -> Node:
        """Starts a killed node with its port and data. Waits until it is ready and, if all nodes run, in every ISR."""
        return self._request("start", node)

    def pause_leader(self, topic: str | None = None, partition: int = 0) -> Node:
        """Pauses the leader of a partition, or without a topic the node that leads the most partitions."""
        if topic is None:
            return self._request("pause-leader")
        return self._request("pause-leader", topic, partition)

    def pause(self, node: Node | int) -> Node:
        """Sends SIGSTOP to a node. Like a hung host, it keeps its connections open and never responds."""
        return self._request("pause", node)

    def resume(self, node: Node | int) -> Node:
        """Lets a paused node continue, and waits as `restart()` does."""
        return self._request("resume", node)

    def cli(self, *arguments: str | int | os.PathLike[str], input: str | bytes = "") -> str:
        """Runs `tidemark` as this cluster's administrator, and returns its output: `cli("topic", "create", "orders")`."""
        self._supervisor.check_not_stopped()
        if any(isinstance(argument, (list, tuple)) for argument in arguments):
            raise TidemarkError('pass each argument by itself: cli("topic", "list")')
        words = [str(argument) for argument in arguments]
        data = input.encode() if isinstance(input, str) else input
        shown = shlex.join(["tidemark", *words])
        # The developer's own variables may name another cluster or user.
        environment = {name: value for name, value in os.environ.items() if not name.startswith("TIDEMARK_")}
        environment["TIDEMARK_BROKERS"] = self.bootstrap_servers
        environment["TIDEMARK_PROFILE"] = "none"
        if self.security_dir:
            environment["TIDEMARK_SECURITY_DIR"] = self.security_dir
        try:
            result = subprocess.run([self._cli, *words], input=data, capture_output=True, env=environment, timeout=self._timeout)
        except subprocess.TimeoutExpired:
            raise TidemarkError(f"`{shown}` took more than {self._timeout:g} s; pass a larger `timeout` to wait longer") from None
        output, errors = result.stdout.decode(errors="replace"), result.stderr.decode(errors="replace")
        if result.returncode != 0:
            raise TidemarkError(f"`{shown}` exited with code {result.returncode}\n{errors}{output}".rstrip())
        return output

    def stop(self) -> None:
        """Kills the nodes and deletes their data. A second call does nothing."""
        self._supervisor.stop()

    def _request(self, *arguments: str | int | Node) -> Node:
        words = [str(argument.id if isinstance(argument, Node) else argument) for argument in arguments]
        for word in words:
            if word.split() != [word]:
                raise TidemarkError(f"{word!r} is not a topic name or a number")
        response = self._supervisor.request(" ".join(words))
        return next(node for node in _nodes_of(response) if node.id == response["node"])


def _text_of(value: object) -> str:
    return str(value).lower() if isinstance(value, bool) else str(value)


def _nodes_of(state: Mapping[str, Any]) -> list[Node]:
    # TIDEMARK_BINARIES may name an older or a newer release, with other fields.
    names = {field.name for field in fields(Node)}
    return [Node(**{name: value for name, value in node.items() if name in names}) for node in state["nodes"]]
