"""Checks that slow networks and a slow disk cause no failover: `python3 latency.py BINDIR [--scenario NAME]... [--seconds N]`.

Each scenario runs three nodes with default settings under a steady librdkafka load. It fails on any controller election, broker
fencing or partition leader change, and on any record that is not acknowledged or not consumed. Scenarios run concurrently.

Needs root, `ip`, `tc`, `unshare`, `nsenter`, `setpriv` and confluent-kafka. If the kernel has no netem, it also needs
`wirefilter` and `vde_switch` (Debian: vde-wirefilter and vde-switch).

Each scenario is a child process in its own network, mount and PID namespaces, so its links and processes end with it. Its clients
run on a bridge, and each node has a further network namespace with a link to that bridge.
"""

import argparse
import contextlib
import re
import shutil
import socket
import statistics
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from confluent_kafka import Consumer, KafkaException, Producer
from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource, NewTopic, ResourceType

sys.path.append(str(Path(__file__).resolve().parents[2] / "benches/harness"))
from disk import Device, IoCgroup, io_cgroup  # noqa: E402
from host import BenchmarkError, child, run_tool, tail, wait_until  # noqa: E402

# The one-way delay between two nodes in each scenario, in milliseconds.
DELAYS_MS = {"2ms": 2, "40ms": 40, "slow-disk": 0}
NODES = (1, 2, 3)
PORT, HTTP_PORT = 9092, 9644
TOPIC, PARTITIONS, RECORD_BYTES = "load", 12, 200
# Seconds between metric scrapes. Each comes with a metadata change, so that the controllers write to their disks.
CHECK_INTERVAL = 2
PATIENCE = 120
# What a change of each series means. A fenced broker also loses its partitions, so a brief fencing shows as a leader change.
WATCHED = {
    "tidemark_quorum_term": "controller election",
    "tidemark_quorum_leader_id": "change of the active controller",
    'tidemark_cluster_brokers{state="fenced"}': "broker fencing",
    "tidemark_leader_changes_total": "partition leader change",
}


def host_of(node: int) -> str:
    return f"10.0.0.{node}"


# The clients outlive the nodes, and would log every lost connection.
CLIENT = {"bootstrap.servers": ",".join(f"{host_of(node)}:{PORT}" for node in NODES), "log_level": 2}


def ip(arguments: str, enter: list[str] | None = None) -> None:
    run_tool([*(enter or []), "ip", *arguments.split()])


def has_netem() -> bool:
    probe = ["unshare", "--net", "tc", "qdisc", "add", "dev", "lo", "root", "netem", "delay", "1ms"]
    return subprocess.run(probe, capture_output=True, check=False).returncode == 0


@contextlib.contextmanager
def namespace(node: int, delay_ms: float, directory: Path) -> Iterator[list[str]]:
    """Links a new network namespace to the bridge, with this delay in each direction. Yields a command prefix to enter it."""
    handle, outer, inner = directory / f"net{node}", f"outer{node}", f"inner{node}"
    handle.touch()
    run_tool(["unshare", f"--net={handle}", "true"])
    enter = ["nsenter", f"--net={handle}"]
    ends = [([], outer), (enter, inner)]
    with contextlib.ExitStack() as stack:
        if not delay_ms or has_netem():
            ip(f"link add {outer} type veth peer name {inner} netns {handle}")
            for prefix, device in ends if delay_ms else ():
                run_tool([*prefix, "tc", "qdisc", "add", "dev", device, "root", "netem", "delay", f"{delay_ms}ms"])
        else:
            if not all(map(shutil.which, ("wirefilter", "vde_switch"))):
                raise BenchmarkError("the kernel has no netem; install the Debian packages vde-wirefilter and vde-switch")
            ip(f"tuntap add {outer} mode tap")
            ip(f"tuntap add {inner} mode tap", enter)
            for prefix, device in ends:
                switch = ["vde_switch", "--hub", "--sock", str(directory / device), "--tap", device]
                # Both programs exit at the end of their input.
                stack.enter_context(child([*prefix, *switch], directory / "wires.log", piped=True))
                wait_until((directory / device / "ctl").exists, "vde_switch to listen", PATIENCE)
            wire = ["wirefilter", "-v", f"{directory / outer}:{directory / inner}", "-d", str(delay_ms)]
            stack.enter_context(child(wire, directory / "wires.log", piped=True))
        ip(f"link set {outer} master bridge0 up")
        ip(f"address add {host_of(node)}/24 dev {inner}", enter)
        ip(f"link set {inner} up", enter)
        ip("link set lo up", enter)
        yield enter


