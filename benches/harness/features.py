"""A table of features by interface, on one broker: small and large records, with and without TLS, one run each."""

import itertools
import json
import os
import time
from dataclasses import dataclass, replace
from pathlib import Path

from cluster import Cluster
from confluent_kafka.admin import AlterConfigOpType, ConfigEntry, ConfigResource, ResourceType
from host import BenchmarkError
from interfaces import INTERFACES, Feature, Interface, Job, http_calls, librdkafka
from rounds import Meter, Options, running_clusters
from tables import Figure, number, print_table

PARTITIONS = 4
SCHEMA = json.dumps({"type": "array", "items": "string"})
READS = (Feature.CONSUME, Feature.GROUP, Feature.QUEUE)


def avro_value(strings: int) -> bytes:
    """The prefix for schema 1, and an array that has a block for each string, so that every byte is ASCII."""
    return b"\0\0\0\0\1" + b"".join(b"\x02\x60" + os.urandom(24).hex().encode() for _ in range(strings)) + b"\0"


# Each value, and the number of records in a run.
SIZES = {"100 B": (avro_value(2), 300_000), "10 kB": (avro_value(200), 10_000)}


@dataclass(frozen=True)
class Row:
    feature: Feature
    interface: Interface


@dataclass(frozen=True)
class Column:
    value: bytes
    records: int
    login: Path | None


def prepare(job: Job) -> None:
    name = job.topic.name
    if job.feature is Feature.SCHEMA:
        with http_calls(job.cluster, None) as call:
            call(f"/subjects/{name}-value/versions", {"schema": SCHEMA})
    if job.feature is Feature.QUEUE:
        start = ConfigEntry("share.auto.offset.reset", "earliest", incremental_operation=AlterConfigOpType.SET)
        group = ConfigResource(ResourceType.GROUP, name, incremental_configs=[start])
        job.cluster.admin.incremental_alter_configs([group])[group].result()
    if job.feature in READS:
        librdkafka(replace(job, feature=Feature.PRODUCE))
    # The CLI's input is written before the clock starts.
    job.file(job.records)


def cell(cluster: Cluster, row: Row, column: Column) -> str:
    feature, records = row.feature, column.records
    with cluster.temporary_topic(PARTITIONS, {"value_schema": "full"} if feature is Feature.SCHEMA else {}) as topic:
        job = Job(cluster, topic, feature, column.value, records, column.login)
        prepare(job)
        meter, began = Meter(cluster.directory, cluster.pids()), time.monotonic()
        row.interface.run(job)
        rate, cpu = records / (time.monotonic() - began), meter.costs(records)[Figure.CPU]
        if (stored := cluster.end_offsets(topic)) < records:
            raise BenchmarkError(f"the topic has {stored} of {records} records")
    return f"{number(cpu)} ({number(rate)})"


def table(options: Options) -> None:
    """every feature through every interface, with and without TLS; needs grpcio-tools"""
    cases = {
        f"{feature.value}: {name}": Row(feature, interface)
        for feature in Feature
        for name, interface in INTERFACES.items()
        if feature in interface.features
    }
    titles = options.selected(cases)
    for build in options.builds:
        with running_clusters(options, [replace(build, is_secured=True)], size=1) as (cluster,):
            saved = cluster.directory / "login"
            cluster.administer("user", "create", "bench", "--admin", "--save", saved)
            columns = {
                f"{size}{', TLS' if login else ''}": Column(value, options.scaled(records), login)
                for (size, (value, records)), login in itertools.product(SIZES.items(), (None, saved))
            }
            rows = ([title, *(cell(cluster, cases[title], it) for it in columns.values())] for title in titles)
            print_table([f"{build.name}: broker CPU, µs/record (records/s)"], list(columns), rows)
