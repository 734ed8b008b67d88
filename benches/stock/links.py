#!/usr/bin/env python3
"""Measures replication between three nodes whose connections are limited in rate, or delayed.

Two cores cannot fill a real link, so a proxy on loopback makes the link the bottleneck.
"""

import argparse
import asyncio
import contextlib
import json
import multiprocessing
import os
import socket
import sys
import time
from collections.abc import Iterator
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from statistics import mean

from cluster import NODES, REPOSITORY, Cluster, Tidemark, running_cluster
from confluent_kafka import KafkaError, KafkaException, Message, Producer
from host import BenchmarkError, exit_on_signals
from run import amount, count, progress, scratch_directory

# A node's id follows as the last digit of the port.
REPLICATION_PORTS, PROXY_PORTS = 1919, 1929
LINK_MB_PER_S = 2
ROUND_TRIP_MS = 30
TOPIC = "links"
RAMP_SECONDS = 1.5
CHUNK_BYTES = 16 << 10


@dataclass(frozen=True)
class Link:
    """What the proxy does to each direction of each connection."""

    bytes_per_s: float = float("inf")
    delay_s: float = 0


@dataclass(frozen=True)
class Load:
    partitions: int
    record_bytes: int
    # The most records that wait for their acknowledgement.
    window: int
    # 0 is unthrottled.
    interval_s: float = 0


PEAK = Load(partitions=24, record_bytes=32 << 10, window=192)
BUSY_PARTITION = Load(partitions=1, record_bytes=1024, window=1000, interval_s=0.002)


async def forward(link: Link, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    loop = asyncio.get_running_loop()
    due = loop.time()
    with contextlib.suppress(OSError), contextlib.closing(writer):
        while data := await reader.read(CHUNK_BYTES):
            # A late wake-up is made up for, but a pause earns no burst.
            due = max(due, loop.time() - 0.005) + len(data) / link.bytes_per_s
            await asyncio.sleep(due - loop.time())
            loop.call_later(link.delay_s, writer.write, data)


async def serve(link: Link, listeners: dict[int, socket.socket]) -> None:
    async def connect(node: int, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.suppress(OSError), contextlib.closing(writer):
            answers, requests = await asyncio.open_connection("127.0.0.1", f"{REPLICATION_PORTS}{node}")
            await asyncio.gather(forward(link, reader, requests), forward(link, answers, writer))

    servers = [await asyncio.start_server(partial(connect, node), sock=listener) for node, listener in listeners.items()]
    await asyncio.gather(*(server.serve_forever() for server in servers))


@contextlib.contextmanager
def proxy(link: Link) -> Iterator[None]:
    listeners = {node: socket.create_server(("127.0.0.1", PROXY_PORTS * 10 + node)) for node in NODES}
    for listener in listeners.values():
        # Accepted connections inherit it.
        listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    process = multiprocessing.get_context("fork").Process(target=lambda: asyncio.run(serve(link, listeners)))
    process.start()
    for listener in listeners.values():
        listener.close()
    try:
        yield
    finally:
        process.kill()
        process.join()


def latencies(cluster: Cluster, load: Load, seconds: float) -> list[float]:
    """Of the records that were acknowledged within `seconds` after the ramp-up."""
    producer = Producer({"bootstrap.servers": cluster.bootstrap, "linger.ms": 0, "socket.nagle.disable": True})
    value, began, sent = os.urandom(load.record_bytes), time.monotonic(), 0
    end = began + RAMP_SECONDS + seconds
    found: list[float] = []

    def acknowledged(sent_at: float, error: KafkaError | None, _: Message) -> None:
        if error:
            raise BenchmarkError(f"a record was not acknowledged: {error}")
        if end - seconds <= (now := time.monotonic()) < end:
            found.append(now - sent_at)

    while (now := time.monotonic()) < end:
        if len(producer) < load.window and now >= began + sent * load.interval_s:
            producer.produce(TOPIC, value, partition=sent % load.partitions, on_delivery=partial(acknowledged, now))
            sent += 1
        else:
            producer.poll(0.001)
    if producer.flush(30) or not found:
        raise BenchmarkError("the producer has stalled")
    if not cluster.is_in_sync(TOPIC):
        raise BenchmarkError("replicas left the ISR, so the round does not show the link's limit")
    return found


def measure(options: argparse.Namespace, link: Link, load: Load, settings: dict[str, str]) -> list[list[float]]:
    """The latencies of each round."""
    listeners = {
        "listeners": f"replication=127.0.0.1:{REPLICATION_PORTS}{{node}}",
        "advertised-listeners": f"replication=127.0.0.1:{PROXY_PORTS}{{node}}",
    }
    system = Tidemark(options.tidemarkd.resolve(), settings=listeners | settings)
    with (
        scratch_directory(options) as directory,
        proxy(link),
        running_cluster(system, directory / "tidemark", options.port, []) as cluster,
    ):
        cluster.create_topic(TOPIC, load.partitions, replicated=True)
        return [latencies(cluster, load, options.seconds) for _ in range(options.rounds)]


def benchmark(options: argparse.Namespace) -> dict[str, object]:
    peaks = {}
    for connections in options.connections:
        settings = {} if options.earlier else {"replication-connections": str(connections)}
        rounds = measure(options, Link(bytes_per_s=LINK_MB_PER_S * 1e6), PEAK, settings)
        peaks[connections] = [len(each) * PEAK.record_bytes / 1e6 / options.seconds for each in rounds]
        progress(f"{connections} connections: {', '.join(f'{peak:.1f}' for peak in peaks[connections])} MB/s")
    rounds = measure(options, Link(delay_s=ROUND_TRIP_MS / 2000), BUSY_PARTITION, {})
    return {
        "link_mb_per_s": LINK_MB_PER_S,
        "round_trip_ms": ROUND_TRIP_MS,
        "peak_mb_per_s": peaks,
        "latency_ms": [1000 * mean(each) for each in rounds],
    }


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter)
    option = parser.add_argument
    option("--rounds", type=count, default=3, help="rounds of each case")
    option("--seconds", type=amount, default=4, help="measured time of a round")
    option("--tidemarkd", type=Path, default=REPOSITORY / "target/release/tidemarkd", help="the broker to measure")
    option("--earlier", action="store_true", help="that broker is of 0.4.0 or earlier, which has one connection")
    option("--dir", type=Path, default=REPOSITORY / "target/stock", help="where the brokers store their data")
    option("--port", type=count, default=19092, help="first of six ports on 127.0.0.1")
    option("--json", type=Path, help="a file for the figures of every round")
    options = parser.parse_args()
    options.connections, options.disk_gib = [1] if options.earlier else [1, 4], 2
    exit_on_signals()
    try:
        report = json.dumps(benchmark(options), indent=1)
    except (BenchmarkError, KafkaException, OSError) as error:
        sys.exit(f"error: {error}")
    print(report)
    if options.json:
        options.json.write_text(report + "\n")


if __name__ == "__main__":
    main()
