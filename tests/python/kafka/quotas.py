"""Clients that want far more than their quota get it within a tenth, and keep their place in their group:
`python3 quotas.py BOOTSTRAP CA RATE`. Each client id may write and read RATE bytes a second, and the topic `logins` has enough
to read. Prints `ok` at the end."""

import asyncio
import sys
import time
from concurrent.futures import ThreadPoolExecutor

import aiokafka
import confluent_kafka
import kafka
from common import equal
from reports import PASSWORD, Login, Place

BOOTSTRAP, CA, RATE = sys.argv[1:]
PLACE = Place(BOOTSTRAP, CA, Login("SCRAM-SHA-256", "shop", PASSWORD))
# Each request is worth a second of the quota, so that a client wants more than that even if its round trips are slow.
VALUE = b"x" * int(RATE)
FETCH_BYTES = len(VALUE)
SESSION_MS = 6_000
# A client must hold its pace for longer than its session. The pace is measured between the two edges of that time.
WATCHED_SECONDS, EDGE_SECONDS = 14, 3
# What a client may be ahead of its quota: the second that it has saved, and the request that puts it in debt.
AHEAD_SECONDS = 2
PATIENCE_SECONDS = 90


class Meter:
    """Waits until a client has held the pace of its quota. Bytes are counted in seconds of the quota.

    A busy machine delays records, and the broker saves only a second of what a client has missed. So a client may fall behind at
    any time, but it may never be ahead, and it can hold the pace only if the broker grants it."""

    def __init__(self, name: str) -> None:
        self.name, self.began, self.used = name, time.monotonic(), 0.0
        # When each record was read or acknowledged, and how much was used by then.
        self.records: list[tuple[float, float]] = []

    def add(self, value: bytes) -> bool:
        """Counts a record that was read or acknowledged, and says whether to go on."""
        now = time.monotonic() - self.began
        self.used += len(value) / int(RATE)
        self.records.append((now, self.used))
        assert self.used <= 1.1 * now + AHEAD_SECONDS, f"{self.name} has used {self.used:.1f} s of its quota in {now:.1f} s"
        share = self.share(now)
        if share and 0.9 <= share <= 1.1:
            return False
        assert now < PATIENCE_SECONDS, f"{self.name} has never held the pace of its quota; its last share was {share}"
        return True

    def share(self, now: float) -> float | None:
        """The pace of late. Each edge counts with its least delayed record, at which the client had nothing saved."""
        start = now - WATCHED_SECONDS
        edges = [[it for it in self.records if at <= it[0] <= at + EDGE_SECONDS] for at in (start, now - EDGE_SECONDS)]
        if start < self.records[0][0] or not all(edges):
            return None
        (first_at, first), (last_at, last) = (min(edge, key=lambda it: it[0] - it[1]) for edge in edges)
        return (last - first) / (last_at - first_at)


def for_librdkafka(name: str) -> dict:
    return {**PLACE.for_librdkafka(), "client.id": name}


def member(name: str) -> dict:
    group = {"group_id": f"shop-{name}", "session_timeout_ms": SESSION_MS, "heartbeat_interval_ms": 1_000}
    return {**group, "client_id": name, "auto_offset_reset": "earliest", "max_partition_fetch_bytes": FETCH_BYTES}


def librdkafka_writes(name: str, meter: Meter) -> None:
    producer = confluent_kafka.Producer(for_librdkafka(name))
    while True:
        producer.produce("logins", VALUE, on_delivery=lambda error, _: equal(error, None))
        producer.flush()
        if not meter.add(VALUE):
            break


def librdkafka_reads(name: str, meter: Meter) -> None:
    group = {key.replace("_", "."): value for key, value in member(name).items()}
    consumer = confluent_kafka.Consumer(for_librdkafka(name) | group)
    consumer.subscribe(["logins"])
    while meter.add(consumer.poll().value()):
        pass
    consumer.close()


def kafka_python_writes(name: str, meter: Meter) -> None:
    producer = kafka.KafkaProducer(client_id=name, **PLACE.for_python())
    while producer.send("logins", VALUE).get() and meter.add(VALUE):
        pass
    producer.close()


def kafka_python_reads(name: str, meter: Meter) -> None:
    consumer = kafka.KafkaConsumer("logins", **PLACE.for_python(), **member(name))
    while meter.add(next(consumer).value):
        pass
    consumer.close()


async def aiokafka_writes(name: str, meter: Meter) -> None:
    async with aiokafka.AIOKafkaProducer(client_id=name, **PLACE.for_python()) as producer:
        while await producer.send_and_wait("logins", VALUE) and meter.add(VALUE):
            pass


async def aiokafka_reads(name: str, meter: Meter) -> None:
    async with aiokafka.AIOKafkaConsumer("logins", **PLACE.for_python(), **member(name)) as consumer:
        while meter.add((await consumer.getone()).value):
            pass


def watch(work) -> None:
    if running := work(work.__name__, Meter(work.__name__)):
        asyncio.run(running)


WORK = [librdkafka_writes, librdkafka_reads, kafka_python_writes, kafka_python_reads, aiokafka_writes, aiokafka_reads]
with ThreadPoolExecutor(len(WORK)) as threads:
    list(threads.map(watch, WORK))
print("ok")
