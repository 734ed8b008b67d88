"""A broker survives slow producers, stalled consumers and highly compressed batches, and keeps serving librdkafka.

    python3 tests/python/overload.py target/release --cgroup-mib 512

With `--cgroup-mib` it needs root, and the broker derives `memory_bytes` from the limit.
"""

import argparse
import asyncio
import contextlib
import os
import statistics
import time
import zlib
from collections.abc import Awaitable, Callable, Iterator
from functools import partial
from pathlib import Path

import load
import tidemark_client as native
from confluent_kafka import Consumer, Producer, TopicPartition
from load import KIB, MIB, Broker

SOCKET_BUFFER = 64 * KIB
# The normal client's patience with one step, as Kafka's default request timeout.
PATIENCE_S = 30

Behaviour = Callable[[load.Streams], Awaitable[None]]


async def repeat(broker: Broker, behaviour: Behaviour, streams: load.Streams) -> None:
    """Connects again whenever the broker closes the connection, as clients do."""
    while True:
        with contextlib.suppress(*load.CLOSED):
            await behaviour(streams)
        streams[1].transport.abort()
        await asyncio.sleep(1)
        streams = await broker.connect(SOCKET_BUFFER)


async def upload(head: bytes, size: int, chunk: int, pause: float, streams: load.Streams) -> None:
    """Sends all but the end of a request."""
    reader, writer = streams
    writer.write(head)
    for _ in range(size // chunk - 1):
        writer.write(bytes(chunk))
        await writer.drain()
        await asyncio.sleep(pause)
    while await reader.read(KIB):
        pass


async def stall(requests: bytes, streams: load.Streams) -> None:
    """Never reads a response."""
    transport = streams[1].transport
    assert isinstance(transport, asyncio.Transport)
    transport.pause_reading()
    transport.write(requests)
    await asyncio.Event().wait()


async def call(request: bytes, streams: load.Streams) -> None:
    while True:
        streams[1].write(request)
        await load.response(streams[0])


def slow_producers() -> list[Behaviour]:
    def kafka(size: int) -> bytes:
        return load.produce("junk", bytes(size))[:100]

    message = native.ProduceRequest(native.Acks.ALL, native.Durability.TOPIC, 30_000, [])
    ours = native.preface() + load.native_request(native.Api.PRODUCE, message, bytes(4 * MIB))[:100]
    return [
        partial(upload, kafka(8 * MIB), 8 * MIB, 64 * KIB, 0),
        partial(upload, kafka(MIB), MIB, 64 * KIB, 0),
        partial(upload, ours, 4 * MIB, 64 * KIB, 0),
        partial(upload, kafka(MIB), MIB, 8 * KIB, 1),
        partial(upload, kafka(200 * KIB), 200 * KIB, 8 * KIB, 1),
    ]


def stalled_consumers(topic_id: bytes) -> list[Behaviour]:
    partition = native.TopicPartition(topic_id, 0)
    fetch = native.FetchRequest(0, 1, 16 * MIB, [native.FetchPartition(partition, None, 0, 16 * MIB)])
    subscribe = native.SubscribeRequest(64 * MIB, 4 * MIB, [native.SubscribePartition(partition, None, 0)])
    requests = [load.fetch("backlog", version, 16 * MIB) * 4 for version in (0, 2, 3, 4)]
    requests += [
        load.request(load.METADATA, 0, bytes(4)) * 100,
        native.preface() + load.native_request(native.Api.FETCH, fetch) * 4,
        native.preface() + load.native_request(native.Api.SUBSCRIBE, subscribe),
    ]
    return [partial(stall, one) for one in requests]


def compressors(expanded: int) -> list[Behaviour]:
    wrapper = load.message(zlib.compress(load.message(bytes(expanded // 4)), 9, wbits=31), load.GZIP)
    return [
        partial(call, load.produce("junk", load.zstd_batch(expanded))),
        partial(call, load.produce("junk", load.gzip_batch(expanded))),
        partial(call, load.produce("junk", wrapper * 20, version=0)),
        partial(call, load.produce("compacted", load.zstd_batch(expanded))),
        partial(call, load.request(load.LIST_OFFSETS, 1, b"\xff" * 4 + load.one_partition("junk", bytes(8)))),
        partial(stall, load.fetch("junk", 3, MIB)),
    ]


def normal_client(broker: Broker, seconds: float) -> list[float]:
    """Again and again, new clients on default settings write 2 MB and read them back. Returns how long each round took."""
    settings: dict[str, str | int] = {"bootstrap.servers": f"{load.HOST}:{broker.port}", "log_level": 0}
    if broker.security_dir:
        settings |= {"security.protocol": "ssl", "ssl.ca.location": str(broker.security_dir / "cluster.pem")}
    until, rounds = time.monotonic() + seconds, list[float]()
    while time.monotonic() < until or len(rounds) < 2:
        begun, values = time.monotonic(), [os.urandom(10_000) for _ in range(200)]
        producer = Producer(settings)
        offsets: list[int] = []
        for value in values:
            producer.produce("normal", value, on_delivery=lambda error, sent, to=offsets: error or to.append(sent.offset()))
        assert producer.flush(PATIENCE_S) == 0 and len(offsets) == len(values), "the normal client cannot produce"
        consumer = Consumer(settings | {"group.id": "normal", "enable.auto.commit": "false"})
        consumer.assign([TopicPartition("normal", 0, min(offsets))])
        read = [record.value() for record in consumer.consume(len(values), PATIENCE_S)]
        consumer.close()
        assert read == values, f"the normal client has consumed {len(read)} of {len(values)} records"
        rounds.append(time.monotonic() - begun)
    return rounds


async def prepare(broker: Broker, expanded: int) -> bytes:
    for topic in ("normal", "backlog", "junk"):
        broker.command("topic", "create", topic)
    broker.command("topic", "create", "compacted", "--set", "cleanup_policy=compact", "--set", "segment_ms=1s")
    broker.command("topic", "create", "wide", "--partitions", "200")
    reader, writer = await broker.connect()
    backlog = [("backlog", load.plain_batch(20 * KIB) * 50)] * 32
    for topic, batches in [("junk", load.zstd_batch(expanded)), *backlog]:
        writer.write(load.produce(topic, batches))
        assert load.produce_error(await load.response(reader), topic) == 0, f"{topic} refuses a valid batch"
    writer.close()
    with native.Client(load.HOST, broker.port) as client:
        return bytes(client.metadata(["backlog"]).topics[0].id)


async def overload(broker: Broker, options: argparse.Namespace) -> None:
    expanded = options.expanded_mib * MIB
    topic_id = await prepare(broker, expanded)
    idle = peak = broker.anonymous_rss()
    crowds = [(slow_producers(), 1), (stalled_consumers(topic_id), 1), (compressors(expanded), 20)]
    behaviours = [kinds[at % len(kinds)] for kinds, share in crowds for at in range(options.clients // share)]
    connected = [(behaviour, await broker.connect(SOCKET_BUFFER)) for behaviour in behaviours]
    clients = [asyncio.create_task(repeat(broker, *client)) for client in connected]
    normal = asyncio.create_task(asyncio.to_thread(normal_client, broker, options.seconds))
    try:
        while not normal.done():
            await asyncio.wait([normal], timeout=0.02)
            assert broker.process.poll() is None, f"the broker ended with {broker.process.returncode}"
            peak = max(peak, broker.anonymous_rss())
            assert peak - idle <= options.growth_mib * MIB, f"anonymous RSS has grown by {(peak - idle) // MIB} MiB"
        rounds = normal.result()
        failed = [client.exception() for client in clients if client.done()]
        assert not failed, f"the load has failed: {failed[0]!r}"
        evictions = await asyncio.to_thread(broker.metric, "tidemark_memory_evictions_total")
        connections = await asyncio.to_thread(broker.metric, "tidemark_connections ")
        assert evictions > 0 and connections > len(clients) / 2, f"too little load: {connections:.0f} connections"
    finally:
        for client in clients:
            client.cancel()
    print(f"{len(clients)} clients; anonymous RSS at most {peak // MIB} MiB; {evictions:.0f} evictions")
    print(f"normal client: {len(rounds)} rounds, median {statistics.median(rounds):.1f} s, slowest {max(rounds):.1f} s")


@contextlib.contextmanager
def memory_cgroup(limit: int) -> Iterator[Path]:
    """Below this process's own cgroup with cgroup v1; v2 allows no limit below a cgroup that has processes."""
    own = dict(line.split(":", 2)[1:] for line in Path("/proc/self/cgroup").read_text().splitlines())
    parent = Path("/sys/fs/cgroup/memory" + own["memory"] if "memory" in own else "/sys/fs/cgroup")
    cgroup = parent / f"tidemark-overload-{os.getpid()}"
    cgroup.mkdir()
    try:
        (cgroup / ("memory.limit_in_bytes" if "memory" in own else "memory.max")).write_text(str(limit))
        yield cgroup
    finally:
        cgroup.rmdir()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("programs", type=Path, help="directory of tidemarkd and tidemark")
    parser.add_argument("--clients", type=int, default=1000, help="slow producers, and as many stalled consumers")
    parser.add_argument("--seconds", type=float, default=70)
    parser.add_argument("--expanded-mib", type=int, default=120, help="what a highly compressed batch expands to")
    parser.add_argument("--growth-mib", type=int, default=512, help="most growth of the broker's anonymous RSS")
    parser.add_argument("--cgroup-mib", type=int, help="memory limit of the broker's cgroup")
    parser.add_argument("--memory-bytes", help="the broker's setting")
    parser.add_argument("--tls", action="store_true")
    options = parser.parse_args()
    flags = ["--retention-interval", "1s"] + (["--memory-bytes", options.memory_bytes] if options.memory_bytes else [])
    limited = memory_cgroup(options.cgroup_mib * MIB) if options.cgroup_mib else contextlib.nullcontext()
    with limited as cgroup, load.broker(options.programs, flags, cgroup, options.tls) as broker:
        asyncio.run(overload(broker, options))
    print("ok")


if __name__ == "__main__":
    main()
