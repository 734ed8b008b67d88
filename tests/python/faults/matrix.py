"""Damages each kind of file on one node of three, and checks that nothing is lost and that the cluster repairs itself.

It also damages the journal of a single node after `kill -9`, and checks that no loss is silent.

The kinds of file come from a listing of a real data directory. A cell is named KIND:DAMAGE:ROLE:STOP. Needs root,
confluent-kafka, iproute2, e2fsprogs and btrfs-progs, with tests/python and tests/python/bucket on PYTHONPATH.
"""

import argparse
import fnmatch
import multiprocessing
import multiprocessing.connection
import os
import pickle
import re
import shutil
import signal
import sys
import tempfile
import time
import traceback
import zlib
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import Any

from cells import (
    BLACKOUTS,
    CLEAN_STOPS,
    DAMAGES,
    EXTRA_DAMAGES,
    IDENTITY,
    KILL_ALL,
    KILL_ONE,
    KILL_SINGLE,
    KILLS,
    ROLES,
    Cell,
    cells_of,
    kill_cells,
)
from local_cluster import Failure, enter_namespaces, run
from matrix_load import TOPICS
from matrix_round import Setup, Template, build_template, list_files, play
from matrix_single import play_single
from processes import die_with_parent

ROUND_DEADLINE_S = 600
# The matrix tests whatever it finds. This list only detects a workload that no longer creates these files.
EXPECTED_KINDS = (
    *(f"topics/events/*/{name}" for name in ("{oldest}.log", "{middle}.log", "{oldest}.index")),
    *(f"topics/events/*/{name}" for name in ("log-start", "deleted-below", "truncations")),
    *(f"topics/table/*/{name}" for name in ("{oldest}.log", "compacted", "removals", "summary")),
    *("topics/__groups/*/{newest}.log", "topics/__transactions/*/{newest}.log"),
    *("metadata/{oldest}.snapshot", "metadata/vote", "journal/{oldest}", "checkpoint", "clean", "format"),
)
# Rounds without damage, which show that the check passes when it should.
UNDAMAGED = [Cell("./", "none", "leader", stop) for stop in ("clean", "blackout-together")]

Task = Callable[[Setup], Any]


class Runner:
    """Runs each task in a process with its own network and mounts, so that no task can affect another."""

    def __init__(self, arguments: argparse.Namespace, scratch: Path) -> None:
        self.arguments, self.scratch = arguments, scratch

    def logs(self, name: str) -> Path:
        return Path(self.arguments.logs, re.sub(r"[^\w.-]+", "_", name).strip("._"))

    def in_child(self, name: str, task: Task, result: Path) -> None:
        die_with_parent()
        signal.alarm(ROUND_DEADLINE_S)
        logs, directory = self.logs(name), self.scratch / "round"
        shutil.rmtree(logs, ignore_errors=True)
        logs.mkdir(parents=True)
        try:
            enter_namespaces()
            run("mount", "-t", "tmpfs", "tmpfs", directory)
            outcome = task(Setup(self.arguments.programs, directory, logs, self.arguments.patience))
        except Exception as error:
            (logs / "traceback.txt").write_text(traceback.format_exc())
            outcome = Failure(f"{type(error).__name__}: {error}")
        result.write_bytes(pickle.dumps(outcome))
        # librdkafka's destructors can wait for brokers that are gone.
        os._exit(0)

    def outcomes(self, tasks: dict[str, Task]) -> Iterator[tuple[str, Any]]:
        """Yields the result of each task, or a `Failure`, as it ends."""
        waiting = list(tasks)
        active: dict[int, tuple[str, multiprocessing.process.BaseProcess, Path]] = {}
        while waiting or active:
            while waiting and len(active) < self.arguments.jobs:
                name = waiting.pop(0)
                result = self.scratch / f"{self.logs(name).name}.result"
                process = multiprocessing.get_context("fork").Process(target=self.in_child, args=(name, tasks[name], result))
                process.start()
                active[process.sentinel] = name, process, result
            multiprocessing.connection.wait(active)
            for sentinel, (name, child, result) in list(active.items()):
                if child.exitcode is not None:
                    del active[sentinel]
                    died = Failure(f"the test's process ended with {child.exitcode}")
                    yield name, pickle.loads(result.read_bytes()) if result.exists() else died

    def prepare(self, tasks: dict[str, Task]) -> list[Any]:
        results = dict(self.outcomes(tasks))
        for name, result in results.items():
            if isinstance(result, Failure):
                sys.exit(f"{name} has failed: {result}\nThe logs are in {self.logs(name)}")
            shutil.rmtree(self.logs(name))
        return [results[name] for name in tasks]

    def template(self, name: str, partition_counts: dict[str, int]) -> Template:
        task = partial(build_template, partition_counts=partition_counts, directory=self.scratch / name)
        template: Template = self.prepare({name: task})[0]
        return template


