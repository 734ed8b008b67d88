"""NATS JetStream with `sync_interval: always`, beside brokers that fsync.

NATS cannot run Kafka's producer test, so a minimal client sends the same records with as many in flight. A stream stands for a
partition.
"""

import contextlib
import json
import os
import socket
import time
from collections.abc import Iterator
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import one_broker
from cluster import CLUSTER_PORTS, TOOLS, Durability
from host import BenchmarkError, child, run_tool, wait_until
from rounds import PEERS, Meter, Options, Variant, alternate, running_clusters, scratch_directory
from tables import COSTS, Figure, Round, print_ratios, print_results

VERSION = "v2.15.3"
LOAD = one_broker.CASES[one_broker.MAIN_CASE]
# What Kafka's producer has in flight: five requests, each with a batch of 16 KiB for every partition.
BATCH_RECORDS = 15
WINDOW_RECORDS = 5 * LOAD.partitions * BATCH_RECORDS
# Fewer messages than Kafka's test has records, because NATS fsyncs each.
MESSAGES = 40_000
RECORDS_PER_MESSAGE = {"NATS": 1, f"NATS, {BATCH_RECORDS} records in a message": BATCH_RECORDS}


@dataclass(frozen=True)
class Server:
    pid: int
    port: int
    directory: Path


class Connection:
    def __init__(self, connected: socket.socket) -> None:
        self.socket, self.input = connected, connected.makefile("rb")
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.socket.sendall(b'CONNECT {"verbose":false}\r\nSUB replies 1\r\n')

    def publish(self, subject: str, payload: bytes) -> None:
        self.socket.sendall(b"PUB %s replies %d\r\n%s\r\n" % (subject.encode(), len(payload), payload))

    def await_reply(self) -> None:
        while not (line := self.input.readline()).startswith(b"MSG "):
            if line.startswith(b"PING"):
                self.socket.sendall(b"PONG\r\n")
            elif not line.startswith(b"INFO "):
                raise BenchmarkError(f"NATS sent {line!r}")
        if b'"error"' in (reply := self.input.readline()):
            raise BenchmarkError(f"NATS refused a request: {reply.decode().strip()}")

    def call(self, api: str, request: bytes = b"") -> None:
        self.publish(f"$JS.API.{api}", request)
        self.await_reply()


@contextlib.contextmanager
def running_server(parent: Path, port: int) -> Iterator[Server]:
    program = TOOLS / f"nats-{VERSION}/nats-server"
    if not program.exists():
        run_tool(["env", f"GOBIN={program.parent}", "go", "install", f"github.com/nats-io/nats-server/v2@{VERSION}"])
    with scratch_directory(parent) as directory:
        settings = {"listen": f"127.0.0.1:{port}", "jetstream": {"store_dir": str(directory), "sync_interval": "always"}}
        file, log = directory / "server.conf", directory / "log"
        file.write_text(json.dumps(settings, indent=1))
        with child([program, "--config", file], log) as process:
            wait_until(lambda: process.poll() is not None or "Server is ready" in log.read_text(), "NATS to start")
            if process.returncode is not None:
                raise BenchmarkError(f"NATS exited:\n{log.read_text()}")
            yield Server(process.pid, port, directory)


def publish(server: Server, messages: int, records_each: int) -> Round:
    streams = [f"partition{number}" for number in range(LOAD.partitions)]
    payload, window = os.urandom(records_each * LOAD.record_bytes), WINDOW_RECORDS // records_each
    with socket.create_connection(("127.0.0.1", server.port), timeout=120) as connected:
        connection = Connection(connected)
        for name in streams:
            connection.call(f"STREAM.CREATE.{name}", json.dumps({"name": name, "storage": "file"}).encode())
        meter, began = Meter(server.directory, [server.pid]), time.monotonic()
        for number in range(messages):
            if number >= window:
                connection.await_reply()
            connection.publish(streams[number % len(streams)], payload)
        for _ in range(min(window, messages)):
            connection.await_reply()
        records = messages * records_each
        figures = {Figure.RATE: records / (time.monotonic() - began)} | meter.costs(records)
        for name in streams:
            connection.call(f"STREAM.DELETE.{name}")
    return figures


def compare(options: Options) -> None:
    """NATS JetStream with `sync_interval: always`, beside brokers that fsync; needs Go"""
    case, systems = one_broker.MAIN_CASE, options.systems()
    with (
        running_server(options.directory, options.port + len(systems) * CLUSTER_PORTS) as server,
        running_clusters(options, systems, size=1) as clusters,
    ):
        produce = partial(one_broker.produce, options, load=LOAD, durability=Durability.FSYNC)
        variants = [Variant(case, cluster.system.name, partial(produce, cluster)) for cluster in clusters]
        for name, records_each in RECORDS_PER_MESSAGE.items():
            variants.append(Variant(case, name, partial(publish, server, options.scaled(MESSAGES), records_each)))
        one_broker.warm_up_kafka(options, variants)
        results = alternate(options.rounds, variants)
    print_results(results, one_broker.COLUMNS)
    print_ratios(results, PEERS | {f"Tidemark ÷ {name}": ("Tidemark", name) for name in RECORDS_PER_MESSAGE}, COSTS)
