#!/usr/bin/env python3
"""Measures how long producers pause when their leader is half alive, on three nodes of Tidemark and of Kafka.

Brokers and clients have their default settings. It needs root and `nft`, and makes its own network and mount namespaces.
It prints one line of JSON for each system and fault, with times in seconds. `null` means longer than the fault has lasted.
"""

import argparse
import contextlib
import itertools
import json
import sys
import tempfile
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from clients import CLIENTS, ClientProcess, client_pair
from cluster import NODES, REPOSITORY, Cluster, Kafka, System, Tidemark, address, kafka_classpath
from confluent_kafka import KafkaException
from confluent_kafka.admin import AdminClient
from host import CLONE_NEWNET, CLONE_NEWNS, LIBC, BenchmarkError, child, exit_on_signals, run_tool, wait_until

FAULTS = ("hung-disk", "partial-cut", "silent-machine")
PORT = 19092
# Each broker runs with this group id plus its node id, by which the packet filter tells the senders apart.
FIRST_GROUP = 45000
TOPIC = "pauses"
RECORDS_PER_SECOND = 20
WARM_UP_SECONDS = 8


@dataclass(frozen=True)
class Trial:
    cluster: Cluster
    producers: dict[str, ClientProcess]
    fault: str
    seconds: int


@contextlib.contextmanager
def cluster_on_own_disks(system: System, directory: Path) -> Iterator[Cluster]:
    with contextlib.ExitStack() as cleanup:
        brokers = []
        for node in NODES:
            image, disk = directory / f"{node}.img", directory / f"disk-{node}"
            disk.mkdir()
            run_tool(["mkfs.ext4", "-q", image, "4G"])
            run_tool(["mount", "-o", "loop,noinit_itable", image, disk])
            cleanup.callback(run_tool, ["umount", disk])
            (disk / "data").mkdir()
            (directory / str(node)).symlink_to(disk / "data")
            command = [f"--regid={FIRST_GROUP + node}", "--keep-groups", *system.prepare(node, disk / "data", PORT, NODES)]
            brokers.append(cleanup.enter_context(child(command, directory / f"{node}.log")))
        cluster = Cluster(system, directory, PORT, brokers, NODES)
        wait_until(cluster.is_ready, "the brokers to start")
        cluster.create_topic(TOPIC, 1, replicated=True)
        yield cluster


def ports(*nodes: int) -> str:
    return "{" + ",".join(address(PORT, node, second).split(":")[1] for node in nodes for second in (False, True)) + "}"


def mark_connections() -> None:
    """Marks each connection with the node that has opened it, so that both of its directions can be dropped."""
    rules = "".join(f"meta skgid {FIRST_GROUP + node} tcp dport {ports(*NODES)} ct mark set {node}; " for node in NODES)
    run_tool(["nft", f"table ip marks {{ chain out {{ type filter hook output priority -1; {rules}}}; }}"])


def dropped_packets(fault: str, victim: int) -> list[str]:
    peers = "" if fault == "silent-machine" else "ct mark != 0"
    return [f"ct mark {victim}", *(f"{peers} tcp {end} {ports(victim)}" for end in ("sport", "dport"))]


@contextlib.contextmanager
def injected(fault: str, victim: int, directory: Path) -> Iterator[None]:
    if fault == "hung-disk":
        begin, end = (["fsfreeze", flag, str(directory / f"disk-{victim}")] for flag in ("--freeze", "--unfreeze"))
    else:
        rules = "".join(f"{match} drop; " for match in dropped_packets(fault, victim))
        begin = ["nft", f"table ip fault {{ chain out {{ type filter hook output priority 0; {rules}}}; }}"]
        end = ["nft", "delete table ip fault"]
    run_tool(begin)
    try:
        yield
    finally:
        run_tool(end)


