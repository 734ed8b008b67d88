"""Single Kafka requests. A client library would add requests of its own to the one that is measured."""

import socket
import struct
from collections.abc import Iterable
from dataclasses import dataclass

from host import BenchmarkError

TIMEOUT_MS = 120_000
TOPIC, LITERAL, READ, ALLOW = 2, 3, 3, 3


def i8(value: int) -> bytes:
    return struct.pack(">b", value)


def i16(value: int) -> bytes:
    return struct.pack(">h", value)


def i32(value: int) -> bytes:
    return struct.pack(">i", value)


def text(value: str | None) -> bytes:
    return i16(-1) if value is None else i16(len(value)) + value.encode()


def array(elements: Iterable[bytes]) -> bytes:
    listed = list(elements)
    return i32(len(listed)) + b"".join(listed)


def varint(value: int) -> bytes:
    return bytes([value]) if value < 128 else bytes([value & 127 | 128]) + varint(value >> 7)


def compact(value: str | None) -> bytes:
    return b"\0" if value is None else varint(len(value) + 1) + value.encode()


def require_success(code: bytes, what: str) -> None:
    if code != i16(0):
        raise BenchmarkError(f"{what} failed with error {int.from_bytes(code, signed=True)}")


@dataclass(frozen=True)
class Acl:
    """It lets the user read the topic."""

    user: str
    topic: str

    def encode(self) -> bytes:
        return i8(TOPIC) + text(self.topic) + i8(LITERAL) + text(f"User:{self.user}") + text("*") + i8(READ) + i8(ALLOW)


@dataclass(frozen=True)
class Member:
    """A consumer with `group.protocol=consumer`."""

    group: str
    name: str
    topics: tuple[str, ...] = ()
    pattern: str | None = None


class Kafka:
    """Each method fails unless the broker reports success for the first thing that it names."""

    def __init__(self, port: int) -> None:
        self.socket = socket.create_connection(("127.0.0.1", port), TIMEOUT_MS / 1000)
        self.responses = self.socket.makefile("rb")

    def call(self, key: int, version: int, body: bytes, is_flexible: bool = False) -> bytes:
        tags = b"\0" * is_flexible
        request = i16(key) + i16(version) + i32(1) + text("growth") + tags + body + tags
        self.socket.sendall(i32(len(request)) + request)
        return self.responses.read(int.from_bytes(self.responses.read(4)))[4 + len(tags) :]

    def call_for_name(self, key: int, version: int, body: bytes) -> None:
        """For a response that has a throttle time, and then names with their error codes."""
        response = self.call(key, version, body)
        require_success(response[10 + int.from_bytes(response[8:10]) :][:2], f"API {key}")

    def api_versions(self) -> None:
        require_success(self.call(18, 0, b"")[:2], "ApiVersions")

    def metadata(self, topic: str | None) -> None:
        response = self.call(3, 1, i32(-1) if topic is None else array([text(topic)]))
        if topic is not None and i16(0) + text(topic) not in response:
            raise BenchmarkError(f"the metadata lacks {topic}")

    def create_topics(self, names: Iterable[str], partitions: int = 1) -> None:
        topics = array(text(name) + i32(partitions) + i16(1) + i32(0) + i32(0) for name in names)
        self.call_for_name(19, 2, topics + i32(TIMEOUT_MS) + i8(0))

    def delete_topic(self, name: str) -> None:
        self.call_for_name(20, 1, array([text(name)]) + i32(TIMEOUT_MS))

    def add_partition(self, name: str) -> None:
        self.call_for_name(37, 0, array([text(name) + i32(2) + i32(-1)]) + i32(TIMEOUT_MS) + i8(0))

    def set_retention(self, name: str) -> None:
        setting = array([text("retention.ms") + i8(0) + text("3600000")])
        require_success(self.call(44, 0, array([i8(TOPIC) + text(name) + setting]) + i8(0))[8:10], "a change of settings")

    def create_acls(self, acls: Iterable[Acl]) -> None:
        require_success(self.call(30, 1, array(acl.encode() for acl in acls))[8:10], "CreateAcls")

    def delete_acl(self, acl: Acl) -> None:
        if text(acl.topic) not in self.call(31, 1, array([acl.encode()])):
            raise BenchmarkError(f"{acl} was not deleted")

    def describe_acl(self, acl: Acl) -> None:
        if text(acl.topic) not in self.call(29, 1, acl.encode()):
            raise BenchmarkError(f"{acl} was not found")

    def has_coordinator(self, group: str) -> bool:
        self.call(10, 1, text(group) + i8(0))
        return self.call(9, 2, text(group) + i32(-1)).endswith(i16(0))

    def commit(self, group: str, topic: str) -> None:
        partitions = array([text(topic) + array([i32(0) + struct.pack(">q", 0) + text("")])])
        require_success(self.call(8, 2, text(group) + i32(-1) + text("") + struct.pack(">q", -1) + partitions)[-2:], "a commit")

    def fetch_offsets(self, group: str) -> None:
        require_success(self.call(9, 2, text(group) + i32(-1))[-2:], "OffsetFetch")

    def list_groups(self) -> None:
        require_success(self.call(16, 0, b"")[:2], "ListGroups")

    def delete_group(self, group: str) -> None:
        self.call_for_name(42, 0, array([text(group)]))

    def join(self, member: Member) -> None:
        topics = varint(len(member.topics) + 1) + b"".join(map(compact, member.topics))
        self.heartbeat(member, i32(0) + b"\0\0" + i32(300_000) + topics + compact(member.pattern) + b"\0\1")

    def leave(self, member: Member) -> None:
        self.heartbeat(member, i32(-1) + b"\0\0" + i32(-1) + b"\0\0\0\0")

    def heartbeat(self, member: Member, fields: bytes) -> None:
        response = self.call(68, 1, compact(member.group) + compact(member.name) + fields, is_flexible=True)
        require_success(response[4:6], "ConsumerGroupHeartbeat")
