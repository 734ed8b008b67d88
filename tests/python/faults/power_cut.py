"""Cuts the power of loaded brokers on a real file system, and checks that everything acknowledged or consumed is still there.

Each node has its own image on a loop device. A cut freezes the process, shuts the file system down without writing its journal
or its dirty pages, kills the process, and mounts the image again. That finds a missing fsync, but not a write that is lost in
the cache of a device. Needs root, confluent-kafka, iproute2 and the file system's mkfs, with tests/python/bucket on PYTHONPATH.
"""

import argparse
import os
import random
import shutil
import signal
import sys
import tempfile
import threading
import time
import traceback
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path

from local_cluster import Cluster, Failure, Node, enter_namespaces, freeze
from power_load import LOST, Load
from volumes import Volume

CONTROL_ROUNDS = 4


class Neighbor:
    """An unrelated program that fsyncs its own file on each volume.

    Without it, one fsync of a broker can save all its other files too.
    """

    def __init__(self, volumes: Sequence[Volume]) -> None:
        # Held while a file is open, which would prevent the unmounting.
        self.writing = threading.Lock()
        self.has_ended = threading.Event()
        self.thread = threading.Thread(target=self.write, args=[volumes], daemon=True)
        self.thread.start()

    def write(self, volumes: Sequence[Volume]) -> None:
        while not self.has_ended.wait(0.005):
            for volume in volumes:
                # The power may be off.
                with self.writing, suppress(OSError), (volume.mount_point / "neighbor").open("ab", buffering=0) as file:
                    file.write(b"unrelated")
                    os.fsync(file.fileno())

    def stop(self) -> None:
        self.has_ended.set()
        self.thread.join()


class Faults:
    """The ways in which the power fails. The pauses vary the timing, and wait for nothing."""

    def __init__(self, volumes: dict[Node, Volume], dice: random.Random) -> None:
        self.volumes, self.nodes, self.dice = volumes, list(volumes), dice
        self.neighbor = Neighbor(list(volumes.values()))

    def shuffled(self, nodes: Sequence[Node]) -> list[Node]:
        return self.dice.sample(nodes, len(nodes))

    def pause(self, shortest_s: float, longest_s: float) -> None:
        time.sleep(self.dice.uniform(shortest_s, longest_s))

    def cut(self, nodes: Sequence[Node]) -> None:
        freeze(nodes)
        for node in nodes:
            self.volumes[node].cut_power()
        for node in nodes:
            node.kill()
        with self.neighbor.writing:
            for node in nodes:
                self.volumes[node].remount()

    def start(self, nodes: Sequence[Node], apart_s: float = 0) -> None:
        for node in self.shuffled(nodes):
            journal = self.dice.choice(["512MiB", "512MiB", "8MiB", "1MiB"])
            checkpoints = self.dice.choice(["5s", "5s", "300ms", "1h"])
            node.start("--retention-interval=500ms", f"--journal-bytes={journal}", f"--checkpoint-interval={checkpoints}")
            self.pause(0, apart_s)

    def at_once(self) -> None:
        self.cut(self.nodes)
        self.start(self.nodes)

    def during_recovery(self) -> None:
        for _ in range(3):
            self.at_once()
            self.pause(0.02, 0.6)
        self.at_once()

    def killed_then_cut(self) -> None:
        for node in self.nodes:
            node.kill()
        self.start(self.nodes)
        self.pause(0.1, 3)
        self.at_once()

    def staggered(self) -> None:
        for node in self.shuffled(self.nodes):
            self.cut([node])
            self.pause(0, 2)
        self.start(self.nodes, apart_s=1.5)

    def one_by_one(self) -> None:
        for node in self.shuffled(self.nodes):
            self.cut([node])
            self.pause(0, 1.5)
            self.start([node])
            self.pause(0, 2)

    def others_paused(self) -> None:
        """One node loses power while a second lags, and returns while the third is frozen."""
        first, second, third = self.shuffled(self.nodes)
        freeze([second])
        self.pause(0.2, 3)
        self.cut([first])
        freeze([third])
        second.send(signal.SIGCONT)
        self.start([first])
        self.pause(1, 4)
        third.send(signal.SIGCONT)


