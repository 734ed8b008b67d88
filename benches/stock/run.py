#!/usr/bin/env python3
"""Compares Tidemark with Apache Kafka under stock clients: keyed 1 KiB records, three nodes, three replicas.

benches/README.md describes the method.
"""

import argparse
import contextlib
import fcntl
import itertools
import math
import os
import re
import resource
import shlex
import shutil
import sys
import time
from collections.abc import Callable, Iterator
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import TypeVar

try:
    import confluent_kafka
except ImportError:
    sys.exit("error: this benchmark needs librdkafka; run `pip install confluent-kafka`")

from clients import CLIENTS, ClientPair, client_pair
from cluster import NODES, REPOSITORY, Cluster, Kafka, StandIn, System, Tidemark, kafka_classpath, running_cluster
from disk import Device, IoCgroup, io_cgroup, probe, sync_filesystem
from host import BenchmarkError, describe_host, exit_on_signals, run_tool, wait_until
from measure import JIT_QUIET, Load, Metrics, NothingMeasured, Rig, Stalled, caveats
from report import Case, Result, Results, markdown

SYSTEMS = ("kafka", "tidemark", "tidemark-memory", "earlier", "earlier-memory", "stand-in")
LOADS = ("fixed", "peak", "idle")
# Disk space of one record on all replicas, if it is alone in its batch.
STORED_RECORD_BYTES = 1110 * len(NODES)
# For preallocated segments, journals and metadata logs.
DISK_MARGIN_GIB = 3
# Records per second for which the first peak round of a case needs room in its topic.
EXPECTED_PEAK_RATE = 200_000
# The stand-in needs no disk space. This rate only sizes the clients' arrays of times.
STAND_IN_RATE = 600_000
IDLE_RATE = 200
# An overloaded cluster can stall for a whole peak round. That round is repeated once, this many times as long.
STALL_FACTOR = 4
WARM_UP_PARTITIONS = 100
WARM_UP_STEP_SECONDS = 2
STARTED = time.monotonic()

T = TypeVar("T")


def progress(text: str) -> None:
    print(f"[{time.monotonic() - STARTED:4.0f} s] {text}", file=sys.stderr, flush=True)


def list_of(parse: Callable[[str], T]) -> Callable[[str], list[T]]:
    return lambda text: list(dict.fromkeys(parse(item) for item in text.split(",")))


def one_of(names: tuple[str, ...]) -> Callable[[str], str]:
    def parse(text: str) -> str:
        if text not in names:
            raise argparse.ArgumentTypeError(f"{text!r} is not one of {', '.join(names)}")
        return text

    return parse


def count(text: str) -> int:
    if not text.isdecimal() or int(text) == 0:
        raise argparse.ArgumentTypeError(f"{text!r} is not a positive integer")
    return int(text)


def amount(text: str) -> float:
    if not re.fullmatch(r"\d+(\.\d+)?", text):
        raise argparse.ArgumentTypeError(f"{text!r} is not a number such as 2 or 0.5")
    return float(text)


def iops(text: str) -> int | None:
    return None if text == "none" else count(text)


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)

    def option(name: str, parse: Callable[[str], object], default: str | None, text: str) -> None:
        parser.add_argument(name, type=parse, default=default, help=text + (" [%(default)s]" if default else ""))

    option("--systems", list_of(one_of(SYSTEMS)), None, f"of {','.join(SYSTEMS)} [the first three, and those given a path]")
    option("--clients", list_of(one_of(CLIENTS)), ",".join(CLIENTS), "client libraries")
    option("--partitions", list_of(count), "12,100,1000", "partition counts of the fixed and peak loads")
    option("--loads", list_of(one_of(LOADS)), ",".join(LOADS), "loads")
    option("--caps", list_of(iops), "none,3000", "write IOPS per broker for the fixed and peak loads; a cap needs root")
    option("--seconds", amount, "10", "measured time of a round")
    option("--ramp", amount, "2", "seconds of load before the measured time")
    option("--rounds", count, "3", "rounds of each case")
    option("--repeats", amount, "0", "how many flagged rounds of each case are replaced")
    option("--warm-up", amount, "120", "longest JVM warm-up per system and client, in seconds")
    option("--rate", count, "2000", "records per second of the fixed load")
    option("--idle-partitions", count, "2000", "partitions of the idle load")
    option("--tidemarkd", Path, str(REPOSITORY / "target/release/tidemarkd"), "the broker to measure")
    option("--earlier", Path, None, "another tidemarkd to compare with")
    option("--stand-in", Path, None, "the stand-in program, which shows the limit of the clients")
    option("--dir", Path, str(REPOSITORY / "target/stock"), "where the brokers store their data")
    option("--disk-gib", amount, "24", "most record data on disk at a time, over all replicas")
    option("--port", count, "19092", "first of six ports on 127.0.0.1")
    option("--output", Path, None, "directory for results.json and results.md [a new one in target/stock]")
    parser.add_argument("--append", action="store_true", help="add to the results that are already in --output")
    options = parser.parse_args()

    given = [name for name, path in (("earlier", options.earlier), ("stand-in", options.stand_in)) if path]
    options.systems = options.systems or [*SYSTEMS[:3], *given]
    if not options.stand_in and "stand-in" in options.systems:
        parser.error("the system stand-in needs --stand-in PATH")
    if not options.earlier and any(name.startswith("earlier") for name in options.systems):
        parser.error("the systems earlier and earlier-memory need --earlier PATH")
    if options.seconds < 0.5:
        parser.error("--seconds must be at least 0.5")
    if options.port > 65530:
        parser.error("--port must be at most 65530")
    if options.append and not options.output:
        parser.error("--append needs --output")
    options.output = options.output or REPOSITORY / time.strftime("target/stock/results-%Y%m%d-%H%M%S")
    if (options.output / "results.json").exists() and not options.append:
        parser.error(f"{options.output} already has results; choose another --output, or add --append")
    return options


