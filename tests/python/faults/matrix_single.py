"""A round of the fault matrix on a single node, which cannot repair its journal. It must report every loss."""

import re
import shutil

from cells import Cell
from local_cluster import Cluster, Failure, Node
from matrix_journal import kill_with_sole_copies
from matrix_load import TOPICS, Ledger, Partition, Workload
from matrix_round import AFTER_FAULT, BEFORE_FAULT, Setup, copy
from processes import wait_until

REFUSAL = "The journal may hold acknowledged records"
LOSS_REPORTS = ("may lack its newest records", "are damaged and not served")
UNHEALTHY = 6


def starts(node: Node) -> bool:
    """Returns false if the node refuses to start because of its journal."""
    node.kill()
    node.start(*AFTER_FAULT)
    wait_until("the node to start or to exit", lambda: node.has_exited() or node.is_ready())
    if node.has_exited() and REFUSAL in node.output():
        return False
    node.check_running()
    return True


def check_reported(cluster: Cluster, lost: set[Partition]) -> None:
    """The node is ready, so even its first report must name each partition that has lost records."""
    done = cluster.cli("cluster", "health")
    lines = [line for line in done.stdout.splitlines() if any(report in line for report in LOSS_REPORTS)]
    silent = [f"{topic}/{index}" for topic, index in lost if not re.search(rf"\b{topic}/{index}\b", "\n".join(lines))]
    if silent or done.returncode != UNHEALTHY:
        report = " ".join((done.stdout + done.stderr).split())[:400]
        raise Failure(f"acknowledged records are lost silently in {silent}; health exits with {done.returncode}: {report}")


def check_complete(workload: Workload, partitions: list[Partition], seconds: float) -> None:
    found = workload.read(partitions, seconds)
    for partition in partitions:
        problem = workload.ledger.compare(partition, found[partition]) if partition in found else "it cannot be read"
        if problem:
            raise Failure(f"{partition[0]}/{partition[1]}: {problem}")


def play_single(setup: Setup, cell: Cell) -> dict[Cell, str]:
    """Raises a `Failure` if anything is wrong, so the result has no problems."""
    with Cluster(setup.programs, setup.directory, setup.logs, size=1) as cluster:
        (node,) = cluster.nodes
        node.start(*BEFORE_FAULT)
        cluster.await_health()
        ledger = Ledger(dict.fromkeys(TOPICS, 2))
        workload = Workload(cluster, ledger)
        workload.create_topics()
        workload.write(ledger.partitions(), ["first"])
        copies = kill_with_sole_copies(workload, node, cluster.nodes)
        saved = setup.directory / "saved"
        copy(node.data / "journal", saved)
        lost = copies.damage(cell)

        if not starts(node):
            # These are the cures of the runbook. The refusal must have left everything in place for them.
            if lost:
                shutil.rmtree(node.data / "journal", ignore_errors=True)
                copy(saved, node.data / "journal")
            elif cell.kind == "journal-state" and cell.damage != "delete":
                (node.data / "journal-state").unlink()
            else:
                raise Failure("the node refuses to start, although it can read its whole journal")
            if not starts(node):
                raise Failure("the node still refuses to start after the cure")
            lost = set()

        if lost:
            check_reported(cluster, lost)
            if not starts(node):
                raise Failure("the node refuses to start a second time")
            check_reported(cluster, lost)
        else:
            cluster.await_health("--deep", seconds=setup.patience_s)
        check_complete(workload, [partition for partition in ledger.partitions() if partition not in lost], setup.patience_s)
        if not lost:
            Workload(cluster, ledger).write(ledger.partitions(), ["last"])
    return {}
