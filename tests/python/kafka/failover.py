"""Writes to the topic `failover` until standard input ends, whatever happens to its brokers:
`python3 failover.py BOOTSTRAP [NAME=VALUE...]`, with further settings of the client.

Says `acknowledged` now and then. Prints `ok` when everything that was acknowledged is there, once, in order, and where
the client was told.
"""

import sys
import threading
import time

from common import equal
from confluent_kafka import Consumer, KafkaError, Message, Producer, TopicPartition

# Brokers that are gone are no news here.
BOOTSTRAP = {"bootstrap.servers": sys.argv[1], "log_level": 2, **dict(one.split("=", 1) for one in sys.argv[2:])}
PARTITIONS = 3
# Acknowledged records between two lines that say so.
STEP = 500

stops = threading.Event()
acknowledged: dict[tuple[int, int], bytes] = {}


def wait_for_the_end() -> None:
    sys.stdin.read()
    stops.set()


def deliver(error: KafkaError | None, message: Message) -> None:
    assert error is None, error
    acknowledged[message.partition(), message.offset()] = message.value()
    if len(acknowledged) % STEP == 0:
        print("acknowledged", flush=True)


threading.Thread(target=wait_for_the_end, daemon=True).start()
producer = Producer({**BOOTSTRAP, "enable.idempotence": True, "acks": "all", "linger.ms": 5})
sent = 0
while not stops.is_set():
    producer.produce("failover", str(sent), partition=sent % PARTITIONS, on_delivery=deliver)
    sent += 1
    if sent % 5 == 0:
        # Some 2,000 records a second: more would only take the processor from the brokers.
        time.sleep(0.002)
        producer.poll(0)
equal(producer.flush(30), 0)
equal(len(acknowledged), sent)

consumer = Consumer({**BOOTSTRAP, "group.id": "nobody"})
partitions = [TopicPartition("failover", index, 0) for index in range(PARTITIONS)]
equal(sum(consumer.get_watermark_offsets(one, 10)[1] for one in partitions), sent)
consumer.assign(partitions)
found: dict[tuple[int, int], bytes] = {}
while len(found) < sent:
    for message in consumer.consume(1000, 10):
        assert not message.error(), message.error()
        found[message.partition(), message.offset()] = message.value()
consumer.close()
assert found == acknowledged
for partition in range(PARTITIONS):
    values = [int(found[partition, offset]) for offset in range(len(range(partition, sent, PARTITIONS)))]
    equal(values, list(range(partition, sent, PARTITIONS)))
print("ok")
