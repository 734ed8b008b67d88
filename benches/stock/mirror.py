#!/usr/bin/env python3
"""Copies a topic from Kafka to Tidemark with a mirror and with MirrorMaker 2, and times a promotion.

Both clusters have three nodes on loopback. CPU is that of Tidemark's brokers, plus MirrorMaker's.
"""

import argparse
import contextlib
import os
import statistics
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

from cluster import REPOSITORY, Cluster, Kafka, Tidemark, java, kafka_classpath, running_cluster
from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition
from host import BenchmarkError, child, describe_host, process_usage, run_tool, wait_until

PARTITIONS = 12
PROBES = 200
PROBE_PAUSE = 0.02
TIMEOUT = 180


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter)
    parser.add_argument("--mib", type=int, default=1024, help="size of the topic, in records of 1 KiB")
    parser.add_argument("--partitions", type=int, default=1000, help="partitions of the topic to promote")
    parser.add_argument("--programs", type=Path, default=REPOSITORY / "target/release", help="directory of the binaries")
    parser.add_argument("--dir", type=Path, default=REPOSITORY / "target", help="where the brokers store their data")
    parser.add_argument("--port", type=int, default=19092, help="first of twelve ports on 127.0.0.1")
    return parser.parse_args()


class Benchmark:
    def __init__(self, options: argparse.Namespace, directory: Path, source: Cluster) -> None:
        self.options, self.directory, self.source = options, directory, source
        self.producer = Producer({"bootstrap.servers": source.bootstrap, "linger.ms": 0, "log_level": 0})
        (directory / "kafka.toml").write_text(f"bootstrap = {source.bootstrap.split(',')}\n")

    def fill(self, topic: str, partitions: int, records: int) -> None:
        self.source.create_topic(topic, partitions, replicated=partitions == PARTITIONS)
        producer, value = Producer({"bootstrap.servers": self.source.bootstrap}), os.urandom(1024)
        for number in range(records):
            producer.produce(topic, value, partition=number % partitions)
            if len(producer) > 20_000:
                producer.flush()
        producer.flush()

    def target(self) -> contextlib.AbstractContextManager[Cluster]:
        system = Tidemark(self.options.programs / "tidemarkd", settings={"sources-dir": str(self.directory)})
        return running_cluster(system, self.directory / "target", self.options.port + 6, [])

    def tidemark(self, target: Cluster, *arguments: str) -> None:
        run_tool([self.options.programs / "tidemark", "--brokers", target.bootstrap, "mirror", *arguments])

    @contextlib.contextmanager
    def mirror(self, target: Cluster) -> Iterator[list[int]]:
        self.tidemark(target, "start", "kafka", "--topics", "load")
        yield []

    @contextlib.contextmanager
    def mirror_maker(self, target: Cluster) -> Iterator[list[int]]:
        settings = {
            "clusters": "a, b",
            "a.bootstrap.servers": self.source.bootstrap,
            "b.bootstrap.servers": target.bootstrap,
            "a->b.enabled": "true",
            "a->b.topics": "load",
            "replication.policy.class": "org.apache.kafka.connect.mirror.IdentityReplicationPolicy",
            "replication.factor": 3,
            "emit.heartbeats.enabled": "false",
            "sync.topic.acls.enabled": "false",
            "tasks.max": 2,
        }
        properties = self.directory / "mm2.properties"
        properties.write_text("".join(f"{name}={value}\n" for name, value in settings.items()))
        jvm = java(kafka_classpath(Path(__file__).with_name("mirrormaker.xml")), "-Xmx1G")
        with child([*jvm, "org.apache.kafka.connect.mirror.MirrorMaker", properties], self.directory / "mm2.log") as process:
            yield [process.pid]

    def copy(self, name: str) -> None:
        """Measures from the first copied record on, which leaves out the start of a JVM."""
        with self.target() as target, (self.mirror if name == "mirror" else self.mirror_maker)(target) as pids:
            consumer = Consumer({"bootstrap.servers": target.bootstrap, "group.id": "probe", "log_level": 0})

            def copied() -> int:
                try:
                    return sum(consumer.get_watermark_offsets(TopicPartition("load", it), 1)[1] for it in range(PARTITIONS))
                except KafkaException:
                    return 0

            def sample() -> tuple[float, int, int]:
                all_pids = [*pids, *(broker.pid for broker in target.brokers)]
                # Records are counted last, so that the CPU time of all that follow is included.
                return time.monotonic(), sum(process_usage(pid).cpu for pid in all_pids), copied()

            wait_until(lambda: "load" in target.admin.list_topics(timeout=TIMEOUT).topics and copied() > 0, "the first record")
            first = sample()
            wait_until(lambda: copied() >= self.options.mib * 1024, "the copy", timeout=3 * TIMEOUT)
            seconds, cpu_ns, records = (after - before for before, after in zip(first, sample(), strict=True))
            if not records:
                raise BenchmarkError("the copy was complete before it could be measured; raise --mib")
            lags = self.lags(consumer)
            consumer.close()
        rate = f"{records / 1024 / seconds:.0f} MiB/s, {cpu_ns / 1000 / records:.1f} µs of CPU per record"
        print(f"{name}: {rate}; lag {statistics.median(lags):.1f} ms (p99 {statistics.quantiles(lags, n=100)[98]:.1f} ms)")

    def lags(self, consumer: Consumer) -> list[float]:
        """Milliseconds from Kafka's acknowledgement of a record to its arrival at a consumer of the copy."""
        consumer.assign([TopicPartition("load", 0, consumer.get_watermark_offsets(TopicPartition("load", 0))[1])])
        lags = []
        for _ in range(PROBES):
            probe = os.urandom(8)
            self.producer.produce("load", probe, partition=0)
            self.producer.flush()
            sent = time.monotonic()
            while (message := consumer.poll(TIMEOUT)) and message.value() != probe:
                pass
            if message is None:
                raise BenchmarkError("a record was not copied")
            lags.append((time.monotonic() - sent) * 1000)
            time.sleep(PROBE_PAUSE)
        return lags

    def promote(self) -> None:
        partitions = self.options.partitions
        self.fill("wide", partitions, 10 * partitions)
        with self.target() as target:
            self.tidemark(target, "start", "kafka", "--topics", "wide")
            wait_until(lambda: target.is_in_sync("wide"), "the replicas")
            self.tidemark(target, "verify", "kafka")
            began = time.monotonic()
            self.tidemark(target, "promote", "kafka")
            print(f"planned promotion of {partitions} partitions: {time.monotonic() - began:.1f} s")


def main() -> None:
    options = parse_options()
    print(describe_host())
    try:
        with tempfile.TemporaryDirectory(dir=options.dir) as name:
            with running_cluster(Kafka(kafka_classpath()), Path(name) / "source", options.port, []) as source:
                benchmark = Benchmark(options, Path(name), source)
                benchmark.fill("load", PARTITIONS, options.mib * 1024)
                benchmark.copy("mirror")
                benchmark.copy("MirrorMaker 2")
                benchmark.promote()
    except BenchmarkError as error:
        sys.exit(f"error: {error}")


if __name__ == "__main__":
    main()
