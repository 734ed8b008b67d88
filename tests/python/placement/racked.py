"""A cluster whose nodes have racks and can be joined by brokers, and a producer that remembers what was acknowledged."""

import contextlib
import json
import re
import threading
import time
import urllib.request
from collections.abc import Iterator
from typing import Any

from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, Message, Producer, TopicPartition
from nodes import Nodes, Site
from processes import HOST, PATIENCE_S, await_output, reserve_port, running

CONTROLLERS = (1, 2, 3)


class Racked(Nodes):
    """Node N is in the Nth of `racks`. Nodes beyond the third are only brokers."""

    racks = ""
    # The nodes that run the previous release.
    old: tuple[int, ...] = ()
    metrics_ports: dict[int, int]

    def start(self, *nodes: int, until: str = "is ready") -> None:
        counts = {}
        for node in nodes:
            self.ports[node] = self.ports.get(node) or reserve_port()
            self.metrics_ports[node] = reserve_port()
            log = self.site.directory / f"{self.name}-{node}.log"
            flags: dict[str, object] = {"data_dir": log.with_suffix(""), "node_id": node, "listen": self.address(node)}
            flags |= {"http_listen": f"{HOST}:{self.metrics_ports[node]}", **self.flags}
            flags["controllers"] = ",".join(f"{other}@{self.address(other)}" for other in CONTROLLERS)
            flags |= {"rack": self.racks[node - 1]} if self.racks else {}
            flags |= {"security_dir": self.security, "anonymous_local_metrics": "true"} if self.is_secured else {}
            programs = self.site.previous if node in self.old and self.site.previous else self.site.programs
            command = [str(programs / "tidemarkd"), *(f"--{it.replace('_', '-')}={value}" for it, value in flags.items())]
            log.touch()
            counts[node] = log, log.read_text().count(until) + 1
            self.processes[node] = self.stack.enter_context(running(command, log, {}))
        for node, (log, count) in counts.items():
            await_output(self.processes[node], log, until, count)

    def ask(self, *arguments: str) -> Any:
        return json.loads(self.cli(*arguments, "-o", "json"))

    def partitions(self, topic: str) -> list[dict[str, Any]]:
        return list(self.ask("topic", "describe", topic)["topics"][0]["partitions"])

    def metric(self, name: str, **labels: str) -> float:
        """The sum over all running nodes."""
        total = 0.0
        for node in self.processes:
            opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
            with opener.open(f"http://{HOST}:{self.metrics_ports[node]}/metrics", timeout=PATIENCE_S) as response:
                found = re.findall(rf"(?m)^{name}(\{{.*\}})? (\S+)$", response.read().decode())
            total += sum(float(value) for has, value in found if all(f'{key}="{it}"' in has for key, it in labels.items()))
        return total


@contextlib.contextmanager
def cluster(site: Site, racks: str = "", is_secured: bool = False, old: tuple[int, ...] = (), **flags: str) -> Iterator[Racked]:
    with contextlib.ExitStack() as stack:
        nodes = Racked(site, "node", len(CONTROLLERS), is_secured, flags, stack)
        nodes.racks, nodes.old, nodes.metrics_ports = racks, old, {}
        nodes.start(*CONTROLLERS)
        yield nodes


class Load:
    """Produces numbered records to all partitions in turn."""

    def __init__(self, client: dict[str, Any], topic: str, partitions: int, record_bytes: int) -> None:
        self.client, self.topic, self.partitions, self.record_bytes = client, topic, partitions, record_bytes
        self.producer = Producer({**client, "enable.idempotence": True, "linger.ms": 1})
        self.sent = 0
        self.errors: list[KafkaError] = []
        # The offset of each acknowledged record, by its number. librdkafka reports none if it has inferred the
        # acknowledgement from that of a later batch.
        self.acknowledged: dict[int, int | None] = {}
        # When each was sent, and the seconds until its acknowledgement.
        self.latencies: list[tuple[float, float]] = []

    def send(self) -> None:
        number, sent_at = self.sent, time.monotonic()

        def note(error: KafkaError | None, message: Message) -> None:
            if error:
                self.errors.append(error)
            else:
                self.acknowledged[number] = message.offset()
                self.latencies.append((sent_at, message.latency() or 0.0))

        value = number.to_bytes(8).ljust(self.record_bytes, b"x")
        self.producer.produce(self.topic, value, partition=number % self.partitions, on_delivery=note)
        self.sent += 1

    def fill(self, records: int) -> None:
        for _ in range(records):
            self.send()
            while len(self.producer) > 2_000:
                self.producer.poll(0.01)
        assert self.producer.flush(PATIENCE_S) == 0

    @contextlib.contextmanager
    def running(self, per_second: int) -> Iterator[None]:
        stop = threading.Event()

        def work() -> None:
            due = time.monotonic()
            while not stop.is_set():
                self.send()
                due += 1 / per_second
                self.producer.poll(0)
                time.sleep(max(due - time.monotonic(), 0))

        thread = threading.Thread(target=work)
        thread.start()
        try:
            yield
        finally:
            stop.set()
            thread.join()
        assert self.producer.flush(PATIENCE_S) == 0

    def verify(self, **settings: str) -> None:
        """Every record was acknowledged, and is read once, at its offset."""
        assert not self.errors, self.errors[:3]
        assert len(self.acknowledged) == self.sent, f"{len(self.acknowledged)} of {self.sent} records are acknowledged"
        consumer = Consumer({**self.client, "group.id": "verify", "enable.auto.commit": False, **settings})
        consumer.assign([TopicPartition(self.topic, it, OFFSET_BEGINNING) for it in range(self.partitions)])
        unread, deadline = dict(self.acknowledged), time.monotonic() + PATIENCE_S
        while unread:
            assert time.monotonic() < deadline, f"{len(unread)} of {self.sent} records are missing"
            for message in consumer.consume(1_000, 0.2):
                assert not message.error(), message.error()
                number, place = int.from_bytes((message.value() or b"")[:8]), f"{message.partition()}@{message.offset()}"
                assert number in unread and message.partition() == number % self.partitions, f"extra record {number} at {place}"
                offset = unread.pop(number)
                assert offset in (None, message.offset()), f"record {number} was acknowledged at {offset}, but is at {place}"
        consumer.close()
