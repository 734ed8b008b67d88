"""Works with the topics `numbers` and `copies` while their brokers are replaced: `python3 upgrade.py BOOTSTRAP`.

One producer writes numbers, a group of each protocol reads them, and a worker copies them in transactions. Says `reads`
when both groups do. They go on until standard input ends. Prints `ok` when every number was read by each group, and is in `copies` once and in order,
and before that how often the worker had to begin again.
"""

import atexit
import json
import subprocess
import sys
import threading
import time
from pathlib import Path

from confluent_kafka import Consumer, KafkaError, KafkaException, Message, Producer, TopicPartition

# Brokers that are gone are no news here. If it bootstraps again, librdkafka can hang in `send_offsets_to_transaction`, or
# deadlock: see librdkafka#5511 and librdkafka#5476 in `docs/kafka.md`.
BOOTSTRAP = {"bootstrap.servers": sys.argv[1], "log_level": 2, "metadata.recovery.strategy": "none"}
PARTITIONS = 3
# Seconds in which the readers have to reach the end, once nothing more is written.
PATIENCE = 60
PROTOCOLS = {"classic": {"partition.assignment.strategy": "cooperative-sticky"}, "consumer": {"group.protocol": "consumer"}}
READER = {**BOOTSTRAP, "auto.offset.reset": "earliest", "enable.auto.commit": False}

stops = threading.Event()
written = threading.Event()
sent = 0


def deliver(error: KafkaError | None, _: Message) -> None:
    assert error is None, error


def write() -> None:
    global sent
    producer = Producer({**BOOTSTRAP, "enable.idempotence": True, "linger.ms": 5})
    while not stops.wait(0.002):
        producer.produce("numbers", str(sent), partition=sent % PARTITIONS, on_delivery=deliver)
        sent += 1
        producer.poll(0)
    assert producer.flush(PATIENCE) == 0
    written.set()


class Member:
    """A member of a group, in a process of its own."""

    def __init__(self, group: str) -> None:
        self.read: set[int] = set()
        config = json.dumps({**BOOTSTRAP, **PROTOCOLS[group]})
        command = [sys.executable, "-B", str(Path(__file__).with_name("member.py")), group, "numbers", config]
        self.process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        # A member that hangs would keep this script's standard error open, and so its caller waiting.
        atexit.register(self.process.kill)
        threading.Thread(target=self.listen, daemon=True).start()

    def listen(self) -> None:
        for line in self.process.stdout:
            word, *rest = line.split()
            if word == "read":
                self.read.update(map(int, rest))


def copy() -> int:
    """Returns how often it began again."""
    restarts = 0
    while True:
        consumer = Consumer({**READER, "group.id": "copy", "isolation.level": "read_committed"})
        try:
            consumer.subscribe(["numbers"])
            producer = Producer({**BOOTSTRAP, "transactional.id": "copy"})
            producer.init_transactions(PATIENCE)
            while not (written.is_set() and committed("copy") == sent):
                copy_some(consumer, producer)
            return restarts
        except KafkaException as error:
            print("begins again:", error.args[0].str(), flush=True)
            restarts += 1
        finally:
            consumer.close()


def copy_some(consumer: Consumer, producer: Producer) -> None:
    messages = [message for message in consumer.consume(200, 0.2) if not message.error()]
    if not messages:
        return
    producer.begin_transaction()
    for message in messages:
        producer.produce("copies", message.value(), partition=message.partition())
    positions = consumer.position(consumer.assignment())
    positions = [one for one in positions if one.offset >= 0]
    producer.send_offsets_to_transaction(positions, consumer.consumer_group_metadata(), PATIENCE)
    producer.commit_transaction(PATIENCE)


asks = {group: Consumer({**READER, "group.id": group}) for group in [*PROTOCOLS, "copy"]}


def committed(group: str) -> int:
    """How many numbers the group has done with."""
    partitions = [TopicPartition("numbers", index) for index in range(PARTITIONS)]
    return sum(max(one.offset, 0) for one in asks[group].committed(partitions, PATIENCE))


def in_order() -> None:
    consumer = Consumer({**READER, "group.id": "nobody", "isolation.level": "read_committed"})
    consumer.assign([TopicPartition("copies", index, 0) for index in range(PARTITIONS)])
    found: list[list[int]] = [[] for _ in range(PARTITIONS)]
    while sum(map(len, found)) < sent:
        messages = consumer.consume(1000, 5)
        assert messages, f"only {sum(map(len, found))} of {sent} numbers were copied"
        for message in messages:
            found[message.partition()].append(int(message.value()))
    consumer.close()
    for partition, values in enumerate(found):
        assert values == list(range(partition, sent, PARTITIONS)), f"partition {partition} is not in order"


members = {group: [Member(group), Member(group)] for group in PROTOCOLS}
restarts: list[int] = []
threads = [threading.Thread(target=write), threading.Thread(target=lambda: restarts.append(copy()))]
for thread in threads:
    thread.start()
while not all(member.read for readers in members.values() for member in readers):
    time.sleep(0.1)
print("reads", flush=True)
sys.stdin.read()
stops.set()
for thread in threads:
    thread.join()
deadline = time.monotonic() + PATIENCE
for group, readers in members.items():
    while committed(group) < sent or len(set().union(*(member.read for member in readers))) < sent:
        read = len(set().union(*(member.read for member in readers)))
        assert time.monotonic() < deadline, f"group {group} read {read} and committed {committed(group)} of {sent}"
        time.sleep(0.1)
    for member in readers:
        member.process.stdin.close()
        assert member.process.wait(PATIENCE) == 0
in_order()
print(f"{sent} numbers; the worker began again {restarts[0]} times")
print("ok")