def leader_at(node: int) -> int | None:
    """A new client asks only the broker that it is given."""
    admin = AdminClient({"bootstrap.servers": address(PORT, node), "log_level": 0})
    with contextlib.suppress(KafkaException, KeyError):
        leader: int = admin.list_topics(timeout=1).topics[TOPIC].partitions[0].leader
        return leader if leader in NODES else None
    return None


def longest_pause(producer: ClientProcess, fault: range) -> float | None:
    """`fault` has the monotonic nanoseconds during which it has lasted."""
    count = producer.reply()
    producer.ask("flush")
    producer.times(count)
    acknowledged = sorted(producer.times(count))
    if not 0 < acknowledged[0] < fault.start:
        raise BenchmarkError(f"the {producer.name} has failed records, or none before the fault")
    times = [fault.start, *(each for each in acknowledged if each in fault), fault.stop]
    start, end = max(itertools.pairwise(times), key=lambda gap: gap[1] - gap[0])
    return None if end == fault.stop else round((end - start) / 1e9, 1)


def measure(trial: Trial) -> dict[str, float | None]:
    seconds = WARM_UP_SECONDS + trial.seconds + 1
    for producer in trial.producers.values():
        producer.ask("open", trial.cluster.bootstrap, TOPIC)
    for producer in trial.producers.values():
        producer.tell("send", 1, seconds * RECORDS_PER_SECOND, RECORDS_PER_SECOND, time.monotonic_ns() + seconds * 10**9, 1)
    time.sleep(WARM_UP_SECONDS)
    victim, elected = leader_at(NODES[0]), None
    if victim is None:
        raise BenchmarkError("the partition has no leader before the fault")
    with injected(trial.fault, victim, trial.cluster.directory):
        fault = range(time.monotonic_ns(), time.monotonic_ns() + trial.seconds * 10**9)
        while time.monotonic_ns() in fault:
            if elected is None and leader_at(victim % len(NODES) + 1) not in (None, victim):
                elected = round((time.monotonic_ns() - fault.start) / 1e9, 1)
            time.sleep(0.1)
    return {"leader": elected, **{name: longest_pause(producer, fault) for name, producer in trial.producers.items()}}


def run(options: argparse.Namespace) -> None:
    classpath = kafka_classpath()
    if LIBC.unshare(CLONE_NEWNS | CLONE_NEWNET):
        raise BenchmarkError("cannot create namespaces; run this as root")
    run_tool(["mount", "--make-rprivate", "/"])
    run_tool(["ip", "link", "set", "lo", "up"])
    mark_connections()
    settings = {"min.insync.replicas": "2"}
    tidemarkd = options.programs / "tidemarkd"
    systems: dict[str, System] = {"tidemark": Tidemark(tidemarkd, settings), "kafka": Kafka(classpath, settings)}
    for name, fault in itertools.product(options.systems, options.faults):
        with contextlib.ExitStack() as cleanup:
            directory = Path(cleanup.enter_context(tempfile.TemporaryDirectory(dir=options.dir)))
            cluster = cleanup.enter_context(cluster_on_own_disks(systems[name], directory))
            producers = {each: cleanup.enter_context(client_pair(each, classpath, directory)).producer for each in CLIENTS}
            times = measure(Trial(cluster, producers, fault, options.seconds))
            print(json.dumps({"system": name, "fault": fault, "seconds": options.seconds, **times}), flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--systems", nargs="+", choices=["tidemark", "kafka"], default=["tidemark", "kafka"])
    parser.add_argument("--faults", nargs="+", choices=FAULTS, default=FAULTS)
    parser.add_argument("--seconds", type=int, default=70, help="how long each fault lasts [%(default)s]")
    parser.add_argument("--programs", type=Path, default=REPOSITORY / "target/release", help="the directory of tidemarkd")
    parser.add_argument("--dir", type=Path, default=REPOSITORY / "target", help="where the disk images are stored")
    exit_on_signals()
    try:
        run(parser.parse_args())
    except (BenchmarkError, OSError) as error:
        sys.exit(f"error: {error}")


if __name__ == "__main__":
    main()
