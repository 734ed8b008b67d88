"""librdkafka's producer or consumer on its default settings, through confluent-kafka. clients.py describes the commands."""

import os
import random
import struct
import sys
import threading
from array import array
from functools import partial
from time import monotonic_ns
from typing import NoReturn

import confluent_kafka

VALUE_BYTES = 1024
HEADER = struct.Struct(">ii")
STALL_NANOS = 30 * 10**9
# The most records that one call returns; the default of `max.poll.records` in the Java consumer.
POLL_RECORDS = 500


def fail(error: object) -> NoReturn:
    print(error, file=sys.stderr, flush=True)
    os._exit(1)


def reply(number: int, *times: array[int]) -> None:
    sys.stdout.buffer.writelines([b"%d\n" % number, *(each.tobytes() for each in times)])
    sys.stdout.buffer.flush()


class Producer:
    def open(self, bootstrap: str, topic: str, linger_ms: str) -> None:
        self.producer, self.topic = confluent_kafka.Producer({"bootstrap.servers": bootstrap, "linger.ms": linger_ms}), topic
        reply(0)

    def send(self, *arguments: str) -> None:
        run, limit, rate, until, partitions = map(int, arguments)
        sent = self.sent = array("q")
        acknowledged = self.acknowledged = array("q", [0]) * limit

        def delivered(sequence: int, error: object, _message: object) -> None:
            if error:
                fail(error)
            acknowledged[sequence] = monotonic_ns()

        padding = random.randbytes(VALUE_BYTES - HEADER.size)
        produce, poll, topic = self.producer.produce, self.producer.poll, self.topic
        sequence, started = 0, monotonic_ns()
        while sequence < limit and (now := monotonic_ns()) < until:
            if rate and now < started + sequence * 10**9 // rate:
                poll(0.001)
                continue
            value, partition = HEADER.pack(run, sequence) + padding, sequence % partitions if partitions else -1
            try:
                produce(topic, value, random.randbytes(8), partition, partial(delivered, sequence))
            except BufferError:
                poll(0.1)
                continue
            sent.append(now)
            sequence += 1
            if sequence % 64 == 0:
                poll(0)
        reply(sequence)

    def flush(self) -> None:
        self.producer.flush()
        reply(0, self.sent, self.acknowledged[: len(self.sent)])

    def close(self) -> None:
        del self.producer
        reply(0)


class Consumer:
    def __init__(self) -> None:
        self.progress = threading.Condition()
        self.run = -1
        self.received = array("q")
        self.distinct = self.duplicates = self.last_progress = 0

    def open(self, bootstrap: str, topic: str) -> None:
        self.closing = threading.Event()
        self.poller = threading.Thread(target=self.poll, args=(bootstrap, topic), daemon=True)
        self.poller.start()
        reply(0)

    def poll(self, bootstrap: str, topic: str) -> None:
        consumer = confluent_kafka.Consumer({"bootstrap.servers": bootstrap, "group.id": topic, "auto.offset.reset": "earliest"})
        consumer.subscribe([topic])
        while not self.closing.is_set():
            # `consume` with a timeout would wait for a full batch, and add to the latency.
            if (first := consumer.poll(0.2)) is not None:
                self.record([first, *consumer.consume(POLL_RECORDS - 1, 0)], monotonic_ns())
        consumer.close()

    def record(self, messages: list[confluent_kafka.Message], now: int) -> None:
        with self.progress:
            for message in messages:
                if message.error():
                    print(message.error(), file=sys.stderr)  # librdkafka retries. A lasting error shows as missing records.
                    continue
                run, sequence = HEADER.unpack_from(message.value())
                if run != self.run:
                    continue
                if self.received[sequence]:
                    self.duplicates += 1
                else:
                    self.received[sequence] = self.last_progress = now
                    self.distinct += 1
            self.progress.notify()

    def expect(self, run: str, limit: str) -> None:
        with self.progress:
            self.run, self.received = int(run), array("q", [0]) * int(limit)
            self.distinct = self.duplicates = 0
        reply(0)

    def collect(self, count: str) -> None:
        with self.progress:
            self.last_progress = monotonic_ns()
            while self.distinct < int(count) and monotonic_ns() - self.last_progress < STALL_NANOS:
                self.progress.wait(1)
            reply(self.duplicates, self.received[: int(count)])

    def close(self) -> None:
        self.closing.set()
        self.poller.join()
        reply(0)


def main() -> None:
    threading.excepthook = lambda raised: fail(raised.exc_value)
    role = Producer() if sys.argv[1] == "producer" else Consumer()
    for line in sys.stdin:
        command, *arguments = line.split()
        getattr(role, command)(*arguments)


if __name__ == "__main__":
    main()
