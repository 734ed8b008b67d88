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
VALUE = b"x" * 10_000
FETCH_BYTES = 2 * len(VALUE)
SESSION_MS = 6_000
# A client may first use what it has saved. Then it is watched for longer than its session.
BURST_SECONDS, WATCHED_SECONDS = 2, 10


class Meter:
    """Counts bytes after the first burst. Its time begins with the first record, since a client may take seconds to connect."""

    def __init__(self) -> None:
        self.began: float | None = None
        self.counted = 0

    def add(self, value: bytes) -> bool:
        """Counts a record that was read or acknowledged, and says whether to go on."""
        self.began = self.began or time.monotonic()
        watched = time.monotonic() - self.began - BURST_SECONDS
        if 0 <= watched < WATCHED_SECONDS:
            self.counted += len(value)
        return watched < WATCHED_SECONDS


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


def share(work) -> tuple[str, float]:
    meter = Meter()
    if running := work(work.__name__, meter):
        asyncio.run(running)
    return work.__name__, meter.counted / WATCHED_SECONDS / int(RATE)


WORK = [librdkafka_writes, librdkafka_reads, kafka_python_writes, kafka_python_reads, aiokafka_writes, aiokafka_reads]
with ThreadPoolExecutor(len(WORK)) as threads:
    shares = dict(threads.map(share, WORK))
assert all(0.9 <= one <= 1.1 for one in shares.values()), shares
print("ok")
