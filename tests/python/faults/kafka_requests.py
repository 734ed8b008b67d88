"""Kafka requests to one chosen node. librdkafka cannot alter quotas, and its admin client can abort when a coordinator moves."""

import io
import socket
import struct
from typing import Any

from local_cluster import Failure, Node
from processes import HOST, PATIENCE_S

OFFSET_COMMIT, OFFSET_FETCH, FIND_COORDINATOR, INIT_PRODUCER_ID, ALTER_CLIENT_QUOTAS = 8, 9, 10, 22, 49


def string(text: str) -> bytes:
    return struct.pack(">h", len(text.encode())) + text.encode()


def array(*items: bytes) -> bytes:
    return struct.pack(">i", len(items)) + b"".join(items)


class Response(io.BytesIO):
    def number(self, code: str) -> Any:
        return struct.unpack(f">{code}", self.read(struct.calcsize(f">{code}")))[0]

    def string(self) -> str:
        return self.read(max(self.number("h"), 0)).decode()


def call(node: Node, api: int, version: int, body: bytes) -> Response:
    request = struct.pack(">hhi", api, version, 1) + string("faults") + body
    with socket.create_connection((HOST, node.port), PATIENCE_S) as connection, connection.makefile("rb") as stream:
        connection.sendall(struct.pack(">i", len(request)) + request)
        response = stream.read(int.from_bytes(stream.read(4)))
    if not response:
        raise ConnectionError(f"node {node.number} has closed the connection")
    return Response(response[4:])


def find_coordinator(node: Node, group: str) -> int | None:
    response = call(node, FIND_COORDINATOR, 0, string(group))
    return None if response.number("h") else int(response.number("i"))


def commit_offset(node: Node, group: str, topic: str, partition: int, offset: int) -> bool:
    """Commits without being a member of the group."""
    entry = string(topic) + array(struct.pack(">iq", partition, offset) + string(""))
    body = string(group) + struct.pack(">i", -1) + string("") + struct.pack(">q", -1) + array(entry)
    return call(node, OFFSET_COMMIT, 2, body).read().endswith(struct.pack(">ih", partition, 0))


def fetch_offsets(node: Node, group: str) -> dict[int, int] | None:
    """The offsets of a group that reads one topic, by partition. `None` after an error."""
    response = call(node, OFFSET_FETCH, 2, string(group) + struct.pack(">i", -1))
    offsets, errors = {}, []
    for _ in range(response.number("i")):
        response.string()
        for _ in range(response.number("i")):
            partition = response.number("i")
            offsets[partition] = response.number("q")
            response.string()
            errors.append(response.number("h"))
    return None if response.number("h") or any(errors) else offsets


def init_producer(node: Node, transactional_id: str) -> tuple[int, int] | None:
    """The producer id and its new epoch. `None` after an error, such as that the node is not the coordinator."""
    response = call(node, INIT_PRODUCER_ID, 0, string(transactional_id) + struct.pack(">i", 60_000))
    _throttle_ms, error, producer_id, epoch = struct.unpack(">ihqh", response.read())
    return None if error else (producer_id, epoch)


def set_quotas(node: Node, client_ids: list[str], rate: float) -> None:
    change = array(string("producer_byte_rate") + struct.pack(">d?", rate, False))
    entries = array(*(array(string("client-id") + string(name)) + change for name in client_ids))
    response = call(node, ALTER_CLIENT_QUOTAS, 0, entries + b"\0")
    # The throttle time and the number of entries precede the first entry's error.
    response.read(8)
    if response.number("h"):
        raise Failure(f"quotas cannot be set: {response.string()}")