def is_sampled(cell: Cell, seed: int) -> bool:
    """A file of the whole node needs a round of its own, so each damage to it gets one clean stop and one blackout.

    The node is the active controller in one of the two. The seed decides in which, and the order of return. The two kills
    in a cluster get opposite roles in the same way.
    """
    if cell.damage in EXTRA_DAMAGES:
        return False
    if cell.topic or cell.stop == KILL_SINGLE:
        return True
    choice = zlib.crc32(f"{cell.kind} {cell.damage}".encode()) + seed
    if cell.stop in KILLS:
        return (cell.role, cell.stop) in ((ROLES[choice % 2], KILL_ONE), (ROLES[1 - choice % 2], KILL_ALL))
    return (cell.role, cell.stop) in ((ROLES[choice % 2], "clean"), (ROLES[1 - choice % 2], BLACKOUTS[choice % 3]))


def matches(cell: Cell, patterns: Sequence[str]) -> bool:
    return any(fnmatch.fnmatchcase(str(cell), pattern) for pattern in patterns)


def rounds_of(cells: list[Cell], is_isolated: bool) -> dict[str, list[Cell]]:
    rounds = defaultdict(list)
    for cell in cells:
        rounds[f"partitions:{cell.damage}:{cell.stop}" if cell.topic and not is_isolated else str(cell)].append(cell)
    # The longest rounds start first.
    return dict(sorted(rounds.items(), key=lambda item: -len(item[1])))


def partitions_needed(rounds: dict[str, list[Cell]]) -> dict[str, int]:
    counts = [Counter((cell.topic, cell.role) for cell in cells) for cells in rounds.values()]
    return {topic: 2 * max(1, *(count[topic, role] for count in counts for role in ROLES)) for topic in TOPICS}


def print_table(cells: list[Cell], failures: dict[Cell, str]) -> None:
    damages = [damage for damage in (*DAMAGES, *EXTRA_DAMAGES, "zero", "none") if any(cell.damage == damage for cell in cells)]
    tested, width = set(cells), max(len(cell.kind) for cell in cells)
    stops = (*CLEAN_STOPS, *BLACKOUTS, *KILLS)

    def marks(kind: str, damage: str, role: str) -> str:
        row = [Cell(kind, damage, role, stop) for stop in stops]
        return "".join("F" if cell in failures else "+" if cell in tested else "." for cell in row)

    print(f"\n+ passed, F failed, . not run. As leader, then as follower; each after {', '.join(stops)}.\n")
    print(" " * width, *(damage.ljust(2 * len(stops) + 1) for damage in damages), sep="   ")
    for kind in sorted({cell.kind for cell in cells}):
        print(kind.ljust(width), *(" ".join(marks(kind, damage, role) for role in ROLES) for damage in damages), sep="   ")


