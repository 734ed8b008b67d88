"""What the load scripts share: a broker of their own on loopback, and requests as bytes."""

import asyncio
import contextlib
import os
import re
import resource
import socket
import ssl
import struct
import subprocess
import tempfile
import time
import urllib.request
import zlib
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import tidemark_client as native

if not __debug__:
    raise SystemExit("the checks are assertions, which -O and PYTHONOPTIMIZE turn off")

HOST = "127.0.0.1"
KIB, MIB = 1 << 10, 1 << 20
PRODUCE, FETCH, LIST_OFFSETS, METADATA, API_VERSIONS = 0, 1, 2, 3, 18
GZIP, ZSTD = 1, 4
# What ends a connection that the broker has closed.
CLOSED = (OSError, asyncio.IncompleteReadError)

Streams = tuple[asyncio.StreamReader, asyncio.StreamWriter]


@dataclass
class Broker:
    process: subprocess.Popen[str]
    programs: Path
    port: int
    http_port: int
    security_dir: Path | None
    tls: ssl.SSLContext | None = None

    def command(self, *arguments: str) -> None:
        secured = {"TIDEMARK_SECURITY_DIR": str(self.security_dir)} if self.security_dir else {}
        line = [str(self.programs / "tidemark"), "-b", f"{HOST}:{self.port}", *arguments]
        subprocess.run(line, check=True, stdout=subprocess.DEVNULL, env=environment() | secured)

    def metric(self, series: str) -> float:
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with opener.open(f"http://{HOST}:{self.http_port}/metrics", timeout=60) as response:
            lines: list[str] = response.read().decode().splitlines()
        return sum(float(line.split()[-1]) for line in lines if line.startswith(series))

    def anonymous_rss(self) -> int:
        """Bytes; 0 once the process has ended."""
        found = re.search(r"RssAnon:\s+(\d+)", Path(f"/proc/{self.process.pid}/status").read_text())
        return int(found[1]) * KIB if found else 0

    async def connect(self, socket_buffer: int | None = None, source: str = HOST) -> Streams:
        """Small socket buffers keep thousands of stalled clients from filling the machine."""
        line = socket.socket()
        try:
            line.setblocking(False)
            line.bind((source, 0))
            for option in (socket.SO_RCVBUF, socket.SO_SNDBUF) if socket_buffer else ():
                line.setsockopt(socket.SOL_SOCKET, option, socket_buffer or 0)
            await asyncio.get_running_loop().sock_connect(line, (HOST, self.port))
            return await asyncio.open_connection(sock=line, ssl=self.tls, server_hostname=HOST if self.tls else None)
        except BaseException:
            line.close()
            raise


def environment() -> dict[str, str]:
    return {name: value for name, value in os.environ.items() if not name.startswith("TIDEMARK_")}


@contextlib.contextmanager
def broker(
    programs: Path, flags: list[str], cgroup: Path | None = None, tls: bool = False, data_dir: Path | None = None
) -> Iterator[Broker]:
    """A single node. With `tls`, clients may use TLS and need no login."""
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    with tempfile.TemporaryDirectory() as directory:
        security_dir = Path(directory, "security") if tls else None
        line = [str(programs / "tidemarkd"), "--data-dir", str(data_dir or f"{directory}/data"), "--log-level", "error", *flags]
        line += ["--listen", f"{HOST}:0", "--http-listen", f"{HOST}:0"]
        line += ["--security-dir", str(security_dir), "--security-transition", "open"] if security_dir else []
        if cgroup:
            line = ["sh", "-c", 'echo $$ > "$0" && exec "$@"', str(cgroup / "cgroup.procs"), *line]
        with subprocess.Popen(line, stdout=subprocess.PIPE, text=True, env=environment()) as process:
            try:
                port, http_port = read_ports(process)
                started = Broker(process, programs, port, http_port, security_dir)
                if security_dir:
                    started.command("cluster", "enforce-access", "--off", "--yes")
                    started.tls = ssl.create_default_context(cafile=security_dir / "cluster.pem")
                yield started
            finally:
                process.kill()


