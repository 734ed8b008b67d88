"""Records for the examples to process, and failures of nodes meanwhile."""

import contextlib
import math
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field

from confluent_kafka import Producer
from nodes import Nodes
from processes import wait_until

# The test's own user. The examples have only the ACLs that their guide grants.
CHECKER = "checker"
INTERVAL_S = 0.02
KEYS = 12
# It includes the start of a Spring application on a busy machine.
PROGRESS_TIMEOUT_S = 240

Record = tuple[str, str]


@dataclass
class Feed:
    """Sends numbered records, whose values are unique, until it is stopped."""

    sent: list[Record] = field(default_factory=list)
    # Sending pauses while so many records are not known to be processed.
    backlog_max: float = math.inf
    processed_count: int = 0

    @contextlib.contextmanager
    def running(self, send: Callable[[str, str], None], value: str) -> Iterator[None]:
        stop = threading.Event()

        def run() -> None:
            while not stop.wait(INTERVAL_S):
                if len(self.sent) - self.processed_count >= self.backlog_max:
                    continue
                record = f"customer-{len(self.sent) % KEYS}", value.format(len(self.sent))
                send(*record)
                self.sent.append(record)

        with ThreadPoolExecutor(1) as pool:
            thread = pool.submit(run)
            try:
                yield
            finally:
                stop.set()
                thread.result()

    def await_progress(self, processed: Callable[[], set[Record]]) -> None:
        """Waits until all records so far, and a later one of each key, are processed."""
        self.await_first(len(self.sent) + KEYS, processed)

    def await_first(self, count: int, processed: Callable[[], set[Record]]) -> None:
        def is_done() -> bool:
            records = processed()
            self.processed_count = len(records)
            return len(self.sent) >= count and records.issuperset(self.sent[:count])

        try:
            wait_until(f"{count} records to be processed", is_done, PROGRESS_TIMEOUT_S)
        except AssertionError as error:
            with contextlib.suppress(AssertionError):
                missing = sorted(set(self.sent[:count]) - processed())
                error.add_note(f"{len(missing)} are missing, such as {missing[:5]}")
            raise

    def kill_each_node(self, nodes: Nodes, processed: Callable[[], set[Record]]) -> float:
        """Processing must continue while each is down. Returns the longest time that this took, in seconds."""
        pauses = []
        for node in nodes.ports:
            self.await_progress(processed)
            nodes.kill(node)
            killed = time.monotonic()
            self.await_progress(processed)
            pauses.append(time.monotonic() - killed)
            nodes.start(node)
            await_health(nodes)
        return max(pauses)


def await_health(nodes: Nodes) -> None:
    nodes.cli("cluster", "health", "--wait", "80s")


@contextlib.contextmanager
def producing(nodes: Nodes, topic: str) -> Iterator[Callable[[str, str], None]]:
    producer = Producer({**nodes.librdkafka(CHECKER), "enable.idempotence": True, "partitioner": "murmur2_random"})
    yield lambda key, value: producer.produce(topic, key=key, value=value)
    assert producer.flush(60) == 0


def produce_aborted(nodes: Nodes, topic: str) -> None:
    producer = Producer({**nodes.librdkafka(CHECKER), "transactional.id": CHECKER})
    producer.init_transactions()
    producer.begin_transaction()
    producer.produce(topic, key="nobody", value="aborted")
    producer.flush()
    producer.abort_transaction()


def fence(nodes: Nodes, transactional_id: str) -> None:
    Producer({**nodes.librdkafka(CHECKER), "transactional.id": transactional_id}).init_transactions()


def committed(nodes: Nodes, topic: str) -> list[Record]:
    text = nodes.cli("consume", topic, "--exit-at-end", "--read-committed", "--format", r"%k:%s\n")
    return [(key, value) for key, value in (line.split(":", 1) for line in text.splitlines())]
