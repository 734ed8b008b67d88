"""Each feature through each interface that has it. A function handles all records of its job, or fails."""

import base64
import contextlib
import http.client
import json
import ssl
import sys
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from enum import Enum
from functools import partial
from pathlib import Path
from typing import Any

import kafka_tools
from cluster import REPOSITORY, Cluster, Topic, write_properties
from confluent_kafka import Consumer, Producer, ShareConsumer
from host import BenchmarkError, run_tool

TIMEOUT = 120
# What one request of HTTP or gRPC carries, and one transaction of librdkafka.
REQUEST_BYTES = 256 << 10
QUEUE_RECORDS_MAX = 1000


class Feature(Enum):
    PRODUCE = "Produce"
    SCHEMA = "Produce, value_schema=full"
    TRANSACTIONS = "Produce in transactions"
    CONSUME = "Consume"
    GROUP = "Consume in a group"
    QUEUE = "Queue"


@dataclass(frozen=True)
class Job:
    """A group, a queue or a transactional id has the name of the topic."""

    cluster: Cluster
    topic: Topic
    feature: Feature
    # One line of ASCII.
    value: bytes
    records: int
    # The directory that `user create --save` has written, for a job with TLS.
    login: Path | None

    def request_sizes(self) -> list[int]:
        size = REQUEST_BYTES // len(self.value)
        return [min(size, self.records - start) for start in range(0, self.records, size)]

    def file(self, lines: int) -> Path:
        path = self.cluster.directory / f"{lines}-of-{len(self.value)}"
        if not path.exists():
            path.write_bytes((self.value + b"\n") * lines)
        return path

    def read_all(self, read: Callable[[], int]) -> None:
        """`read` waits for records, and returns their number."""
        left = self.records
        while left > 0:
            if not (count := read()):
                raise BenchmarkError(f"{left} of {self.records} records did not arrive")
            left -= count


def java(job: Job) -> None:
    tls = {"security.protocol": "SSL", "ssl.truststore.type": "PEM", "ssl.truststore.location": f"{job.login}/ca.pem"}
    flags = ["--command-config", write_properties(job.cluster.directory / "java.properties", tls if job.login else {})]
    if job.feature in (Feature.GROUP, Feature.QUEUE):
        tool = "ConsumerPerformance" if job.feature is Feature.GROUP else "ShareConsumerPerformance"
        kafka_tools.consume(tool, job.cluster, job.topic, job.records, "--group", job.topic.name, *flags)
    else:
        flags += ["--transaction-duration-ms", "100"] if job.feature is Feature.TRANSACTIONS else []
        kafka_tools.produce(job.cluster, job.topic, job.records, "--payload-file", job.file(1), *flags)


def librdkafka(job: Job) -> None:
    tls = {"security.protocol": "SSL", "ssl.ca.location": f"{job.login}/ca.pem"}
    settings = {"bootstrap.servers": job.cluster.bootstrap, "log_level": 0, **(tls if job.login else {})}
    name = job.topic.name
    if job.feature is Feature.GROUP:
        with contextlib.closing(Consumer({**settings, "group.id": name, "auto.offset.reset": "earliest"})) as consumer:
            consumer.subscribe([name])
            for size in job.request_sizes():
                if sum(not message.error() for message in consumer.consume(size, TIMEOUT)) != size:
                    raise BenchmarkError("librdkafka did not receive all records")
    elif job.feature is Feature.QUEUE:
        with contextlib.closing(ShareConsumer({**settings, "group.id": name})) as worker:
            worker.subscribe([name])
            job.read_all(lambda: next((len(messages) for _ in range(TIMEOUT) if (messages := worker.poll(1))), 0))
            worker.commit_sync()
    elif job.feature is Feature.TRANSACTIONS:
        producer = Producer({**settings, "transactional.id": name})
        producer.init_transactions()
        for size in job.request_sizes():
            producer.begin_transaction()
            for _ in range(size):
                producer.produce(name, job.value)
            producer.commit_transaction()
    else:
        # Its queue holds all records, so `produce` never has to wait.
        producer = Producer({**settings, "queue.buffering.max.messages": job.records})
        for _ in range(job.records):
            producer.produce(name, job.value)
        producer.flush()


def run_cli(job: Job, *words: object) -> None:
    login = ["--login", job.login / "tidemark.toml"] if job.login else []
    run_tool(["sh", "-c", '"$@" > /dev/null', "sh", *job.cluster.cli(*login, *words)])


def rust(job: Job) -> None:
    """Through `tidemark bench`, which adds no parsing or formatting to the client."""
    words = ["produce", "--record-bytes", len(job.value)] if job.feature is Feature.PRODUCE else ["consume"]
    run_cli(job, "bench", *words, "--topic", job.topic.name, "--records", job.records, "--compression", "none")


