"""Each kind of quota holds within 20% while 50 connections share it and ignore the throttle times in responses.

    python3 tests/python/shared_quotas.py target/release
"""

import argparse
import asyncio
import contextlib
import time
from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path

import load
import tidemark_client as native
from load import KIB, MIB, Broker

CONNECTIONS = 50
BYTE_RATE = 100 * KIB
CONNECTION_RATE = 4
LIMITED_ADDRESS = "127.0.0.2"
# A quota that was not used has saved this much.
BURST_S = 1
PATIENCE_S = 120

Count = Callable[[int], None]


async def call(broker: Broker, requests: list[bytes], is_native: bool, cost: int | None, count: Count) -> None:
    """Keeps `requests` in flight. Counts `cost` for each response, or else its length."""
    reader, writer = await broker.connect()
    if is_native:
        writer.write(native.preface())
        await reader.readexactly(native.PREFACE.size)
    writer.writelines(requests)
    is_subscription = is_native and int.from_bytes(requests[0][6:8], "big") == native.Api.SUBSCRIBE
    while True:
        response = await load.response(reader)
        count(cost or len(response))
        if not is_subscription:
            writer.write(requests[0])


async def connect(broker: Broker, count: Count) -> None:
    while True:
        with contextlib.suppress(*load.CLOSED):
            reader, writer = await broker.connect(source=LIMITED_ADDRESS)
            with contextlib.closing(writer):
                writer.write(load.request(load.API_VERSIONS, 0, b""))
                await load.response(reader)
                count(1)
        await asyncio.sleep(0.1)


async def measure(broker: Broker, seconds: float) -> None:
    for topic in ("in", "out"):
        broker.command("topic", "create", topic)
    reader, writer = await broker.connect()
    writer.write(load.produce("out", load.plain_batch(10 * KIB) * 100))
    assert load.produce_error(await load.response(reader), "out") == 0
    with native.Client(load.HOST, broker.port) as client:
        source, sink = (native.TopicPartition(client.metadata([name]).topics[0].id, 0) for name in ("out", "in"))
    rates = ("--produce", str(BYTE_RATE), "--consume", str(BYTE_RATE))
    broker.command("quota", "set", "--user", "*", "--client-id", "*", *rates)
    broker.command("quota", "set", "--user", "*", *rates)
    broker.command("quota", "set", "--ip", LIMITED_ADDRESS, "--connections", str(CONNECTION_RATE))

    batch = load.plain_batch(50 * KIB)
    produce = load.produce("in", batch, client_id="a")
    target = [native.ProducePartition(sink, None, len(batch))]
    terms = native.ProduceRequest(native.Acks.ALL, native.Durability.TOPIC, 30_000, target)
    our_produce = load.native_request(native.Api.PRODUCE, terms, batch)
    our_fetch = native.FetchRequest(500, 1, MIB, [native.FetchPartition(source, None, 0, MIB)])
    subscribe = native.SubscribeRequest(64 * MIB, MIB, [native.SubscribePartition(source, None, 0)])
    our_reads = [load.native_request(native.Api.FETCH, our_fetch), load.native_request(native.Api.SUBSCRIBE, subscribe)]
    kinds: dict[str, list[Callable[[Count], Awaitable[None]]]] = {
        "Kafka produce": [partial(call, broker, [produce] * 5, False, len(produce))],
        "Kafka fetch": [partial(call, broker, [load.fetch("out", 4, MIB, "b")] * 2, False, None)],
        "Kafka fetch with conversion": [partial(call, broker, [load.fetch("out", 2, MIB, "c")], False, None)],
        "native produce": [partial(call, broker, [our_produce] * 5, True, len(our_produce))],
        "native fetch and subscribe": [partial(call, broker, [one], True, None) for one in our_reads],
        "connections": [partial(connect, broker)],
    }
    began = time.monotonic()
    # When each response arrived, and its cost in seconds of the quota.
    responses: dict[str, list[tuple[float, float]]] = {kind: [] for kind in kinds}

    def count(kind: str, amount: int) -> None:
        responses[kind].append((time.monotonic(), amount / (CONNECTION_RATE if kind == "connections" else BYTE_RATE)))

    def share(kind: str, since: float) -> float:
        """Of the most that the quota allows from that time until now."""
        return sum(cost for at, cost in responses[kind] if at >= since) / (BURST_S + time.monotonic() - since)

    clients = [
        asyncio.ensure_future(ways[at % len(ways)](partial(count, kind)))
        for kind, ways in kinds.items()
        for at in range(CONNECTIONS)
    ]
    # A busy machine can only lower a share. So the upper bound holds for the whole run, which lasts until each kind has reached
    # the lower bound over a period of `seconds`.
    waiting, pause = list(kinds), seconds
    while waiting:
        await asyncio.wait(clients, timeout=pause, return_when=asyncio.FIRST_COMPLETED)
        failed = [client.exception() for client in clients if client.done()]
        assert not failed, f"a client has failed: {failed[0]!r}"
        overall = {kind: share(kind, began) for kind in kinds}
        assert max(overall.values()) <= 1.2, f"a quota is exceeded: {overall}"
        recent = {kind: share(kind, time.monotonic() - seconds) for kind in waiting}
        waiting, pause = [kind for kind in waiting if recent[kind] < 0.8], 1
        assert not waiting or time.monotonic() < began + seconds + PATIENCE_S, f"a quota is not reached: {recent}"
    for kind in kinds:
        print(f"{kind}: {overall[kind]:.2f} of the quota")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("programs", type=Path, help="directory of tidemarkd and tidemark")
    parser.add_argument("--seconds", type=float, default=60)
    options = parser.parse_args()
    with load.broker(options.programs, []) as broker:
        asyncio.run(measure(broker, options.seconds))
    print("ok")


if __name__ == "__main__":
    main()
