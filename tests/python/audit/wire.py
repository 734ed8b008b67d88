"""Single Kafka requests, for the APIs that librdkafka lacks and for control over which one is sent."""

import socket
import struct

from processes import HOST, PATIENCE_S

# The end of a structure in a flexible version: no tagged fields.
END = b"\0"


def i8(value: int) -> bytes:
    return struct.pack(">b", value)


def i16(value: int) -> bytes:
    return struct.pack(">h", value)


def i32(value: int) -> bytes:
    return struct.pack(">i", value)


def i64(value: int) -> bytes:
    return struct.pack(">q", value)


def text(value: str) -> bytes:
    return i16(len(value.encode())) + value.encode()


def array(*elements: bytes) -> bytes:
    return i32(len(elements)) + b"".join(elements)


def compact(value: str) -> bytes:
    """A string of less than 127 bytes in a flexible version."""
    return i8(len(value.encode()) + 1) + value.encode()


def compact_array(*elements: bytes) -> bytes:
    return i8(len(elements) + 1) + b"".join(elements)


class Kafka:
    def __init__(self, port: int) -> None:
        self.socket = socket.create_connection((HOST, port), PATIENCE_S)
        self.responses = self.socket.makefile("rb")

    def close(self) -> None:
        self.responses.close()
        self.socket.close()

    def call(self, key: int, version: int, body: bytes, is_flexible: bool = False) -> bytes:
        tags = END if is_flexible else b""
        request = i16(key) + i16(version) + i32(1) + text("audit-test") + tags + body + tags
        self.socket.sendall(i32(len(request)) + request)
        return self.responses.read(struct.unpack(">i", self.responses.read(4))[0])

    def commit(self, group: str, topic: str, offset: int) -> None:
        partitions = array(text(topic) + array(i32(0) + i64(offset) + text("")))
        assert self.call(8, 2, text(group) + i32(-1) + text("") + i64(-1) + partitions).endswith(i16(0))