@contextlib.contextmanager
def cluster(programs: Path, delay_ms: int, directory: Path) -> Iterator[dict[int, subprocess.Popen[bytes]]]:
    ip("link set lo up")
    ip("link add bridge0 type bridge")
    ip("address add 10.0.0.254/24 dev bridge0")
    ip("link set bridge0 up")
    controllers = ",".join(f"{node}@{host_of(node)}:{PORT}" for node in NODES)
    with contextlib.ExitStack() as stack:
        processes = {}
        for node in NODES:
            # A packet between two nodes crosses two links.
            enter = stack.enter_context(namespace(node, delay_ms / 2, directory))
            flags = [f"--node-id={node}", f"--data-dir={directory}/data{node}", f"--controllers={controllers}"]
            flags += [f"--listen={host_of(node)}:{PORT}", f"--http-listen={host_of(node)}:{HTTP_PORT}"]
            processes[node] = stack.enter_context(child([*enter, programs / "tidemarkd", *flags], directory / f"node{node}.log"))
        wait_until(lambda: all(map(is_ready, NODES)), "the nodes to be ready", PATIENCE)
        yield processes


def get(node: int, path: str) -> str:
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with opener.open(f"http://{host_of(node)}:{HTTP_PORT}{path}", timeout=PATIENCE) as response:
        text: str = response.read().decode()
    return text


def is_ready(node: int) -> bool:
    try:
        get(node, "/health/ready")
    except OSError:
        return False
    return True


def metrics(node: int) -> dict[str, float]:
    return {name: float(value) for name, value in re.findall(r"^(tidemark_\S+) (\S+)$", get(node, "/metrics"), re.MULTILINE)}


def watched() -> dict[tuple[int, str], float]:
    scraped = {node: metrics(node) for node in NODES}
    return {(node, series): scraped[node][series] for node in NODES for series in WATCHED}


def round_trip_ms(node: int) -> float:
    """From the bridge to a node, which equals the one-way delay between two nodes."""
    started = time.monotonic()
    socket.create_connection((host_of(node), HTTP_PORT), timeout=PATIENCE).close()
    return (time.monotonic() - started) * 1000


@dataclass
class Load:
    """A producer of numbered records, a consumer group that reads them, and an admin client."""

    producer: Any = field(default_factory=lambda: Producer(CLIENT))
    admin: Any = field(default_factory=lambda: AdminClient(CLIENT))
    consumer: Any = field(default_factory=lambda: Consumer(CLIENT | {"group.id": "load", "auto.offset.reset": "earliest"}))
    sent: int = 0
    consumed: set[int] = field(default_factory=set)
    latencies: list[float] = field(default_factory=list)
    errors: list[str] = field(default_factory=list)
    changes: list[Any] = field(default_factory=list)

    def warm_up(self) -> None:
        """Creates the topic, and uses it until the internal topics exist too: their first leaders count as changes."""
        self.admin.create_topics([NewTopic(TOPIC, PARTITIONS, len(NODES))])[TOPIC].result(PATIENCE)
        self.consumer.subscribe([TOPIC])
        self.send(10 * PARTITIONS)
        self.drain()
        self.consumer.commit(asynchronous=False)
        self.latencies.clear()

    def send(self, count: int) -> None:
        for number in range(self.sent, self.sent + count):
            self.producer.produce(TOPIC, bytes(RECORD_BYTES), str(number), on_delivery=self.delivered)
        self.sent += count

    def delivered(self, error: Any, message: Any) -> None:
        if error:
            self.errors.append(f"record {message.key().decode()} was not acknowledged: {error}")
        else:
            self.latencies.append(message.latency())

    def poll(self) -> None:
        self.producer.poll(0)
        for message in self.consumer.consume(100_000, timeout=0.05):
            if message.error():
                self.errors.append(f"the consumer failed: {message.error()}")
            else:
                self.consumed.add(int(message.key()))

    def change_metadata(self) -> None:
        retention_ms = str(86_400_000 + len(self.changes))
        entry = ConfigEntry("retention.ms", retention_ms, incremental_operation=AlterConfigOpType.SET)
        resource = ConfigResource(ResourceType.TOPIC, TOPIC, incremental_configs=[entry])
        self.changes.extend(self.admin.incremental_alter_configs([resource]).values())

    def drain(self) -> None:
        deadline = time.monotonic() + PATIENCE
        while len(self.producer) or len(self.consumed) < self.sent:
            if time.monotonic() > deadline:
                missing = self.sent - len(self.consumed)
                raise BenchmarkError("\n".join([f"{missing} of {self.sent} records were never consumed", *self.errors[:10]]))
            self.poll()
        self.errors += [f"a metadata change failed: {error}" for change in self.changes if (error := change.exception(PATIENCE))]


def soak(load: Load, seconds: float, rate: int) -> list[str]:
    """Runs the load, and returns the failovers that it saw."""
    failovers, before, first = [], watched(), load.sent
    started = checked = time.monotonic()
    while True:
        elapsed = time.monotonic() - started
        load.send(first + int(min(elapsed, seconds) * rate) - load.sent)
        load.poll()
        if elapsed >= seconds:
            load.drain()
        elif time.monotonic() - checked >= CHECK_INTERVAL:
            load.change_metadata()
        else:
            continue
        now, checked = watched(), time.monotonic()
        for (node, series), value in now.items():
            if value != (old := before[node, series]):
                failovers.append(f"{WATCHED[series]} after {elapsed:.0f} s: {series} on node {node}: {old:g} -> {value:g}")
        before = now
        if elapsed >= seconds:
            return failovers


