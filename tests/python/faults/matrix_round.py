"""One round of the fault matrix: start a copy of a filled cluster, stop it, damage one node, and check every replica."""

import contextlib
import re
import time
from collections import defaultdict
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import tidemark_client
from cells import (
    BLACKOUTS,
    COMMIT_MARK,
    IDENTITY,
    KILL_ALL,
    KILLS,
    Cell,
    damage_file,
    listing,
    live_position,
    node_files,
    partition_files,
)
from local_cluster import Cluster, Failure, Node, freeze, run
from matrix_journal import SoleCopies, kill_with_sole_copies
from matrix_load import EXTRA_RECORDS, Ledger, Partition, Workload
from processes import HOST, PATIENCE_S, wait_until
from volumes import Volume

# The test places the leaders itself. Several clusters share the machine, so a slow node must not count as failed.
FLAGS = ["--leader-balance-interval=7d", "--broker-session-timeout=3s", "--election-timeout=700ms", "--retention-interval=1s"]
# Without checkpoints, the records that a round writes are newer than the last one, like those of the last seconds always are.
BEFORE_FAULT = [*FLAGS, "--checkpoint-interval=1h"]
AFTER_FAULT = [*FLAGS, "--scrub-interval=2s"]
# How long the nodes that return first run without the last one. They may have no quorum, so there is no event to wait for.
HEAD_START_S = 4
ATTEMPT_S = 5
RESTORE_IDENTITY = "--restore-identity"


@dataclass
class Template:
    """The data directories of a filled cluster after a graceful shutdown."""

    directory: Path
    ledger: Ledger


@dataclass
class Setup:
    programs: Path
    # Private to one round.
    directory: Path
    logs: Path
    # How long the cluster may take for each step of its recovery.
    patience_s: float

    def cluster(self) -> Cluster:
        return Cluster(self.programs, self.directory, self.logs)


def build_template(setup: Setup, partition_counts: dict[str, int], directory: Path) -> Template:
    flags = [*FLAGS, "--checkpoint-interval=100ms"]
    with Cluster(setup.programs, directory, setup.logs) as cluster:
        for node in cluster.nodes:
            node.start(*flags)
        cluster.await_health()
        workload = Workload(cluster, Ledger(partition_counts))
        workload.populate(flags)
        cluster.await_health("--deep")
        for node in cluster.nodes:
            node.stop()
    return Template(directory, workload.ledger)


def copy(source: Path, target: Path) -> None:
    run("cp", "--archive", "--sparse=always", source, target)