def read_ports(process: subprocess.Popen[str]) -> tuple[int, int]:
    assert process.stdout
    banner = ""
    while "Ctrl-C" not in banner:
        line = process.stdout.readline()
        assert line, f"the broker did not start: {banner}"
        banner += line
    data, http = re.search(r"(?<!/)127\.0\.0\.1:(\d+)", banner), re.search(r"//127\.0\.0\.1:(\d+)", banner)
    assert data and http, banner
    return int(data[1]), int(http[1])


def text(value: str) -> bytes:
    return struct.pack(">h", len(value)) + value.encode()


def request(api: int, version: int, body: bytes, client_id: str = "load") -> bytes:
    message = struct.pack(">hhi", api, version, 1) + text(client_id) + body
    return struct.pack(">i", len(message)) + message


def one_partition(topic: str, fields: bytes) -> bytes:
    return struct.pack(">i", 1) + text(topic) + struct.pack(">ii", 1, 0) + fields


def produce(topic: str, records: bytes, version: int = 7, client_id: str = "load") -> bytes:
    terms = (b"\xff\xff" if version >= 3 else b"") + struct.pack(">hi", -1, 30_000)
    return request(PRODUCE, version, terms + one_partition(topic, struct.pack(">i", len(records)) + records), client_id)


def produce_error(response: bytes, topic: str) -> int:
    return int.from_bytes(response[18 + len(topic) :][:2], "big", signed=True)


def fetch(topic: str, version: int, max_bytes: int, client_id: str = "load") -> bytes:
    """From offset 0, in version 0 to 4."""
    terms = struct.pack(">iii", -1, 500, 1) + (struct.pack(">i", max_bytes) if version >= 3 else b"")
    terms += b"\0" if version >= 4 else b""
    return request(FETCH, version, terms + one_partition(topic, struct.pack(">qi", 0, max_bytes)), client_id)


def native_request(api: int, message: object, payload: bytes = b"") -> bytes:
    return bytes(native.Frame(native.Kind.REQUEST, api, 1, message, payload).encode())


async def response(reader: asyncio.StreamReader) -> bytes:
    """The next frame of either protocol, without its length."""
    return await reader.readexactly(int.from_bytes(await reader.readexactly(4), "big"))


def record_around(value_bytes: int) -> tuple[bytes, bytes]:
    """The bytes of a record before and after a value of this length."""
    fields = b"\0\0\0" + native.varint(1) + b"k" + native.varint(value_bytes)
    return native.varint(len(fields) + value_bytes + 1) + fields, b"\0"


def batch(records: bytes, codec: int = 0, count: int = 1) -> bytes:
    now = int(time.time() * 1000)
    rest = native.BATCH_REST.pack(codec, count - 1, now, now, -1, -1, -1, count) + records
    return bytes(native.BATCH_HEAD.pack(0, native.BATCH_HEAD.size - 12 + len(rest), -1, 2, native.crc32c(rest)) + rest)


def plain_batch(value_bytes: int) -> bytes:
    before, after = record_around(value_bytes)
    return batch(before + bytes(value_bytes) + after)


def gzip_batch(value_bytes: int) -> bytes:
    before, after = record_around(value_bytes)
    return batch(zlib.compress(before + bytes(value_bytes) + after, 9, wbits=31), GZIP)


def zstd_batch(value_bytes: int) -> bytes:
    """With the largest window that a batch may have, and a value of run-length blocks (RFC 8878)."""

    def block(kind: int, size: int, content: bytes, is_last: bool = False) -> bytes:
        return (size << 3 | kind << 1 | is_last).to_bytes(3, "little") + content

    blocks = value_bytes // (128 * KIB)
    before, after = record_around(blocks * 128 * KIB)
    frame = b"\x28\xb5\x2f\xfd\x00\x88" + block(0, len(before), before) + block(1, 128 * KIB, b"\0") * blocks
    return batch(frame + block(0, len(after), after, is_last=True), ZSTD)


def message(value: bytes, codec: int = 0) -> bytes:
    """A message set of magic 0 with one message."""
    body = struct.pack(">bbii", 0, codec, -1, len(value)) + value
    return struct.pack(">qiI", 0, len(body) + 4, zlib.crc32(body)) + body
