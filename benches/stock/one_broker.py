#!/usr/bin/env python3
"""Compares one Tidemark broker with one Kafka broker under Kafka's own producer test on its defaults.

benches/README.md describes the method.
"""

import argparse
import contextlib
import itertools
import json
import math
import os
import re
import resource
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from dataclasses import asdict, dataclass
from pathlib import Path
from statistics import median

try:
    from confluent_kafka import KafkaException, TopicPartition
    from confluent_kafka.admin import OffsetSpec
except ImportError:
    sys.exit("error: this benchmark needs librdkafka; run `pip install confluent-kafka`")

from cluster import KAFKA_SCRIPT_JVM, NODES, REPOSITORY, Cluster, Kafka, Tidemark, java, kafka_classpath, running_cluster
from disk import Device, loop_volume, sync_filesystem
from host import (
    BenchmarkError,
    child,
    cpu_count,
    describe_host,
    exit_on_signals,
    idle_time,
    process_usage,
    run_tool,
    wait_until,
)
from measure import JIT_QUIET, SECOND, Metrics, general_caveats
from report import number, row
from run import amount, count, progress, scratch_directory

SYSTEMS = ("kafka", "tidemark")
TOOL_POM = Path(__file__).with_name("producer-test.xml")
# The heap is that of kafka-producer-perf-test.sh. The locale fixes the format of the numbers that the tool prints.
TOOL_JVM = ("-Xmx512M", *KAFKA_SCRIPT_JVM, "-Duser.language=en", "-Duser.country=US")
TOOL_TIMEOUT = 600
# Only the tool's last line has percentiles. Its progress lines start in the same way.
TOOL_SUMMARY = re.compile(r"^(\d+) records sent, (\d+(?:\.\d+)?) records/sec .* (\d+) ms 50th,", re.MULTILINE)
# The tool exits with 0 after a failed send, for which it prints the exception.
TOOL_ERROR = re.compile(r"^(?:\S*(?:Exception|Error)\b|\[[^]]*\] ERROR ).*", re.MULTILINE)
TOOL_RETRY = "Got error produce response"
# Disk space of one record of 1 KiB.
STORED_RECORD_BYTES = 1110
FIGURES = {
    "records_per_s": "Records/s",
    "broker_cpu_us": "Broker CPU, µs/record",
    "device_bytes": "Device bytes/record",
}


@dataclass(frozen=True)
class Workload:
    record_bytes: int
    partitions: int
    records: int
    # The limit on the disk's bandwidth.
    mb_per_s: int | None = None

    def title(self) -> str:
        limit = f", {self.mb_per_s} MB/s" if self.mb_per_s else ""
        return f"{self.record_bytes} B, {self.partitions} partition{'s' if self.partitions > 1 else ''}{limit}"


@dataclass(frozen=True)
class ToolReport:
    records_per_s: float
    ack_p50_ms: float
    retried: bool


@dataclass(frozen=True)
class Counters:
    """Cumulative values at one moment. Times are in nanoseconds."""

    time: int
    idle: int
    broker_cpu: int
    broker_jit: int
    # The CPU time of all child processes that have ended.
    tool_cpu: int
    device_bytes: int | None


@dataclass(frozen=True)
class Round:
    case: Workload
    system: str
    metrics: Metrics
    caveats: list[str]


def workloads(records: int, mb_per_s: int | None = None) -> list[Workload]:
    """Small records are sent about four times as fast, so all cases take a similar time."""
    if mb_per_s:
        return [Workload(1024, 12, records, mb_per_s)]
    return [Workload(100, 12, 4 * records), Workload(1024, 12, records), Workload(1024, 1, records)]


