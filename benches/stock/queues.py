#!/usr/bin/env python3
"""Drains a topic with kafka-share-consumer-perf-test, from Kafka and from Tidemark, on three nodes each on loopback.

The first round warms up the brokers. A consumer group commits offsets beside the rounds, and without them.
"""

import argparse
import os
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

from cluster import REPOSITORY, Cluster, Kafka, Tidemark, java, kafka_classpath, running_cluster
from confluent_kafka import Consumer, Producer, TopicPartition
from host import BenchmarkError, child, describe_host, process_usage, run_tool

TOPIC = "jobs"
COMMIT_PAUSE = 0.05
IDLE_COMMITS = 100
TOOLS = "org.apache.kafka.tools"
SYSTEMS = ("kafka", "tidemark")
# The tool applies it to the whole run.
TIMEOUT_MS = 300_000


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter)
    parser.add_argument("--systems", nargs="+", choices=SYSTEMS, default=SYSTEMS, help="what to measure")
    parser.add_argument("--records", type=int, default=3_000_000, help="records in the topic")
    parser.add_argument("--bytes", type=int, default=100, help="size of a value")
    parser.add_argument("--partitions", type=int, default=6, help="partitions of the topic")
    parser.add_argument("--threads", type=int, default=4, help="share consumers")
    parser.add_argument("--rounds", type=int, default=3, help="measured rounds, each with a new group")
    parser.add_argument("--programs", type=Path, default=REPOSITORY / "target/release", help="directory of the binaries")
    parser.add_argument("--dir", type=Path, default=REPOSITORY / "target", help="where the brokers store their data")
    parser.add_argument("--port", type=int, default=19092, help="first of six ports on 127.0.0.1")
    return parser.parse_args()


class Benchmark:
    def __init__(self, options: argparse.Namespace, cluster: Cluster, log: Path) -> None:
        self.options, self.cluster, self.log = options, cluster, log
        self.jvm = java(kafka_classpath(REPOSITORY / "tests/java/pom.xml"), "-Xmx1G")
        self.committer = Consumer({"bootstrap.servers": cluster.bootstrap, "group.id": "bystander", "log_level": 0})

    def fill(self) -> None:
        self.cluster.create_topic(TOPIC, self.options.partitions, replicated=True)
        # The batches of Java's producer.
        producer = Producer({"bootstrap.servers": self.cluster.bootstrap, "batch.size": 16384})
        value = os.urandom(self.options.bytes)
        for number in range(self.options.records):
            producer.produce(TOPIC, value, partition=number % self.options.partitions)
            if number % 50_000 == 0:
                producer.flush()
        producer.flush()

    def commit_until(self, is_done: Callable[[int], bool]) -> list[float]:
        """Returns the latencies in milliseconds."""
        latencies: list[float] = []
        while not is_done(len(latencies)):
            began = time.monotonic()
            self.committer.commit(offsets=[TopicPartition(TOPIC, 0, len(latencies))], asynchronous=False)
            latencies.append((time.monotonic() - began) * 1000)
            time.sleep(COMMIT_PAUSE)
        return latencies

    def drain(self, group: str) -> tuple[float, float, float]:
        """Returns records per second, the brokers' CPU per record in µs, and the median latency of commits meanwhile."""
        common = ["--bootstrap-server", self.cluster.bootstrap, "--group", group]
        run_tool([*self.jvm, f"{TOOLS}.ConfigCommand", *common, "--alter", "--add-config", "share.auto.offset.reset=earliest"])
        load = ["--topic", TOPIC, "--num-records", str(self.options.records), "--threads", str(self.options.threads)]
        command = [*self.jvm, f"{TOOLS}.ShareConsumerPerformance", *common, *load, "--timeout", str(TIMEOUT_MS)]
        before = self.cpu_ns()
        process: subprocess.Popen[bytes]
        with child(command, self.log) as process:
            latencies = self.commit_until(lambda _: process.poll() is not None)
        cpu_ns = self.cpu_ns() - before
        rows = [line.split(", ") for line in self.log.read_text().splitlines() if line.count(", ") == 6]
        result = dict(zip(rows[-2], rows[-1], strict=True)) if len(rows) >= 2 else {}
        if int(result.get("data.consumed.in.nMsg", 0)) < self.options.records:
            raise BenchmarkError(f"not all records were consumed:\n{self.log.read_text()[-2000:]}")
        rate, cpu, latency = float(result["nMsg.sec"]), cpu_ns / 1000 / self.options.records, statistics.median(latencies)
        print(f"  {group}: {rate:,.0f} records/s, {cpu:.2f} µs of CPU per record, commits {latency:.1f} ms", flush=True)
        return rate, cpu, latency

    def cpu_ns(self) -> int:
        return sum(process_usage(broker.pid).cpu for broker in self.cluster.brokers)

    def run(self) -> str:
        self.fill()
        self.drain("warm-up")
        idle = statistics.median(self.commit_until(lambda count: count == IDLE_COMMITS))
        rounds = [self.drain(f"round-{number}") for number in range(self.options.rounds)]
        rate, cpu, busy = map(statistics.median, zip(*rounds, strict=True))
        self.committer.close()
        return f"{rate:,.0f} records/s, {cpu:.2f} µs of CPU per record; commits {idle:.1f} ms idle, {busy:.1f} ms meanwhile"


def main() -> None:
    options = parse_options()
    print(describe_host())
    try:
        for name in options.systems:
            system = Kafka(kafka_classpath()) if name == "kafka" else Tidemark(options.programs / "tidemarkd")
            with tempfile.TemporaryDirectory(dir=options.dir) as directory:
                with running_cluster(system, Path(directory) / "cluster", options.port, []) as cluster:
                    print(f"{name}: {Benchmark(options, cluster, Path(directory) / 'tool.log').run()}", flush=True)
    except BenchmarkError as error:
        sys.exit(f"error: {error}")


if __name__ == "__main__":
    main()
