"""A shop's Kafka clients, on their default settings but for timeouts. Prints one JSON event in each line until it is killed.

    python3 shop_load.py SETTINGS_AS_JSON
"""

import itertools
import json
import os
import sys
import threading
import time
import traceback
from typing import Any

from confluent_kafka import Consumer, KafkaException, Producer

PARTITIONS = 3
KEYS = 50
GROUP = "shop"
TRANSACTIONAL_ID = "shop-payments"
ABORTED = b"aborted"
PADDING = "." * 100
# Between writes, which keeps the load from taking a whole core.
PAUSE_S = 0.02
BURST = 10
# The producer waits for the cluster, or a slow one would be buried in a backlog that only grows.
UNACKNOWLEDGED_MAX = 200
# The longest that brokers allow, and as long as a scenario may take. The scenario's own deadlines detect a hang.
TIMEOUT_MS = 900_000


def report(kind: str, **fields: object) -> None:
    """The time is read afterwards, so the event has happened by then."""
    os.write(1, json.dumps({"kind": kind, "at_ms": time.time() * 1000, **fields}).encode() + b"\n")


def report_record(message: Any) -> None:
    key, value = message.key().decode(), message.value() and message.value().decode()
    report("record", topic=message.topic(), partition=message.partition(), offset=message.offset(), key=key, value=value)


def produce(settings: dict[str, Any]) -> None:
    producer = Producer({**settings, "message.timeout.ms": TIMEOUT_MS})

    def delivered(error: Any, message: Any) -> None:
        assert not error, error
        report_record(message)

    for index in itertools.count():
        producer.produce("orders", f"{index}{PADDING}", str(index), on_delivery=delivered)
        producer.produce("profiles", None if index % 7 == 0 else f"{index}{PADDING}", str(index % KEYS), on_delivery=delivered)
        if index % BURST == 0:
            time.sleep(PAUSE_S)
            producer.poll(0)
            while len(producer) > UNACKNOWLEDGED_MAX:
                producer.poll(PAUSE_S)


def transact(settings: dict[str, Any]) -> None:
    producer = Producer({**settings, "transactional.id": TRANSACTIONAL_ID, "transaction.timeout.ms": TIMEOUT_MS})
    producer.init_transactions()
    delivered: list[Any] = []
    for index in itertools.count():
        value = f"{ABORTED.decode() if index % 3 == 0 else 'committed'} {index}{PADDING}"
        delivered.clear()
        producer.begin_transaction()
        for topic, key in itertools.product(("payments", "balances"), range(index, index + 6)):
            producer.produce(topic, value, str(key % KEYS), on_delivery=lambda _, message: delivered.append(message))
        producer.flush()
        if index % 3 == 0:
            producer.abort_transaction()
        else:
            producer.commit_transaction()
            for message in delivered:
                report_record(message)
        time.sleep(PAUSE_S)


def consume(settings: dict[str, Any]) -> None:
    def committed(error: Any, partitions: list[Any]) -> None:
        for one in partitions:
            if not error and not one.error and one.offset >= 0:
                report("commit", partition=one.partition, offset=one.offset)

    consumer = Consumer({**settings, "group.id": GROUP, "auto.offset.reset": "earliest", "on_commit": committed})
    consumer.subscribe(["orders"])
    while True:
        message = consumer.poll(0.1)
        if message is not None and message.error():
            raise KafkaException(message.error())
        if message is not None:
            report("read", partition=message.partition(), offset=message.offset())


def fail(failure: threading.ExceptHookArgs) -> None:
    traceback.print_exception(failure.exc_value)
    os._exit(1)


if __name__ == "__main__":
    threading.excepthook = fail
    for work in (produce, transact, consume):
        threading.Thread(target=work, args=(json.loads(sys.argv[1]),)).start()
