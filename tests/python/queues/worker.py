"""A share consumer of librdkafka that accepts records until it is killed: `worker.py PROPERTIES TOPIC GROUP`.

It prints the lines that workers.py reads.
"""

import sys
import time
from pathlib import Path

from confluent_kafka import ShareConsumer


def report(event: str, partition: int, offsets: list[int]) -> None:
    print(event, time.time_ns() // 1000, partition, " ".join(map(str, offsets)), flush=True)


def main(properties: str, topic: str, group: str) -> None:
    settings = dict(line.split("=", 1) for line in Path(properties).read_text().splitlines())
    consumer = ShareConsumer({**settings, "group.id": group})
    consumer.subscribe([topic])
    while True:
        offsets: dict[int, list[int]] = {}
        for message in consumer.poll(1):
            assert not message.error(), message.error()
            offsets.setdefault(message.partition(), []).append(message.offset())
        if not offsets:
            continue
        for partition, some in offsets.items():
            report("got", partition, some)
        for place, error in consumer.commit_sync().items():
            if error is None and place.partition in offsets:
                report("accepted", place.partition, offsets[place.partition])


if __name__ == "__main__":
    main(*sys.argv[1:])
