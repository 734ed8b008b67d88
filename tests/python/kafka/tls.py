"""Kafka's clients over TLS: `python3 tls.py PORT CA OTHER_CA`. They trust CA, which signed the broker's certificate, and
not OTHER_CA. Prints `ok` at the end."""

import asyncio
import ssl
import sys

import aiokafka
import kafka
from common import equal
from confluent_kafka import Consumer, KafkaError, Producer

PORT, CA, OTHER_CA = sys.argv[1:]
PATIENCE = 20  # seconds
# By a name, which the client tells the broker, and by an address, which it does not.
PLACES = [f"localhost:{PORT}", f"127.0.0.1:{PORT}"]


def librdkafka(place: str, topic: str) -> None:
    secure = {"bootstrap.servers": place, "security.protocol": "ssl", "ssl.ca.location": CA}
    producer = Producer(secure)
    producer.produce(topic, b"x" * 100_000)
    equal(producer.flush(PATIENCE), 0)
    consumer = Consumer({**secure, "group.id": topic, "auto.offset.reset": "earliest"})
    consumer.subscribe([topic])
    message = consumer.poll(PATIENCE)
    assert message and not message.error(), message and message.error()
    equal(message.value(), b"x" * 100_000)
    consumer.close()


def kafka_python(place: str, topic: str) -> None:
    secure = {"bootstrap_servers": place, "security_protocol": "SSL", "ssl_cafile": CA}
    producer = kafka.KafkaProducer(**secure)
    producer.send(topic, b"y").get(PATIENCE)
    producer.close()
    consumer = kafka.KafkaConsumer(auto_offset_reset="earliest", **secure)
    # A subscription without a group may wait for five minutes: see `docs/kafka.md`.
    consumer.assign([kafka.TopicPartition(topic, 0)])
    equal(next(consumer).value, b"y")
    consumer.close()


async def aio(place: str, topic: str) -> None:
    context = ssl.create_default_context(cafile=CA)
    secure = {"bootstrap_servers": place, "security_protocol": "SSL", "ssl_context": context}
    async with aiokafka.AIOKafkaProducer(**secure) as producer:
        await producer.send_and_wait(topic, b"z")
    async with aiokafka.AIOKafkaConsumer(topic, auto_offset_reset="earliest", **secure) as consumer:
        equal((await asyncio.wait_for(consumer.getone(), PATIENCE)).value, b"z")


def a_stranger_is_recognized() -> None:
    """The client says why, instead of waiting."""
    problems: list[KafkaError] = []
    secure = {"bootstrap.servers": PLACES[0], "security.protocol": "ssl", "ssl.ca.location": OTHER_CA}
    producer = Producer({**secure, "error_cb": problems.append})
    for _ in range(PATIENCE):
        if any(problem.code() == KafkaError._SSL for problem in problems):
            break
        producer.poll(1)
    assert any("certificate verify failed" in problem.str() for problem in problems), problems


for number, place in enumerate(PLACES):
    librdkafka(place, f"librdkafka-{number}")
    kafka_python(place, f"kafka-python-{number}")
    asyncio.run(aio(place, f"aiokafka-{number}"))
a_stranger_is_recognized()
print("ok")