def checked_report(status: int, output: str, records: int) -> ToolReport:
    """Refuses a run of the tool that did not send every record without an error."""
    ending = "\n".join(output.splitlines()[-15:])
    if status:
        raise BenchmarkError(f"the producer test exited with code {status}:\n{ending}")
    if error := TOOL_ERROR.search(output):
        raise BenchmarkError(f"the producer test reported an error: {error[0]}")
    summary = TOOL_SUMMARY.search(output)
    if not summary:
        raise BenchmarkError(f"the producer test printed no summary:\n{ending}")
    if int(summary[1]) != records:
        raise BenchmarkError(f"the producer test sent {summary[1]} of {records} records")
    return ToolReport(float(summary[2]), float(summary[3]), TOOL_RETRY in output)


def evaluate(system: str, case: Workload, report: ToolReport, stored: int, counters: Sequence[Counters], cpus: int) -> Round:
    """`stored` is the growth of the end offsets. The counters are from the tool's start, its exit, and the end of the sync."""
    if stored != case.records:
        raise BenchmarkError(f"the end offsets of {system} grew by {stored}, but {case.records} records were sent")
    start, end, synced = counters
    capacity = (end.time - start.time) * cpus
    busy = capacity - (end.idle - start.idle)
    ours = end.broker_cpu - start.broker_cpu + end.tool_cpu - start.tool_cpu
    broker = synced.broker_cpu - start.broker_cpu - (synced.broker_jit - start.broker_jit)
    metrics = {
        "seconds": case.records / report.records_per_s,
        "records_per_s": report.records_per_s,
        "ack_p50_ms": report.ack_p50_ms,
        "broker_cpu_us": broker / 1e3 / case.records,
        "busy_share": busy / capacity,
        "jit_share": (end.broker_jit - start.broker_jit) / capacity,
        "other_share": max(busy - ours, 0) / capacity,
    }
    caveats = general_caveats(metrics)
    if report.retried:
        caveats.append("the producer had to retry")
    if start.device_bytes is not None and synced.device_bytes is not None:
        metrics["device_bytes"] = (synced.device_bytes - start.device_bytes) / case.records
        if case.mb_per_s:
            # The page cache hides the limit for gigabytes, which is longer than a round.
            metrics["records_per_s"] = min(report.records_per_s, case.mb_per_s * 1e6 / metrics["device_bytes"])
        if metrics["device_bytes"] < case.record_bytes:
            caveats.append("the device counted fewer bytes than were sent")
    return Round(case, system, metrics, caveats)


Runner = Callable[[str, Workload], Round]


def warm_up(run: Runner, cases: Sequence[Workload], limit: float) -> None:
    """Each broker serves all cases once, and again while its JIT compilers are busy in any of them."""
    for system in SYSTEMS if limit else ():
        deadline, jit_share = time.monotonic() + limit, 1.0
        while jit_share >= JIT_QUIET and time.monotonic() < deadline:
            jit_share = max(run(system, case).metrics["jit_share"] for case in cases)


def alternate(run: Runner, cases: Sequence[Workload], rounds: int, repeats: int) -> tuple[list[Round], list[Round]]:
    """Returns the rounds that count, and those that were replaced because either system's was flagged."""
    kept: list[Round] = []
    replaced: list[Round] = []
    for index, case in itertools.product(range(rounds), cases):
        order = SYSTEMS[::-1] if index % 2 else SYSTEMS
        pair = [run(system, case) for system in order]
        while repeats and any(each.caveats for each in pair):
            repeats -= 1
            replaced += pair
            pair = [run(system, case) for system in order]
        kept += pair
    return kept, replaced