Fault = Callable[[Faults], None]
SINGLE_NODE_FAULTS: list[Fault] = [Faults.at_once, Faults.during_recovery, Faults.killed_then_cut]
FAULTS: list[Fault] = [*SINGLE_NODE_FAULTS, Faults.staggered, Faults.one_by_one, Faults.others_paused]


def trial(arguments: argparse.Namespace, size: int, durability: str, rounds: Sequence[Fault]) -> list[str]:
    """Returns the problems of the first round that has any."""
    name, dice = f"{arguments.file_system}-{size}-{durability}", random.Random(arguments.seed)
    logs = Path(arguments.logs, name)
    shutil.rmtree(logs, ignore_errors=True)
    with tempfile.TemporaryDirectory() as directory:
        cluster, volumes, load = Cluster(arguments.programs, Path(directory), logs, size), {}, None
        faults = None
        try:
            for node in cluster.nodes:
                volumes[node] = Volume(node.volume, arguments.file_system)
            faults = Faults(volumes, dice)
            faults.start(cluster.nodes)
            cluster.await_health()
            load = Load(cluster, durability)
            for number, fault in enumerate(rounds, 1):
                load.is_running.set()
                faults.pause(2, arguments.seconds)
                fault(faults)
                load.is_running.clear()
                cluster.await_health()
                problems = load.check()
                totals = ", ".join(f"{count} {what}" for what, count in load.totals().items())
                print(f"{name}, round {number}, {fault.__name__}: {totals}", *problems[:10], sep="\n    ", flush=True)
                if problems:
                    return problems
            return [f"the load had no {what}" for what, count in load.totals().items() if not count]
        finally:
            if faults:
                faults.neighbor.stop()
            if load:
                load.close()
            for node, volume in volumes.items():
                node.kill()
                if node.volume.is_mount():
                    volume.unmount()


def run_trials(arguments: argparse.Namespace) -> None:
    for run in arguments.runs:
        if run == "control":
            if not any(LOST in problem for problem in trial(arguments, 1, "memory", [Faults.at_once] * CONTROL_ROUNDS)):
                raise Failure("the control with durability=memory has lost nothing, so the cuts have no effect")
            print("the control has lost records, as it must")
            continue
        faults = [fault for fault in (SINGLE_NODE_FAULTS if run == "1" else FAULTS) if fault.__name__ in arguments.faults]
        if not faults:
            raise Failure("none of these faults applies to a single node; add `--runs 3`")
        if problems := trial(arguments, int(run), "disk", [faults[turn % len(faults)] for turn in range(arguments.rounds)]):
            raise Failure(f"after a power cut of {run} node(s) on {arguments.file_system}: {'; '.join(problems[:3])}")


def main() -> None:
    parser, names, runs = argparse.ArgumentParser(description=__doc__), [it.__name__ for it in FAULTS], ["control", "1", "3"]
    parser.add_argument("programs", type=lambda text: Path(text).resolve(), help="the directory with tidemark and tidemarkd")
    parser.add_argument("file_system", choices=["ext4", "xfs"])
    parser.add_argument("--runs", nargs="+", choices=runs, default=runs, help="the control, which must lose records, or nodes")
    parser.add_argument("--faults", nargs="+", choices=names, default=names)
    parser.add_argument("--rounds", type=int, default=len(FAULTS), help="faults in each run")
    parser.add_argument("--seconds", type=float, default=7, help="the longest load before a fault")
    parser.add_argument("--seed", type=int, default=int(time.time()), help="repeats the faults, but not the load")
    parser.add_argument("--logs", type=os.path.abspath, default="target/long/power-cuts", help="where the brokers' logs go")
    arguments, code = parser.parse_args(), 0
    enter_namespaces()
    print(f"seed {arguments.seed}", flush=True)
    try:
        run_trials(arguments)
        print("ok")
    except Exception:
        print(f"{traceback.format_exc()}The logs are in {arguments.logs}")
        code = 1
    sys.stdout.flush()
    # librdkafka's destructors can wait for brokers that are gone.
    os._exit(code)


if __name__ == "__main__":
    main()