class Round:
    """The cells of a round have the same damage and the same kind of stop."""

    def __init__(self, setup: Setup, cluster: Cluster, template: Template, stop: str, cells: list[Cell]) -> None:
        self.setup, self.cluster, self.stop, self.cells = setup, cluster, stop, cells
        self.victim = cluster.nodes[0]
        self.node_cell = next((cell for cell in cells if cell.topic is None), None)
        # After `kill -9` the segments lack only the newest records. After a power cut they lack older ones too.
        # But that erases the commit mark, which is never synced, and would leave nothing of it to damage.
        kind = self.node_cell.kind if self.node_cell else ""
        cuts_power = kind.startswith("journal") and kind != COMMIT_MARK and stop in BLACKOUTS
        self.volumes = {node: Volume(node.volume, "ext4") for node in cluster.nodes if cuts_power}
        for node in cluster.nodes:
            copy(template.directory / str(node.number) / "data", node.data)
        for volume in self.volumes.values():
            volume.remount()
        for node in cluster.nodes:
            node.start(*BEFORE_FAULT)
        cluster.await_health()
        self.workload = Workload(cluster, template.ledger)
        self.targets: dict[Cell, Partition] = {}
        self.problems: dict[Partition, str] = {}
        self.sole_copies: SoleCopies | None = None

    def metadata(self) -> Any:
        for node in self.cluster.nodes:
            if node is not self.victim:
                with contextlib.suppress(OSError, tidemark_client.Failed), tidemark_client.Client(HOST, node.port) as client:
                    return client.metadata()
        self.cluster.check_running()
        raise Failure("no intact node responds")

    def states(self) -> dict[Partition, Any]:
        return {(topic.name, index): state for topic in self.metadata().topics for index, state in enumerate(topic.partitions)}

    def transfer(self, partitions: Iterable[Partition], node: Node) -> None:
        if names := [f"{topic}/{index}" for topic, index in partitions]:
            self.cluster.cli("partition", "transfer-leader", *names, f"--to={node.number}", "--timeout=5s")

    def place_leaders(self) -> None:
        """The node that will be damaged leads the even partitions, and follows in the odd ones."""
        nodes, deadline = self.cluster.nodes, time.monotonic() + PATIENCE_S
        if self.node_cell:
            is_leader, active = self.node_cell.role == "leader", self.metadata().controller_id
            self.victim = next(node for node in nodes if (node.number == active) == is_leader)
        others = [node for node in nodes if node is not self.victim]
        while True:
            moves = defaultdict(list)
            for (topic, index), state in self.states().items():
                leader = others[index // 2 % 2] if index % 2 else self.victim
                if state.leader != leader.number:
                    moves[leader].append((topic, index))
            if not moves:
                return
            if time.monotonic() > deadline:
                raise Failure("the leaders cannot be placed before the fault")
            for leader, partitions in moves.items():
                self.transfer(partitions, leader)

    def halt(self) -> None:
        """Writes the last records, and stops the nodes."""
        self.place_leaders()
        if self.volumes:
            self.workload.fill_journal()
        self.workload.write_recent()
        self.cluster.await_health()
        nodes = self.cluster.nodes
        if self.stop in KILLS:
            killed = nodes if self.stop == KILL_ALL else [self.victim]
            self.sole_copies = kill_with_sole_copies(self.workload, self.victim, killed)
            return
        if self.stop in BLACKOUTS:
            freeze(nodes)
            for volume in self.volumes.values():
                volume.cut_power()
            for node in nodes:
                node.kill()
            for volume in self.volumes.values():
                volume.remount()
            return
        for node in nodes:
            if node is not self.victim and self.stop == "clean-all":
                node.stop()
        self.victim.stop()

    def choose_files(self) -> dict[Cell, list[Path]]:
        """Gives each cell a partition of its own that has the file. Omits a cell if there is none."""
        if self.sole_copies:
            return {cell: [self.sole_copies.path(cell)] for cell in self.cells if self.sole_copies.path(cell).exists()}
        data, chosen = self.victim.data, {}
        files = {
            (path.parent.name, int(path.name)): partition_files(data, path.parent.name, int(path.name))
            for path in sorted(data.glob("topics/*/*"))
        }
        candidates = {
            cell: [key for key, kinds in files.items() if cell.kind in kinds and key[1] % 2 == (cell.role == "follower")]
            for cell in self.cells
        }
        for cell in sorted(self.cells, key=lambda cell: len(candidates[cell])):
            if cell.kind == IDENTITY:
                chosen[cell] = [data / name for name in IDENTITY.split("+")]
            elif cell.topic is None and (path := node_files(data).get(cell.kind)):
                chosen[cell] = [path]
            elif partition := next((key for key in candidates[cell] if key not in self.targets.values()), None):
                self.targets[cell], chosen[cell] = partition, [files[partition][cell.kind]]
        return chosen

    def damage(self, chosen: dict[Cell, list[Path]]) -> None:
        victim, files = self.victim, [(cell, path) for cell, paths in chosen.items() for path in paths]
        report = "".join(f"{cell} {path.relative_to(victim.data)}\n" for cell, path in files)
        (self.setup.logs / "damage.txt").write_text(f"node {victim.number}\n{report}")
        if self.sole_copies:
            for cell in chosen:
                self.sole_copies.damage(cell)
            return
        if not any(cell.damage == "unreadable" for cell in chosen):
            for cell, path in files:
                damage_file(path, cell.damage)
            return
        places = [(path, live_position(path)) for _, path in files]
        saved = self.setup.directory / "saved"
        copy(victim.data, saved)
        if volume := self.volumes.pop(victim, None):
            volume.unmount()
            volume.image.unlink()
        volume = Volume(victim.volume, "btrfs")
        copy(saved, victim.data)
        volume.make_unreadable(places)

    def restart(self) -> None:
        stopped = [node for node in self.cluster.nodes if node.process is None and node is not self.victim]
        order = [*stopped, self.victim] if self.stop == "blackout-last" else [self.victim, *stopped]
        for node in order:
            if node is order[-1] and self.stop in ("clean-all", "blackout-first", "blackout-last", KILL_ALL):
                time.sleep(HEAD_START_S)
            node.start(*AFTER_FAULT)

    def restore_identity(self) -> None:
        """Runs the command that a node names when it has lost its identity."""
        victim = self.victim
        wait_until("the node to start or to exit", lambda: victim.has_exited() or victim.is_ready())
        if not victim.has_exited() or RESTORE_IDENTITY not in victim.output():
            return
        for node in self.cluster.nodes:
            if node is not victim:
                wait_until(f"node {node.number} to start", node.is_ready)
        victim.kill()
        victim.start(*AFTER_FAULT, RESTORE_IDENTITY)
        victim.await_success()
        victim.start(*AFTER_FAULT)

    def await_health(self) -> None:
        self.cluster.await_health("--deep", seconds=self.setup.patience_s)

    def verify_replicas(self, node: Node) -> None:
        """Makes the node the leader of every partition, and reads from it.

        A read may find damage, after which the node hands the partition over and repairs it. A partition therefore passes
        only if the node led it throughout the read. Wrong data is a failure whichever replica served it. The exception is a
        deleted key: a read that waits for a new leader outlasts `delete.retention.ms`, and may miss the tombstone.
        """
        pending = self.states().keys() - self.problems.keys()
        deadline = time.monotonic() + self.setup.patience_s
        while pending and time.monotonic() < deadline:
            self.cluster.check_running()
            states = self.states()
            self.transfer([key for key in pending if node.number in states[key].isr and states[key].leader != node.number], node)
            before = self.states()
            led = sorted(key for key in pending if before[key].leader == node.number)
            if not led:
                time.sleep(0.2)
                continue
            verdicts, after = self.workload.verify(node, led, ATTEMPT_S), self.states()
            for key, problem in verdicts.items():
                has_moved = after[key].leader_epoch != before[key].leader_epoch
                if has_moved and key[0] == "table" and problem and EXTRA_RECORDS in problem:
                    continue
                if problem:
                    self.problems[key] = f"on node {node.number}, {problem}"
                if problem or not has_moved:
                    pending.remove(key)
        states = self.states()
        for key in pending:
            self.problems[key] = f"node {node.number} does not serve it (leader {states[key].leader}, ISR {states[key].isr})"

    def unhealthy_partitions(self) -> dict[Partition, str]:
        problems = {
            key: f"it does not recover (leader {state.leader}, ISR {state.isr})"
            for key, state in self.states().items()
            if state.leader is None or len(state.isr) < len(state.replicas)
        }
        health = self.cluster.cli("cluster", "health", "--deep").stdout
        named = re.findall(r"^ +(\w+)/(\d+):? (.*)", health, re.MULTILINE)
        return problems | {(topic, int(index)): text for topic, index, text in named}

    def verify(self) -> None:
        ledger = self.workload.ledger
        if self.node_cell and self.node_cell.kind == IDENTITY:
            self.restore_identity()
        try:
            self.await_health()
        except Failure:
            self.cluster.check_running()
            # The other partitions of the round can still be checked.
            self.problems = self.unhealthy_partitions()
            if self.node_cell or not self.problems:
                raise
        if missing := ledger.records.keys() - self.states().keys():
            raise Failure(f"partitions are missing from the metadata: {sorted(missing)}")
        for node in sorted(self.cluster.nodes, key=lambda node: node is not self.victim):
            self.verify_replicas(node)
        if not self.problems:
            Workload(self.cluster, ledger).write(ledger.partitions(), ["last"])
            self.await_health()


def list_files(setup: Setup, template: Template, stop: str) -> dict[str, bool]:
    with setup.cluster() as cluster:
        round_ = Round(setup, cluster, template, stop, [])
        round_.workload.fill_journal()
        round_.halt()
        return listing(round_.victim.data)


def play(setup: Setup, template: Template, stop: str, cells: list[Cell]) -> dict[Cell, str]:
    """Returns what is wrong, by cell. A problem in a partition that was not damaged fails all cells."""
    with setup.cluster() as cluster:
        round_ = Round(setup, cluster, template, stop, cells)
        round_.halt()
        damaged = [cell for cell in cells if cell.damage != "none"]
        files = {cell: paths for cell, paths in round_.choose_files().items() if cell in damaged}
        round_.damage(files)
        round_.restart()
        general = None
        try:
            round_.verify()
        except Failure as failure:
            general = str(failure)
        problems = {key: f"{key[0]}/{key[1]}: {problem}" for key, problem in sorted(round_.problems.items())}
        if problems or general:
            views = [cluster.cli(*command.split(), "--timeout=3s") for command in ("cluster health --deep", "partition list")]
            lines = [*problems.values(), *(view.stdout + view.stderr for view in views)]
            (setup.logs / "state.txt").write_text("\n".join(lines))
        own = {cell: problems.pop(key) for cell, key in round_.targets.items() if key in problems}
        own |= {cell: "not tested: the file did not exist" for cell in damaged if cell not in files}
        general = general or next(iter(problems.values()), None)
        return (dict.fromkeys(cells, general) if general else {}) | own