def summary(rounds: Sequence[Round]) -> str:
    lines = [row(["Case", "Figure", "Tidemark", "Kafka", "Tidemark ÷ Kafka"]), "|---|---|--:|--:|--:|"]
    for case in dict.fromkeys(each.case for each in rounds):
        of_case = [each for each in rounds if each.case == case]
        for name in (name for name in FIGURES if name in of_case[0].metrics):
            theirs, ours = ([each.metrics[name] for each in of_case if each.system == system] for system in SYSTEMS)
            cells = [f"{number(median(side))} ({number(min(side))} to {number(max(side))})" for side in (ours, theirs)]
            is_flagged = any(each.caveats for each in of_case)
            ratio = "not comparable" if is_flagged else number(median(ours) / median(theirs))
            lines.append(row([case.title(), FIGURES[name], *cells, ratio]))
    notes = dict.fromkeys(f"- {each.system}, {each.case.title()}: {caveat}." for each in rounds for caveat in each.caveats)
    return "\n".join([*lines, "", *notes]).strip()


def end_offsets(cluster: Cluster, topic: str, partitions: int) -> int:
    """Their sum. A new partition may have no leader for a moment."""
    total = 0

    def read() -> bool:
        nonlocal total
        cluster.check_alive()
        request = {TopicPartition(topic, partition): OffsetSpec.latest() for partition in range(partitions)}
        try:
            total = sum(future.result().offset for future in cluster.admin.list_offsets(request, request_timeout=10).values())
        except KafkaException:
            return False
        return True

    wait_until(read, f"the end offsets of {topic}")
    return total


class Brokers:
    """The two running brokers, of which one at a time is under load."""

    def __init__(self, clusters: dict[str, Cluster], tool_classpath: str, directory: Path) -> None:
        self.clusters, self.tool_classpath, self.directory = clusters, tool_classpath, directory
        self.device = Device.holding(directory)
        self.topic_ids = itertools.count()

    def counters(self, cluster: Cluster) -> Counters:
        cluster.check_alive()
        broker, children = process_usage(cluster.brokers[0].pid), resource.getrusage(resource.RUSAGE_CHILDREN)
        tool_cpu = int((children.ru_utime + children.ru_stime) * SECOND)
        written = self.device.writes()[1] if self.device else None
        return Counters(time.monotonic_ns(), idle_time(), broker.cpu, broker.jit, tool_cpu, written)

    def produce(self, cluster: Cluster, topic: str, case: Workload) -> ToolReport:
        command = [*java(self.tool_classpath, *TOOL_JVM), "org.apache.kafka.tools.ProducerPerformance"]
        command += ["--bootstrap-server", cluster.bootstrap, "--topic", topic, "--throughput", "-1"]
        command += ["--num-records", str(case.records), "--record-size", str(case.record_bytes)]
        log = self.directory / "producer.log"
        log.unlink(missing_ok=True)
        with child(command, log) as tool:
            deadline = time.monotonic() + TOOL_TIMEOUT
            while tool.returncode is None:
                cluster.check_alive()
                if time.monotonic() > deadline:
                    raise BenchmarkError(f"the producer test did not end within {TOOL_TIMEOUT} s; lower --records")
                with contextlib.suppress(subprocess.TimeoutExpired):
                    tool.wait(1)
        return checked_report(tool.returncode, log.read_text(errors="replace"), case.records)

    def run(self, system: str, case: Workload) -> Round:
        """Each round has its own topic, so the disk holds the records of only one."""
        cluster, topic = self.clusters[system], f"round{next(self.topic_ids)}"
        cluster.create_topic(topic, case.partitions, replicated=True)
        first = end_offsets(cluster, topic, case.partitions)
        sync_filesystem(self.directory)
        start = self.counters(cluster)
        report = self.produce(cluster, topic, case)
        end = self.counters(cluster)
        # Kafka's records are still in the page cache.
        sync_filesystem(self.directory)
        synced = self.counters(cluster)
        stored = end_offsets(cluster, topic, case.partitions) - first
        result = evaluate(system, case, report, stored, (start, end, synced), cpu_count())
        cluster.delete_topic(topic)
        rate = result.metrics["records_per_s"]
        shares = f"JIT {result.metrics['jit_share']:.0%} and others {result.metrics['other_share']:.0%} of the CPUs"
        progress("; ".join([f"{system}, {case.title()}: {rate:,.0f} records/s", shares, *result.caveats]))
        return result


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter)
    option = parser.add_argument
    option("--records", type=count, default=700_000, help="records of 1 KiB in a round; four times as many of 100 B")
    option("--rounds", type=count, default=3, help="rounds of each case")
    option("--warm-up", type=amount, default=120, help="seconds after which a broker starts no further pass of its warm-up")
    option("--repeats", type=int, default=3, help="how many flagged rounds of the whole run are replaced")
    option("--mb-per-s", type=count, help="measures 12 partitions on a volume with this bandwidth instead; needs root")
    option("--tidemarkd", type=Path, default=REPOSITORY / "target/release/tidemarkd", help="the broker to measure")
    option("--dir", type=Path, default=REPOSITORY / "target/stock", help="where the brokers store their data")
    option("--port", type=count, default=19092, help="first of twelve ports on 127.0.0.1")
    option("--json", type=Path, help="a file for the figures of every round")
    options = parser.parse_args()
    if options.repeats < 0:
        parser.error("--repeats must not be negative")
    if options.port > 65524:
        parser.error("--port must be at most 65524")
    if not os.access(options.tidemarkd, os.X_OK) or not options.tidemarkd.is_file():
        parser.error(f"{options.tidemarkd} is not a program; run `cargo build --release`, or correct --tidemarkd")
    if options.json and not options.json.parent.is_dir():
        parser.error(f"the directory of {options.json} does not exist")
    options.disk_gib = options.records * STORED_RECORD_BYTES / 2**30
    return options