class Benchmark:
    def __init__(self, options: argparse.Namespace, directory: Path, cleanup: contextlib.ExitStack) -> None:
        self.options, self.directory = options, directory
        self.loads = plan_loads(options)
        self.classpath = kafka_classpath() if "kafka" in options.systems or "java" in options.clients else ""
        self.systems = {name: self.system(name) for name in options.systems}
        self.device = Device.holding(directory)
        self.cgroups: list[IoCgroup] = []
        environment = self.describe()
        try:
            cgroups = [cleanup.enter_context(io_cgroup(f"{directory.name}-{node}", self.device)) for node in NODES]
            environment["cgroups"] = probe(cgroups[0], directory)
            self.cgroups = cgroups
        except BenchmarkError as error:
            if any(options.caps):
                raise BenchmarkError(f"cannot cap IOPS: {error}. To measure without a cap, use --caps none") from error
            environment["cgroups"] = f"not used: {error}"
        progress(f"cgroups: {environment['cgroups']}")
        options.output.mkdir(parents=True, exist_ok=True)
        self.results = Results.load(options.output) if (options.output / "results.json").exists() else Results()
        self.results.environments.append(environment)
        self.client_processes = cleanup.enter_context(contextlib.ExitStack())
        self.clients: dict[str, ClientPair] = {}
        self.topic_ids = itertools.count()
        self.topic: str | None = None
        # The most records that the rounds so far may have left in the topic.
        self.stored_records = 0

    def system(self, name: str) -> System:
        if name == "kafka":
            return Kafka(self.classpath)
        paths = {"tidemark": self.options.tidemarkd, "earlier": self.options.earlier, "stand-in": self.options.stand_in}
        program = paths[name.removesuffix("-memory")]
        if not program.is_file():
            raise BenchmarkError(f"{program} does not exist; run `cargo build --release --workspace`, or correct the path")
        if name == "stand-in":
            return StandIn(program.resolve())
        return Tidemark(program.resolve(), {"durability": "memory"} if name.endswith("-memory") else {})

    def describe(self) -> dict[str, str]:
        environment = {
            "Command": f"`{shlex.join(sys.argv)}`",
            "Date": time.strftime("%Y-%m-%d"),
            "Host": describe_host(),
            "Filesystem": run_tool(["findmnt", "--raw", "--noheadings", "--output=SOURCE,FSTYPE,OPTIONS", "-T", self.directory]),
            "librdkafka": confluent_kafka.libversion()[0],
        }
        if kafka := re.search(r"kafka-clients-([^/]+)\.jar", self.classpath):
            environment |= {"Kafka and its Java client": kafka[1], "Java": run_tool(["java", "-version"]).splitlines()[0]}
        for name, system in self.systems.items():
            if isinstance(system, Tidemark):
                environment[name.removesuffix("-memory")] = run_tool([system.program, "--version"])
        return environment

    def run(self) -> None:
        """A system that fails does not keep the others from being measured."""
        for name, system in self.systems.items():
            try:
                self.run_system(name, system)
            except (BenchmarkError, confluent_kafka.KafkaException) as error:
                self.record_failure(f"{name}: {error}")
                # The clients may be in the middle of a command.
                self.client_processes.close()
                self.clients.clear()

    def record_failure(self, text: str) -> None:
        progress(f"error: {text}")
        self.results.failures.append(text)
        self.results.save(self.options.output)

    def run_system(self, name: str, system: System) -> None:
        options = self.options
        for client in options.clients:
            if client not in self.clients:
                self.clients[client] = self.client_processes.enter_context(client_pair(client, self.classpath, self.directory))
        progress(f"{name}: starting")
        keyed_loads = [load for load in ("fixed", "peak") if load in options.loads]
        self.topic = None
        with running_cluster(system, self.directory / name, options.port, self.cgroups) as cluster:
            for client in options.clients:
                has_jvm = name == "kafka" or client == "java"
                if keyed_loads and has_jvm and options.warm_up:
                    with self.new_topic(cluster, client, WARM_UP_PARTITIONS) as rig:
                        self.warm_up(rig, [self.loads[load] for load in keyed_loads], options.warm_up)
                for partitions in options.partitions if keyed_loads else []:
                    with self.new_topic(cluster, client, partitions) as rig:
                        # Fixed rates come first, so that no background work that a peak left behind affects their latency.
                        for load, cap in itertools.product(keyed_loads, options.caps):
                            self.measure(rig, name, Case(client, load, self.loads[load].rate, cap, partitions))
                if "idle" in options.loads:
                    with self.new_topic(cluster, client, options.idle_partitions, replicated=False) as rig:
                        if has_jvm and options.warm_up:
                            self.warm_up(rig, [self.loads["idle"]], options.warm_up / 4)
                        self.measure(rig, name, Case(client, "idle", IDLE_RATE, None, options.idle_partitions))

    @contextlib.contextmanager
    def new_topic(self, cluster: Cluster, client: str, partitions: int, replicated: bool = True) -> Iterator[Rig]:
        rig = Rig(cluster, self.clients[client], self.device, self.cgroups)
        self.replace_topic(rig, partitions, replicated)
        yield rig
        rig.clients.ask_both("close")

    def replace_topic(self, rig: Rig, partitions: int, replicated: bool) -> None:
        """Deletes the previous topic, and connects the clients, which must be closed, to a new one."""
        if self.topic:
            rig.cluster.delete_topic(self.topic)
        self.topic, self.stored_records = f"stock{next(self.topic_ids)}", 0
        rig.cluster.create_topic(self.topic, partitions, replicated)
        rig.clients.ask_both("open", rig.cluster.bootstrap, self.topic)
        rig.prime(partitions)
        progress(f"{partitions} partitions are ready")

    def make_room(self, rig: Rig, case: Case, largest_round: int) -> Load:
        """Replaces the topic if the next round might not fit beside its records. Returns the load of that round."""
        load, budget = self.loads[case.load], record_budget(self.options)
        if isinstance(rig.cluster.system, StandIn):
            return load if load.rate else Load(0, STAND_IN_RATE * round_seconds(self.options))
        if self.stored_records and self.stored_records + expected_records(load, self.options, largest_round) > budget:
            rig.clients.ask_both("close")
            self.replace_topic(rig, case.partitions, replicated=case.load != "idle")
        return replace(load, max_records=min(load.max_records, budget - self.stored_records))

    def warm_up(self, rig: Rig, loads: list[Load], limit: float) -> None:
        """Alternates the loads until the JIT compilers of brokers and clients are quiet under each."""
        started, records_left = time.monotonic(), record_budget(self.options)
        jit_share = 1.0
        while jit_share >= JIT_QUIET and time.monotonic() - started < limit and records_left > 0:
            jit_share = 0
            for load in loads:
                count, share = rig.exercise(replace(load, max_records=max(records_left // 2, 1)), WARM_UP_STEP_SECONDS)
                records_left -= count
                jit_share = max(jit_share, share)
        progress(f"warmed up for {time.monotonic() - started:.0f} s; JIT compilers now use {jit_share:.0%} of the CPUs")

    def measure(self, rig: Rig, system: str, case: Case) -> None:
        options, largest_round = self.options, 0
        label = f"{system}, {case.title()}, {case.partitions} partitions"
        rounds, repeats = options.rounds, options.repeats
        while rounds:
            rounds -= 1
            try:
                try:
                    metrics, notes = self.run_round(rig, case, largest_round, options.seconds), []
                except Stalled:
                    if case.rate:
                        raise
                    metrics = self.run_round(rig, case, largest_round, STALL_FACTOR * options.seconds)
                    notes = ["a stalled round was replaced by a longer one"]
            except NothingMeasured as error:
                self.record_failure(f"{label}: {error}")
                continue
            largest_round = max(largest_round, int(metrics["verified_records"]))
            notes += caveats(metrics, case.rate, options.seconds)
            assert self.topic
            if not rig.cluster.is_in_sync(self.topic):
                notes.append("replicas left the ISR")
            if notes and repeats >= 1:
                rounds, repeats = rounds + 1, repeats - 1
                notes.append("it is repeated")
            else:
                self.results.rounds.append(Result(case, system, metrics, notes))
                self.results.save(options.output)
            progress(
                f"{label}: {metrics['records_per_s']:,.0f} records/s, "
                f"end-to-end p50 {metrics['end_to_end_p50_ms']:.1f} ms" + "".join(f"; {note}" for note in notes)
            )

    def run_round(self, rig: Rig, case: Case, largest_round: int, seconds: float) -> Metrics:
        load = self.make_room(rig, case, largest_round)
        assert self.topic
        wait_until(partial(rig.cluster.is_in_sync, self.topic), "all replicas to be in sync")
        written = self.synced_bytes()
        try:
            with capped(self.cgroups, case.cap):
                metrics = rig.run(load, self.options.ramp, seconds)
        except NothingMeasured:
            self.stored_records += load.max_records
            raise
        self.stored_records += int(metrics["verified_records"])
        if self.device:
            metrics["device_bytes"] = (self.synced_bytes() - written) / metrics["verified_records"]
        return metrics

    def synced_bytes(self) -> int:
        """The bytes written to the device so far, including those that were still in the page cache."""
        sync_filesystem(self.directory)
        return self.device.writes()[1] if self.device else 0


def record_budget(options: argparse.Namespace) -> int:
    """How many records one topic may hold."""
    return int(options.disk_gib * 2**30) // STORED_RECORD_BYTES


def round_seconds(options: argparse.Namespace) -> int:
    """An upper bound on how long the producer sends in one round."""
    seconds: float = options.ramp + options.seconds
    return math.ceil(seconds) + 1


def expected_records(load: Load, options: argparse.Namespace, largest_round: int) -> int:
    """The room that a round needs. `largest_round` is the most records that a round of this case has sent so far."""
    if load.rate:
        return load.max_records
    return 2 * largest_round or EXPECTED_PEAK_RATE * round_seconds(options)


def plan_loads(options: argparse.Namespace) -> dict[str, Load]:
    """A peak round may use all the disk space."""
    duration, budget = round_seconds(options), record_budget(options)
    fixed = Load(options.rate, options.rate * duration)
    if budget < max(fixed.max_records if "fixed" in options.loads else 0, 1000):
        raise BenchmarkError(f"{options.disk_gib:g} GiB is too little for a round; raise --disk-gib")
    return {"fixed": fixed, "peak": Load(0, budget), "idle": Load(IDLE_RATE, IDLE_RATE * duration, partitions=1)}


@contextlib.contextmanager
def capped(cgroups: list[IoCgroup], cap: int | None) -> Iterator[None]:
    try:
        for cgroup in cgroups:
            cgroup.cap(cap)
        yield
    finally:
        for cgroup in cgroups:
            cgroup.cap(None)


@contextlib.contextmanager
def scratch_directory(options: argparse.Namespace) -> Iterator[Path]:
    """Named after the port and locked, so that a run can safely remove what a killed one left."""
    directory = options.dir.resolve() / f"tidemark-stock-{options.port}"
    directory.mkdir(parents=True, exist_ok=True)
    lock = os.open(directory, os.O_RDONLY)
    try:
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError as error:
        raise BenchmarkError(f"another run is using {directory}; wait for it, or choose another --port") from error
    try:
        for name in SYSTEMS:
            shutil.rmtree(directory / name, ignore_errors=True)
        free, needed = shutil.disk_usage(directory).free / 2**30, options.disk_gib + DISK_MARGIN_GIB
        if free < needed:
            raise BenchmarkError(f"{options.dir} has {free:.0f} of {needed:.0f} GiB free; lower --disk-gib or change --dir")
        yield directory
    finally:
        shutil.rmtree(directory)
        os.close(lock)


def main() -> int:
    options = parse_options()
    exit_on_signals()
    _, most_files = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most_files, most_files))
    try:
        with contextlib.ExitStack() as cleanup:
            benchmark = Benchmark(options, cleanup.enter_context(scratch_directory(options)), cleanup)
            progress(f"writing results to {options.output}")
            benchmark.run()
    except (BenchmarkError, OSError) as error:
        print(f"error: {error}", file=sys.stderr)
        return 1
    progress("done")
    print(markdown(benchmark.results), end="")
    return 1 if benchmark.results.failures else 0


if __name__ == "__main__":
    sys.exit(main())