def run_scenario(name: str, options: argparse.Namespace) -> list[str]:
    """Runs inside the scenario's namespaces. Prints what it measured, and returns the problems."""
    directory: Path = options.inside
    with cluster(options.programs, DELAYS_MS[name], directory) as processes, contextlib.ExitStack() as stack:
        load = Load()
        stack.callback(load.consumer.close)
        load.warm_up()
        delay_ms = statistics.median(round_trip_ms(node) for node in NODES for _ in range(5))
        if delay_ms < DELAYS_MS[name] * 0.75:
            raise BenchmarkError(f"the links do not delay packets: {delay_ms:.1f} ms between the nodes")
        condition = f"{delay_ms:.1f} ms between the nodes"
        cgroup: IoCgroup | None = None
        if name == "slow-disk":
            controller = int(metrics(NODES[0])["tidemark_quorum_leader_id"])
            cgroup = stack.enter_context(io_cgroup(directory.name, Device.holding(directory)))
            # A cgroup can be removed only when it is empty.
            stack.callback(processes[controller].wait)
            stack.callback(processes[controller].kill)
            stack.callback(cgroup.cap, None)
            cgroup.add(processes[controller].pid)
            cgroup.cap(options.iops)
        problems = soak(load, options.seconds, options.rate) + load.errors
        if cgroup:
            iops = cgroup.writes() / options.seconds
            condition = f"{iops:.0f} writes/s on the disk of the active controller"
            if not options.iops / 2 <= iops <= options.iops * 2:
                problems.append(f"the cap of {options.iops} writes/s did not limit the node; raise --rate or --seconds")
        shrinks = sum(metrics(node)["tidemark_isr_shrinks_total"] for node in NODES)
        load.latencies.sort()
        p50, p99, longest = (load.latencies[int(share * (len(load.latencies) - 1))] * 1000 for share in (0.5, 0.99, 1))
        print(
            f"{name}: {condition}; {load.sent} records and {len(load.changes)} metadata changes in {options.seconds:g} s; "
            f"acknowledged in {p50:.0f} ms (p50), {p99:.0f} ms (p99), {longest:.0f} ms (max); {shrinks:g} ISR shrinks"
        )
        return problems


def report_scenario(name: str, options: argparse.Namespace) -> bool:
    try:
        problems = run_scenario(name, options)
    except (BenchmarkError, KafkaException, OSError) as error:
        problems = [str(error)]
    if problems:
        logs = [f"--- {log.name}\n{tail(log)}" for log in sorted(options.inside.glob("*.log"))]
        print("\n".join([f"{name}: FAILED", *problems[:30], *logs]))
    else:
        print(f"{name}: passed")
    return not problems


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("programs", metavar="BINDIR", type=Path, help="the directory with tidemarkd")
    parser.add_argument("--scenario", action="append", choices=list(DELAYS_MS), help="may be repeated (default: all)")
    parser.add_argument("--seconds", type=float, default=600, help="duration of the load (default: 600)")
    parser.add_argument("--rate", type=int, default=1000, help="records per second (default: 1000)")
    parser.add_argument("--iops", type=int, default=30, help="writes per second of the slow disk (default: 30)")
    parser.add_argument("--dir", type=Path, default=Path("/var/tmp"), help="for the data, on ext4 or XFS (default: /var/tmp)")
    parser.add_argument("--inside", type=Path, help=argparse.SUPPRESS)
    options = parser.parse_args()
    if min(options.seconds, options.rate, options.iops) < 1:
        parser.error("--seconds, --rate and --iops must be at least 1")
    if not (options.programs / "tidemarkd").is_file():
        parser.error(f"{options.programs} has no tidemarkd; build it with `cargo build --release`")
    if options.inside:
        return 0 if report_scenario(options.scenario[-1], options) else 1

    isolate = ["setpriv", "--pdeathsig", "KILL", "unshare", "--net", "--pid", "--mount-proc", "--kill-child"]
    with contextlib.ExitStack() as stack:
        runs = []
        for name in dict.fromkeys(options.scenario or DELAYS_MS):
            directory = stack.enter_context(tempfile.TemporaryDirectory(prefix=f"tidemark-{name}-", dir=options.dir))
            command = [*isolate, sys.executable, "-B", *sys.argv, "--scenario", name, "--inside", directory]
            runs.append(stack.enter_context(subprocess.Popen(command)))
        return 1 if any([run.wait() for run in runs]) else 0


if __name__ == "__main__":
    sys.exit(main())
