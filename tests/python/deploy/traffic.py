"""Steady traffic from librdkafka with its default timeouts: an idempotent producer and a group consumer on one topic.

`Traffic` runs this file as a program wherever the clients belong, such as in a pod or another network namespace. The two
communicate through files in a directory: the program reads `settings`, creates `flowing`, and produces until `stop` exists.
It then reads the whole topic again, and writes what happened to each record to `history`.
"""

import json
import os
import shutil
import sys
import threading
import time
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from dataclasses import asdict, dataclass, field
from functools import partial
from pathlib import Path
from typing import Any

from commands import wait_until
from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, Producer, TopicPartition

PARTITIONS = 6
INTERVAL_S = 0.01
PATIENCE_S = 60


@dataclass
class History:
    """Records are numbered from 0. Times are from the monotonic clock, which all network namespaces share."""

    sent: list[float] = field(default_factory=list)
    acknowledged: list[tuple[int, float]] = field(default_factory=list)
    consumed: list[tuple[int, float]] = field(default_factory=list)
    stored: list[int] = field(default_factory=list)
    errors: list[str] = field(default_factory=list)

    def verify(self) -> None:
        """Every record was acknowledged, consumed and stored exactly once, in the order of its partition."""
        assert not self.errors, f"{len(self.errors)} errors, first: {self.errors[0]}"
        assert self.sent, "nothing was produced"
        expected = Counter(range(len(self.sent)))
        for what, numbers in (
            ("acknowledged", [number for number, _ in self.acknowledged]),
            ("consumed", [number for number, _ in self.consumed]),
            ("stored", self.stored),
        ):
            missing, extra = sorted(expected - Counter(numbers)), sorted(Counter(numbers) - expected)
            assert not missing, f"{len(missing)} records were not {what}: {missing[:10]}"
            assert not extra, f"{len(extra)} records were {what} too often: {extra[:10]}"
            for partition in range(PARTITIONS):
                own = [number for number in numbers if number % PARTITIONS == partition]
                assert own == sorted(own), f"partition {partition} was {what} out of order"

    def longest_wait(self, events: Sequence[tuple[int, float]], start: float, end: float) -> float:
        """The longest time from sending a record to its event, among the records sent in a period."""
        return max(at - self.sent[number] for number, at in events if start <= self.sent[number] < end)


class Traffic:
    """The program below, which `launch` starts in the background. Returns once records of all partitions have been consumed."""

    def __init__(self, launch: Callable[[list[str]], object], topic: str, settings: Mapping[str, str], directory: Path) -> None:
        self.directory = directory
        shutil.rmtree(directory, ignore_errors=True)
        directory.mkdir(mode=0o700)
        (directory / "settings").write_text(json.dumps(settings))
        launch([sys.executable, "-B", str(Path(__file__).resolve()), topic, str(directory)])
        wait_until(f"traffic to flow; see {directory}/log", (directory / "flowing").exists)

    def finish(self) -> History:
        (self.directory / "stop").touch()
        wait_until(f"the clients to finish; see {self.directory}/log", (self.directory / "history").exists)
        return History(**json.loads((self.directory / "history").read_text()))


def consume(topic: str, settings: dict[str, str], history: History, assigned: threading.Event, done: threading.Event) -> None:
    consumer = Consumer({**settings, "group.id": topic, "auto.offset.reset": "earliest"})
    consumer.subscribe([topic], on_assign=lambda *_: assigned.set())
    while not done.is_set():
        if (message := consumer.poll(0.1)) is None:
            continue
        if error := message.error():
            history.errors.append(f"consumer: {error}")
        else:
            history.consumed.append((int(message.value()), time.monotonic()))
    consumer.close()


def produce(topic: str, settings: dict[str, str], history: History, directory: Path) -> None:
    def delivered(number: int, error: Any, _: Any) -> None:
        if error:
            history.errors.append(f"record {number}: {error}")
        else:
            history.acknowledged.append((number, time.monotonic()))

    producer = Producer({**settings, "enable.idempotence": True})
    is_flowing = False
    while not (directory / "stop").exists():
        time.sleep(INTERVAL_S)
        number = len(history.sent)
        history.sent.append(time.monotonic())
        producer.produce(topic, str(number), partition=number % PARTITIONS, on_delivery=partial(delivered, number))
        producer.poll(0)
        if not is_flowing:
            is_flowing = len({consumed % PARTITIONS for consumed, _ in history.consumed}) == PARTITIONS
            if is_flowing:
                (directory / "flowing").touch()
            assert time.monotonic() - history.sent[0] < PATIENCE_S, f"not all partitions deliver records: {history.errors[:1]}"
    producer.flush(PATIENCE_S)


def read_back(topic: str, settings: dict[str, str]) -> list[int]:
    consumer = Consumer({**settings, "group.id": topic, "enable.auto.commit": False, "enable.partition.eof": True})
    consumer.assign([TopicPartition(topic, partition, OFFSET_BEGINNING) for partition in range(PARTITIONS)])
    stored, ended = [], set[int]()
    while len(ended) < PARTITIONS:
        message = consumer.poll(PATIENCE_S)
        assert message is not None, "timed out reading the topic"
        if error := message.error():
            assert error.code() == KafkaError._PARTITION_EOF, error
            ended.add(message.partition())
        else:
            stored.append(int(message.value()))
    consumer.close()
    return stored


def main() -> None:
    topic, directory = sys.argv[1], Path(sys.argv[2])
    os.dup2(os.open(directory / "log", os.O_WRONLY | os.O_CREAT, 0o600), sys.stderr.fileno())
    settings, history = json.loads((directory / "settings").read_text()), History()
    assigned, done = threading.Event(), threading.Event()
    consumer = threading.Thread(target=consume, args=(topic, settings, history, assigned, done), daemon=True)
    consumer.start()
    assert assigned.wait(PATIENCE_S), f"the consumer got no partitions: {history.errors[:1]}"
    produce(topic, settings, history, directory)
    deadline = time.monotonic() + PATIENCE_S
    while len({number for number, _ in history.consumed}) < len(history.sent) and time.monotonic() < deadline:
        time.sleep(0.1)
    done.set()
    consumer.join()
    history.stored = read_back(topic, settings)
    (directory / "history.new").write_text(json.dumps(asdict(history)))
    (directory / "history.new").rename(directory / "history")


if __name__ == "__main__":
    main()
