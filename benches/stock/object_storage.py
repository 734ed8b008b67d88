#!/usr/bin/env python3
"""Measures what a bucket costs producers, its recovery point, the time to restore, and reads from it.

Three nodes run on loopback. They get the store's credentials from the environment. Each run writes
below a new prefix of the URL, and deletes it afterwards.
"""

import argparse
import contextlib
import json
import re
import statistics
import subprocess
import sys
import tempfile
import time
import urllib.request
import uuid
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor, wait
from pathlib import Path
from typing import Any

from cluster import NODES, REPOSITORY, Cluster, Tidemark, address, running_cluster
from host import BenchmarkError, describe_host, process_usage

SAMPLE_SECONDS = 0.25


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter)
    parser.add_argument("url", help="a bucket, such as s3://acme/bench or file:///dev/shm")
    parser.add_argument("--lag", default="5s", help="bucket_lag")
    parser.add_argument("--rate", type=int, default=10_000, help="records of 1 KiB per second, over 12 partitions")
    parser.add_argument("--seconds", type=int, default=20, help="duration of a round of producing")
    parser.add_argument("--rounds", type=int, default=3, help="rounds with and without the bucket")
    parser.add_argument("--partitions", type=int, default=1000, help="partitions of the topic to restore")
    parser.add_argument("--mib", type=int, default=1024, help="size of that topic, and of the one to read")
    parser.add_argument("--programs", type=Path, default=REPOSITORY / "target/release", help="directory of the binaries")
    parser.add_argument("--dir", type=Path, default=REPOSITORY / "target", help="where the brokers store their data")
    parser.add_argument("--port", type=int, default=19092, help="first of six ports on 127.0.0.1")
    return parser.parse_args()


