"""Writes a record every 5 ms with `acks=all`, and prints a line for each acknowledgement: `producer.py CLIENT BOOTSTRAP TOPIC`.

Ends with its standard input. All settings but `acks` are the client's own, unless it is called tuned.
"""

import asyncio
import logging
import os
import sys
import threading
import time

PACE_SECONDS = 0.005
CLIENT, BOOTSTRAP, TOPIC = sys.argv[1:]
LOGS = "CLIENT_LOG" in os.environ


def acknowledged(*_: object) -> None:
    os.write(1, b"\n")


def refused(error: object) -> None:
    print(error, file=sys.stderr, flush=True)


def with_librdkafka(settings: dict) -> None:
    from confluent_kafka import Producer

    if LOGS:
        settings |= {"debug": "broker,topic,metadata", "log_level": 7}
    settings |= dict(word.split("=", 1) for word in os.environ.get("SETTINGS", "").split())
    producer = Producer({"bootstrap.servers": BOOTSTRAP, "acks": "all", "log_level": 2, **settings})
    while True:
        producer.produce(TOPIC, b"x", on_delivery=lambda error, _: refused(error) if error else acknowledged())
        producer.poll(PACE_SECONDS)
        time.sleep(PACE_SECONDS)


def with_kafka_python() -> None:
    from kafka import KafkaProducer

    producer = KafkaProducer(bootstrap_servers=BOOTSTRAP.split(","), acks="all")
    while True:
        producer.send(TOPIC, b"x").add_callback(acknowledged).add_errback(refused)
        time.sleep(PACE_SECONDS)


async def with_aiokafka() -> None:
    from aiokafka import AIOKafkaProducer

    async def send() -> None:
        try:
            await producer.send_and_wait(TOPIC, b"x")
            acknowledged()
        except Exception as error:
            refused(error)

    producer = AIOKafkaProducer(bootstrap_servers=BOOTSTRAP, acks="all")
    await producer.start()
    sending = set()
    while True:
        task = asyncio.create_task(send())
        sending.add(task)
        task.add_done_callback(sending.discard)
        await asyncio.sleep(PACE_SECONDS)


def end_with_input() -> None:
    sys.stdin.read()
    os._exit(0)


if LOGS:
    logging.basicConfig(level=logging.DEBUG)
threading.Thread(target=end_with_input, daemon=True).start()
if CLIENT == "librdkafka":
    with_librdkafka({})
elif CLIENT == "librdkafka-tuned":
    with_librdkafka({"enable.sparse.connections": False, "retry.backoff.ms": 10, "reconnect.backoff.ms": 20, "reconnect.backoff.max.ms": 50})
elif CLIENT == "kafka-python":
    with_kafka_python()
else:
    asyncio.run(with_aiokafka())
