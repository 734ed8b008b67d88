"""Kafka requests that librdkafka cannot send: those for the default broker resource, and unusual ones."""

import io
import socket
import struct
from typing import Any

from nodes import Nodes
from processes import HOST, PATIENCE_S

BROKER = 4
SET, DELETE, APPEND = 0, 1, 2


def string(text: str | None) -> bytes:
    return b"\xff\xff" if text is None else struct.pack(">h", len(text.encode())) + text.encode()


def compact(text: str | None) -> bytes:
    return b"\0" if text is None else bytes([len(text) + 1]) + text.encode()


def array(*items: bytes) -> bytes:
    return struct.pack(">i", len(items)) + b"".join(items)


class Response(io.BytesIO):
    def number(self, code: str) -> Any:
        return struct.unpack(f">{code}", self.read(struct.calcsize(f">{code}")))[0]

    def string(self) -> str:
        return self.read(max(self.number("h"), 0)).decode()


def call(nodes: Nodes, api: int, version: int, body: bytes, is_flexible: bool = False) -> Response:
    """Asks the first running node."""
    tags = b"\0" * is_flexible
    request = struct.pack(">hhi", api, version, 1) + string("configs") + tags + body + tags
    address = HOST, nodes.ports[min(nodes.processes)]
    with socket.create_connection(address, PATIENCE_S) as connection, connection.makefile("rb") as stream:
        connection.sendall(struct.pack(">i", len(request)) + request)
        return Response(stream.read(int.from_bytes(stream.read(4)))[4 + len(tags) :])


def alter(nodes: Nodes, api: int, configs: list[bytes], validate_only: bool) -> str:
    response = call(nodes, api, 0, array(bytes([BROKER]) + string("") + array(*configs)) + bytes([validate_only]))
    response.read(8)
    return response.string() if response.number("h") else ""


def alter_defaults(nodes: Nodes, *changes: tuple[str, int, str | None], validate_only: bool = False) -> str:
    """`IncrementalAlterConfigs`. Returns the error message."""
    configs = [string(name) + bytes([operation]) + string(value) for name, operation, value in changes]
    return alter(nodes, 44, configs, validate_only)


def replace_defaults(nodes: Nodes, settings: dict[str, str]) -> str:
    """`AlterConfigs`. Returns the error message."""
    return alter(nodes, 33, [string(name) + string(value) for name, value in settings.items()], False)


def describe_defaults(nodes: Nodes) -> dict[str, tuple[str, int]]:
    """The values of the default broker resource, with their sources."""
    response = call(nodes, 32, 1, array(bytes([BROKER]) + string("") + struct.pack(">i", -1)) + b"\0")
    response.read(8)
    assert (response.number("h"), response.string(), response.number("b"), response.string()) == (0, "", BROKER, "")
    described = {}
    for _ in range(response.number("i")):
        name, value = response.string(), response.string()
        _read_only, source, _sensitive, _synonyms = struct.unpack(">bbbi", response.read(7))
        described[name] = value, source
    return described