def benchmark(options: argparse.Namespace) -> str:
    """Any failure ends the run before a figure is saved or summarized."""
    if options.json:
        options.json.unlink(missing_ok=True)
    broker_classpath, tool_classpath = kafka_classpath(), kafka_classpath(TOOL_POM)
    environment = {
        "Host": describe_host(),
        "Kafka": re.findall(r"kafka-clients-([^/]+)\.jar", broker_classpath)[0],
        "Java": run_tool(["java", "-version"]).splitlines()[0],
        "Tidemark": run_tool([options.tidemarkd.resolve(), "--version"]),
    }
    with contextlib.ExitStack() as cleanup:
        directory = cleanup.enter_context(scratch_directory(options))
        volume = None
        if options.mb_per_s:
            # The journal may use a sixteenth of it, and should have its default size.
            volume = cleanup.enter_context(loop_volume(directory, max(math.ceil(2 * options.disk_gib), 17)))
            directory = volume.directory
        cgroups = [volume.cgroup] if volume else []
        systems: tuple[Kafka | Tidemark, ...] = Kafka(broker_classpath), Tidemark(options.tidemarkd.resolve())
        clusters = {
            name: cleanup.enter_context(running_cluster(system, directory / name, port, cgroups, NODES[:1]))
            for name, system, port in zip(SYSTEMS, systems, (options.port, options.port + 6), strict=True)
        }
        brokers, cases = Brokers(clusters, tool_classpath, directory), workloads(options.records, options.mb_per_s)
        progress("warming up")
        warm_up(brokers.run, cases, options.warm_up)
        if volume:
            cleanup.enter_context(volume.limited(options.mb_per_s))
        progress("measuring")
        kept, replaced = alternate(brokers.run, cases, options.rounds, options.repeats)
    if options.json:
        stored = {"environment": environment, "rounds": list(map(asdict, kept)), "replaced": list(map(asdict, replaced))}
        options.json.write_text(json.dumps(stored, indent=1) + "\n")
    return "\n".join([summary(kept), "", *(f"{name}: {value}" for name, value in environment.items())])


def main() -> None:
    options = parse_options()
    exit_on_signals()
    try:
        print(benchmark(options))
    except (BenchmarkError, KafkaException, OSError) as error:
        sys.exit(f"error: {error}")


if __name__ == "__main__":
    main()
