"""Reads the topic `orders` with `client.rack`, once at each isolation level, until it is killed: `python3 rack.py SETTINGS RACK`.

Prints the level, the partition and the key of each record.
"""

import sys
from pathlib import Path

from confluent_kafka import Consumer, TopicPartition

POLL_SECONDS = 0.02
PATIENCE_SECONDS = 60


def start(isolation: str) -> Consumer:
    settings = dict(line.split("=", 1) for line in Path(sys.argv[1]).read_text().splitlines())
    # librdkafka needs a group even for partitions that are assigned by hand.
    consumer = Consumer({**settings, "group.id": f"shop-{isolation}", "client.rack": sys.argv[2], "isolation.level": isolation})
    partitions = consumer.list_topics("orders", PATIENCE_SECONDS).topics["orders"].partitions
    consumer.assign([TopicPartition("orders", index, 0) for index in partitions])
    return consumer


consumers = {isolation: start(isolation) for isolation in ("read_uncommitted", "read_committed")}
while True:
    for isolation, consumer in consumers.items():
        for message in consumer.consume(1000, POLL_SECONDS):
            assert not message.error(), message.error()
            print(isolation, message.partition(), message.key().decode(), flush=True)