class Benchmark:
    def __init__(self, options: argparse.Namespace, directory: Path) -> None:
        self.options, self.directory = options, directory
        self.url = ""
        self.last_records: set[str] = set()

    def tidemark(self, *arguments: object) -> str:
        brokers = ",".join(address(self.options.port, node) for node in NODES)
        command = [str(word) for word in (self.options.programs / "tidemark", "--brokers", brokers, *arguments)]
        done = subprocess.run(command, capture_output=True, text=True, check=False)
        if done.returncode:
            raise BenchmarkError(f"`{' '.join(command)}` failed: {done.stderr or done.stdout}")
        return done.stdout

    def report(self, *arguments: object) -> Any:
        return json.loads(self.tidemark(*arguments, "--output", "json"))

    @contextlib.contextmanager
    def new_prefix(self) -> Iterator[None]:
        self.url = f"{self.options.url.rstrip('/')}/{uuid.uuid4().hex}"
        yield
        clusters = self.report("bucket", "list", self.url)["clusters"]
        # Newest first, because a restored cluster keeps the objects of its source.
        for cluster in sorted(clusters, key=lambda one: -one["written_ms"]):
            self.tidemark("bucket", "clean", f"{self.url}/{cluster['id']}", "--force", "--yes")

    def cluster(self, has_bucket: bool) -> contextlib.AbstractContextManager[Cluster]:
        settings = {"bucket-url": self.url, "bucket-lag": self.options.lag} if has_bucket else {}
        system = Tidemark(self.options.programs / "tidemarkd", settings=settings)
        return running_cluster(system, self.directory / "cluster", self.options.port, [])

    def lag(self) -> float:
        """The age of the cluster's recovery point in seconds, or 0 without a bucket."""
        lags = []
        for node in NODES:
            with urllib.request.urlopen(f"http://{address(self.options.port, node, second=True)}/metrics") as response:
                lags += re.findall(r"^tidemark_bucket_lag_seconds (\S+)", response.read().decode(), re.MULTILINE)
        return max(map(float, lags), default=0.0)

    def produce(self, has_bucket: bool) -> dict[str, float]:
        options = self.options
        with self.cluster(has_bucket) as cluster, ThreadPoolExecutor() as pool:
            cluster.create_topic("load", 12, replicated=True)
            before = sum(process_usage(broker.pid).cpu for broker in cluster.brokers)
            load = ("bench", "produce", "--topic", "load", "--rate", options.rate, "--duration", f"{options.seconds}s")
            producing, lag = pool.submit(self.report, *load), 0.0
            while not wait([producing], timeout=SAMPLE_SECONDS).done:
                lag = max(lag, self.lag())
            report = producing.result()
            if has_bucket:
                self.tidemark("bucket", "status", "--sync")
            cpu_ns = sum(process_usage(broker.pid).cpu for broker in cluster.brokers) - before
        return {
            "produce p50, ms": report["latency"]["p50_ms"],
            "produce p99, ms": report["latency"]["p99_ms"],
            "broker CPU per record, µs": cpu_ns / 1000 / report["records"],
            "oldest recovery point, s": lag,
        }

    def overhead(self) -> None:
        with self.new_prefix():
            rounds = [(self.produce(has_bucket=False), self.produce(has_bucket=True)) for _ in range(self.options.rounds)]
        for name in rounds[0][0]:
            without, with_bucket = ([pair[side][name] for pair in rounds] for side in (0, 1))
            print(f"{name}: {spread(with_bucket)} with the bucket" + (f", {spread(without)} without" if any(without) else ""))

    @contextlib.contextmanager
    def restored(self, partitions: int) -> Iterator[float]:
        """Fills the topic `lost`, destroys its cluster and restores it. Yields when the new nodes were started."""
        with self.new_prefix():
            with self.cluster(has_bucket=True) as cluster:
                cluster.create_topic("lost", partitions, replicated=True)
                self.tidemark("bench", "produce", "--topic", "lost", "--records", self.options.mib * 1024)
                self.tidemark("bucket", "status", "--sync")
                self.last_records = self.read_last()
            started = time.monotonic()
            with self.cluster(has_bucket=True):
                self.tidemark("cluster", "restore", "--yes")
                yield started
                # Without its first catalog, the new cluster's objects could not be listed and cleaned.
                self.tidemark("bucket", "status", "--sync")

    def read_last(self) -> set[str]:
        """The partition and offset of each last record. The producer may have left some partitions empty."""
        return set(self.tidemark("consume", "lost", "--offset=-1", "--exit-at-end", "--format", "%p@%o\\n").split())

    def restore(self) -> None:
        partitions = self.options.partitions
        with self.restored(partitions) as started:
            returned = time.monotonic() - started
            read = self.read_last()
            served = time.monotonic() - started
        if read != self.last_records:
            raise BenchmarkError(f"{len(read ^ self.last_records)} last records differ after the restore")
        print(f"restore: done {returned:.1f} s after the nodes started; {len(read)} partitions served a record by {served:.1f} s")

    def read(self) -> None:
        through_broker, direct = [], []
        with self.restored(partitions=1):
            # The restore can end before the new cluster has written the catalog that `bucket list` needs.
            self.tidemark("bucket", "status", "--sync")
            source = min(self.report("bucket", "list", self.url)["clusters"], key=lambda one: one["written_ms"])
            for _ in range(self.options.rounds):
                began = time.monotonic()
                size = self.report("bucket", "verify", f"{self.url}/{source['id']}", "--deep")["size_bytes"]
                direct.append(size / 1e6 / (time.monotonic() - began))
                through_broker.append(self.report("bench", "consume", "--topic", "lost")["megabytes_per_second"])
        print(f"reading one partition, MB/s: {spread(through_broker)} through a broker, {spread(direct)} directly")


def spread(values: list[float]) -> str:
    return f"{statistics.median(values):.1f} ({min(values):.1f} to {max(values):.1f})"


def main() -> None:
    options = parse_options()
    print(describe_host())
    with tempfile.TemporaryDirectory(dir=options.dir) as directory:
        benchmark = Benchmark(options, Path(directory))
        try:
            benchmark.overhead()
            benchmark.restore()
            benchmark.read()
        except BenchmarkError as error:
            sys.exit(f"error: {error}")


if __name__ == "__main__":
    main()