def cli(job: Job) -> None:
    name = job.topic.name
    if job.feature in (Feature.PRODUCE, Feature.SCHEMA):
        run_cli(job, "produce", name, job.file(job.records), "--compression", "none")
    else:
        flags = {Feature.CONSUME: [], Feature.GROUP: ["--group", name], Feature.QUEUE: ["--queue", name]}[job.feature]
        run_cli(job, "consume", name, "--num", job.records, *flags)


@contextlib.contextmanager
def http_calls(cluster: Cluster, login: Path | None) -> Iterator[Callable[..., Any]]:
    """Yields a function that takes a path and, for a POST, a body."""
    connection = http.client.HTTPConnection(cluster.bootstrap, timeout=TIMEOUT)
    if login:
        context = ssl.create_default_context(cafile=login / "ca.pem")
        connection = http.client.HTTPSConnection(cluster.bootstrap, timeout=TIMEOUT, context=context)

    def call(path: str, body: object = None) -> Any:
        method, content = ("GET", None) if body is None else ("POST", json.dumps(body))
        connection.request(method, path, content, {"Content-Type": "application/json"})
        response = connection.getresponse()
        if response.status != 200:
            raise BenchmarkError(f"{method} {path} failed with {response.status}: {response.read().decode()[:500]}")
        return json.load(response)

    with contextlib.closing(connection):
        yield call


def http_api(job: Job) -> None:
    name, cursor = job.topic.name, ""

    def fetch() -> int:
        nonlocal cursor
        group = f"&group={name}" if job.feature is Feature.GROUP else ""
        page = call(f"/v1/topics/{name}/records?wait=30s&max_records=10000{group}{cursor}")
        cursor = f"&cursor={page['cursor']}"
        if group:
            call("/v1/commit", {"cursor": page["cursor"]})
        return len(page["records"])

    def work() -> int:
        jobs = call(f"/v1/queues/{name}/receive", {"topic": name, "max_records": QUEUE_RECORDS_MAX, "wait_ms": 30_000})["jobs"]
        call(f"/v1/queues/{name}/acknowledge", {"receipts": [each["receipt"] for each in jobs], "outcome": "accept"})
        return len(jobs)

    with http_calls(job.cluster, job.login) as call:
        if job.feature in (Feature.PRODUCE, Feature.SCHEMA):
            record = {"value_base64": base64.b64encode(job.value).decode()}
            for size in job.request_sizes():
                call(f"/v1/topics/{name}/records", [record] * size)
        else:
            job.read_all(work if job.feature is Feature.QUEUE else fetch)


def grpc_api(job: Job) -> None:
    # Only this interface needs the package.
    import grpc

    sys.path.append(str(REPOSITORY / "broker/http/gateway/spec"))
    messages, services = grpc.protos_and_services("tidemark.proto")
    connect = grpc.insecure_channel
    if job.login:
        connect = partial(grpc.secure_channel, credentials=grpc.ssl_channel_credentials((job.login / "ca.pem").read_bytes()))
    name = job.topic.name

    def receive() -> int:
        page = next(event.records for event in events if event.HasField("records"))
        if job.feature is Feature.GROUP:
            records.Commit(messages.CommitRequest(cursor=page.cursor))
        return len(page.records)

    def work() -> int:
        jobs = queues.Receive(messages.ReceiveRequest(group=name, topic=name, max_records=QUEUE_RECORDS_MAX, wait_ms=30_000)).jobs
        queues.Acknowledge(messages.AcknowledgeRequest(group=name, receipts=[each.receipt for each in jobs], outcome="accept"))
        return len(jobs)

    with connect(job.cluster.bootstrap, options=[("grpc.enable_http_proxy", 0)]) as channel:
        records, queues = services.RecordsStub(channel), services.QueuesStub(channel)
        if job.feature in (Feature.PRODUCE, Feature.SCHEMA):
            record = messages.Record(value=job.value)
            requests = (messages.ProduceRequest(topic=name, records=[record] * size) for size in job.request_sizes())
            list(records.ProduceStream(requests))
        elif job.feature is Feature.QUEUE:
            job.read_all(work)
        else:
            request = messages.SubscribeRequest(topics=[name], group=name if job.feature is Feature.GROUP else "")
            events = records.Subscribe(request, timeout=TIMEOUT)
            job.read_all(receive)


@dataclass(frozen=True)
class Interface:
    run: Callable[[Job], None]
    features: frozenset[Feature]


ALL = frozenset(Feature)
INTERFACES = {
    "Java": Interface(java, ALL - {Feature.CONSUME}),
    "librdkafka": Interface(librdkafka, ALL - {Feature.CONSUME}),
    "Rust": Interface(rust, frozenset({Feature.PRODUCE, Feature.CONSUME})),
    "CLI": Interface(cli, ALL - {Feature.TRANSACTIONS}),
    "HTTP": Interface(http_api, ALL - {Feature.TRANSACTIONS}),
    "gRPC": Interface(grpc_api, ALL - {Feature.TRANSACTIONS}),
}