def run_matrix(arguments: argparse.Namespace, runner: Runner) -> bool:
    small = runner.template("small-template", dict.fromkeys(TOPICS, 2))
    after_stop, after_blackout = runner.prepare(
        {f"listing-{stop}": partial(list_files, template=small, stop=stop) for stop in ("clean", BLACKOUTS[0])}
    )
    if absent := [kind for kind in EXPECTED_KINDS if kind not in after_stop | after_blackout]:
        sys.exit(f"the workload has not created {', '.join(absent)}")

    if "format.copy" in after_stop:
        after_stop[IDENTITY] = after_blackout[IDENTITY] = True
    cells = UNDAMAGED + cells_of(after_stop, after_blackout, DAMAGES + EXTRA_DAMAGES) + kill_cells()
    if unknown := [pattern for pattern in arguments.only if not any(matches(cell, [pattern]) for cell in cells)]:
        sys.exit(f"no cell matches {', '.join(unknown)}; --list --all names the cells")
    if arguments.only:
        cells = [cell for cell in cells if matches(cell, arguments.only)]
    elif not arguments.all:
        cells = [cell for cell in cells if cell in UNDAMAGED or is_sampled(cell, arguments.seed)]
    if arguments.list:
        print(*cells, sep="\n")
        return True

    rounds = rounds_of(cells, arguments.isolate)
    print(f"{len(cells)} cells in {len(rounds)} rounds, seed {arguments.seed}", flush=True)
    needed = partitions_needed(rounds)
    large = small if needed == small.ledger.partition_counts else runner.template("large-template", needed)
    tasks: dict[str, Task] = {
        name: partial(play, template=large if len(members) > 1 else small, stop=members[0].stop, cells=members)
        for name, members in rounds.items()
    }
    tasks |= {str(cell): partial(play_single, cell=cell) for cell in cells if cell.stop == KILL_SINGLE}
    failures: dict[Cell, str] = {}
    for number, (name, outcome) in enumerate(runner.outcomes(tasks), 1):
        wrong = dict.fromkeys(rounds[name], str(outcome)) if isinstance(outcome, Failure) else outcome
        failures |= wrong
        print(f"[{number}/{len(rounds)}] {name}:", f"FAILED, see {runner.logs(name)}" if wrong else "ok", flush=True)
        by_problem = defaultdict(list)
        for cell, problem in wrong.items():
            by_problem[problem].append(cell)
        for problem, affected in by_problem.items():
            print(f"    {affected[0] if len(affected) == 1 else f'{len(affected)} cells'}  {problem}", flush=True)
        if not wrong:
            shutil.rmtree(runner.logs(name))
    print_table(cells, failures)
    print(f"\n{len(failures)} of {len(cells)} cells failed")
    if arguments.expect_loss:
        return all("acknowledged records are lost" in failures.get(cell, "") for cell in cells)
    return not failures


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("programs", type=lambda text: Path(text).resolve(), help="the directory with tidemark and tidemarkd")
    parser.add_argument("--only", nargs="+", default=[], metavar="CELL", help="run the cells that match these shell patterns")
    parser.add_argument("--all", action="store_true", help="run every role and stop for each file, and two more kinds of damage")
    parser.add_argument("--isolate", action="store_true", help="give each cell its own round, so that no other damage reveals it")
    parser.add_argument("--list", action="store_true", help="print the cells instead of running them")
    parser.add_argument("--expect-loss", action="store_true", help="as a control, succeed only if every cell loses records")
    parser.add_argument("--seed", type=int, default=0, help="selects the roles and stops for the files of the whole node")
    parser.add_argument("--jobs", type=int, default=6, help="rounds that run at the same time")
    parser.add_argument("--patience", type=float, default=40, help="seconds that each step of a recovery may take")
    parser.add_argument("--logs", type=os.path.abspath, default="target/long/fault-matrix", help="where failed rounds keep logs")
    arguments, began = parser.parse_args(), time.monotonic()
    enter_namespaces()
    with tempfile.TemporaryDirectory() as name:
        scratch = Path(name)
        run("mount", "-t", "tmpfs", "tmpfs", scratch)
        try:
            (scratch / "round").mkdir()
            has_passed = run_matrix(arguments, Runner(arguments, scratch))
        finally:
            run("umount", "--lazy", scratch)
    print(f"{'ok' if has_passed else 'FAILED'} after {time.monotonic() - began:.0f} s", file=sys.stderr)
    sys.exit(not has_passed)


if __name__ == "__main__":
    main()
