"""A mirror that copies a topic from three Kafka brokers to three Tidemark nodes."""

import os
import time
from dataclasses import replace
from functools import partial

import kafka_tools
from cluster import CLUSTER_PORTS, NODES_MAX, Cluster, Kafka, Tidemark, Topic
from confluent_kafka import Consumer, Producer, TopicPartition
from host import BenchmarkError, run_tool, wait_until
from rounds import Meter, Options, Variant, alternate, running_clusters
from tables import Figure, Round, percentiles, print_results

RECORDS = 512 << 10
PARTITIONS = 12
PROBES = 200
PROBE_PAUSE = 0.02
TIMEOUT = 180


def lags_ms(source: Cluster, target: Cluster, topic: Topic, probes: int) -> list[float]:
    """From Kafka's acknowledgement of a record to its arrival at a consumer of the copy."""
    producer = Producer({"bootstrap.servers": source.bootstrap, "linger.ms": 0, "log_level": 0})
    consumer = Consumer({"bootstrap.servers": target.bootstrap, "group.id": "probe", "log_level": 0})
    consumer.assign([TopicPartition(topic.name, 0, consumer.get_watermark_offsets(TopicPartition(topic.name, 0))[1])])
    lags = []
    for _ in range(probes):
        probe = os.urandom(8)
        producer.produce(topic.name, probe, partition=0)
        producer.flush()
        sent = time.monotonic()
        while (message := consumer.poll(TIMEOUT)) and message.value() != probe:
            pass
        if message is None:
            raise BenchmarkError("a record was not copied")
        lags.append((time.monotonic() - sent) * 1000)
        time.sleep(PROBE_PAUSE)
    consumer.close()
    return lags


def copy(options: Options, source: Cluster, topic: Topic, build: Tidemark) -> Round:
    system, records = replace(build, settings={"sources-dir": source.directory}), source.end_offsets(topic)
    with running_clusters(replace(options, port=options.port + CLUSTER_PORTS), [system], NODES_MAX) as (target,):
        meter, began = Meter(target.directory, target.pids()), time.monotonic()
        run_tool(target.cli("mirror", "start", "kafka", "--topics", topic.name))
        wait_until(lambda: target.is_in_sync(topic) and target.end_offsets(topic) >= records, "the copy")
        figures = {Figure.RATE: records / (time.monotonic() - began)} | meter.costs(records)
        return figures | percentiles(lags_ms(source, target, topic, options.scaled(PROBES)), Figure.LAG_P50, Figure.LAG_P99)


def lag(options: Options) -> None:
    """the rate of a mirror of Kafka, and its lag once it has caught up"""
    with running_clusters(options, [Kafka()], NODES_MAX) as (source,):
        (source.directory / "kafka.toml").write_text(f"bootstrap = {source.bootstrap.split(',')}\n")
        topic = source.create_topic(PARTITIONS)
        kafka_tools.produce(source, topic, options.scaled(RECORDS), "--record-size", 1024)
        case = f"1 KiB, {PARTITIONS} partitions"
        variants = [Variant(case, build.name, partial(copy, options, source, topic, build)) for build in options.builds]
        results = alternate(options.rounds, variants)
    print_results(results, [Figure.RATE, Figure.CPU, Figure.LAG_P50, Figure.LAG_P99])
