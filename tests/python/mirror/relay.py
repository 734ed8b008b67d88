"""A relay for Kafka's protocol on loopback, which hides versions, holds fetches back, and counts bytes."""

import collections
import contextlib
import socket
import struct
import threading
from collections.abc import Callable

from processes import HOST

FETCH, API_VERSIONS = 1, 18
UNSUPPORTED_VERSION = 35


def read_frame(connection: socket.socket) -> bytearray:
    head = connection.recv(4, socket.MSG_WAITALL)
    if len(head) < 4:
        raise ConnectionError
    return bytearray(head + connection.recv(int.from_bytes(head), socket.MSG_WAITALL))


class Relay:
    def __init__(self, target: int) -> None:
        self.target, self.listener = target, socket.create_server((HOST, 0))
        self.port = int(self.listener.getsockname()[1])
        # The highest version by API key. With -1 the request is missing.
        self.highest: dict[int, int] = {}
        # Bytes in both directions, and requests, by API key.
        self.bytes: collections.Counter[int] = collections.Counter()
        self.requests: collections.Counter[int] = collections.Counter()
        self.passes_fetches, self.holds_fetch, self.evicts = threading.Event(), threading.Event(), threading.Event()
        self.passes_fetches.set()
        # By API key: what to do once, before the next response is passed on.
        self.before_response: dict[int, Callable[[], None]] = {}
        self.connections: list[socket.socket] = []
        threading.Thread(target=self.accept, daemon=True).start()

    def close(self) -> None:
        for connection in [self.listener, *self.connections]:
            with contextlib.suppress(OSError):
                connection.shutdown(socket.SHUT_RDWR)

    def accept(self) -> None:
        with contextlib.suppress(OSError):
            while True:
                self.connections.append(self.listener.accept()[0])
                threading.Thread(target=self.serve, args=(self.connections[-1],), daemon=True).start()

    def serve(self, client: socket.socket) -> None:
        with contextlib.suppress(OSError), client, socket.create_connection((HOST, self.target)) as broker:
            client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while True:
                request = read_frame(client)
                key, version = struct.unpack_from(">hh", request, 4)
                if version > self.highest.get(key, version):
                    assert key == API_VERSIONS, f"request {key} has come in the hidden version {version}"
                    client.sendall(struct.pack(">i4shi", 10, request[8:12], UNSUPPORTED_VERSION, 0))
                    continue
                if key == FETCH:
                    self.disturb(request, version)
                broker.sendall(request)
                response = read_frame(broker)
                if key == API_VERSIONS:
                    self.hide_versions(response, version)
                if action := self.before_response.pop(key, None):
                    action()
                self.bytes[key] += len(request) + len(response)
                self.requests[key] += 1
                client.sendall(response)

    def disturb(self, fetch: bytearray, version: int) -> None:
        if not self.passes_fetches.is_set():
            self.holds_fetch.set()
            self.passes_fetches.wait()
        # After the client id, the header's tagged fields, four numbers and the isolation level.
        session_at = 14 + int.from_bytes(fetch[12:14]) + (version >= 12) + 17
        if self.evicts.is_set() and struct.unpack_from(">i", fetch, session_at + 4)[0] > 0:
            fetch[session_at] ^= 0x40
            self.evicts.clear()

    def hide_versions(self, response: bytearray, version: int) -> None:
        if version >= 3:
            assert response[10] < 0x80, "the count has more than one byte"
            places = range(11, 11 + 7 * (response[10] - 1), 7)
        else:
            places = range(14, 14 + 6 * int.from_bytes(response[10:14]), 6)
        for at in places:
            key, lowest, highest = struct.unpack_from(">hhh", response, at)
            highest = min(highest, self.highest.get(key, highest))
            struct.pack_into(">hhh", response, at, key if highest >= 0 else -1, lowest, highest)
