"""Instances and coordinators are killed while orders flow, and a control that shows that the checks can fail."""

import hashlib
import time
from collections.abc import Callable
from typing import Any

from application import Application, Instance, Rig, await_no_problems
from checks import (
    CUSTOMERS,
    Status,
    assignment_problems,
    expected_totals,
    overlap_problems,
    placement_problems,
    query_problems,
    result_problems,
)
from jvm import Jvm
from processes import PATIENCE_S, wait_until
from systems import Right

# Those that are left after the last failure are produced at once, so that every run has the same input.
ORDERS = 12_000
ORDERS_PER_SECOND = 30


def inspect(application: Application) -> tuple[dict[int, Status], dict[int, list[dict[str, Any]]]]:
    """Each instance's status, and where it finds each customer."""
    statuses = {it.port: it.status() for it in application.instances}
    return statuses, {it.port: it.jvm.ask("query", it.name, *CUSTOMERS) for it in application.instances}


class Failures:
    def __init__(self, rig: Rig) -> None:
        self.rig, self.application = rig, Application(rig, "sales")
        self.began = time.monotonic()

    def start(self, threads: int) -> None:
        """An instance in a JVM of its own. One with two threads could be given a task and its standby."""
        log = self.rig.directory / f"instance-{len(list(self.rig.directory.glob('instance-*.log'))) + 1}.log"
        jvm = Jvm(log, self.rig.system.operator_file, self.rig.stack)
        self.application.start(settings={"num.stream.threads": threads, "num.standby.replicas": 1}, jvm=jvm)

    def flow_until(self, problems: Callable[[], list[str]]) -> None:
        def step() -> list[str]:
            due = int((time.monotonic() - self.began) * ORDERS_PER_SECOND)
            assert due < ORDERS, "the input has run out"
            self.application.produce(due - self.application.produced)
            if self.rig.protocol == "streams":
                self.application.describe()
            return problems()

        await_no_problems(step)

    def progress(self) -> None:
        """Waits for the output of orders that are yet to be produced."""
        goal = int((time.monotonic() - self.began + 1) * ORDERS_PER_SECOND)
        self.flow_until(lambda: self.application.backlog(goal))

    def placement(self) -> list[str]:
        self.application.backlog(0)
        statuses, responses = inspect(self.application)
        problems = placement_problems(statuses) + query_problems(statuses, responses)
        if self.rig.protocol == "streams":
            state, members = self.application.describe()
            described = sorted((member.port, task) for member in members for task in member.active)
            if state != "Stable" or described != sorted((port, task) for port, it in statuses.items() for task in it.active):
                problems.append(f"the group is {state} with {members}, but the instances have {statuses}")
        return problems

    def settle(self, step: str) -> None:
        self.progress()
        self.flow_until(self.placement)
        self.progress()
        print(f"  {step}: settled at {time.monotonic() - self.began:.0f} s", flush=True)

    def kill_instance(self) -> None:
        """Kills the owner of a stateful task."""
        owner: Instance = next(it for it in self.application.instances if "1_0" in it.status().active)
        self.application.instances.remove(owner)
        owner.jvm.kill()

    def coordinator(self) -> int:
        return int(self.rig.jvm.ask("coordinator", self.application.name, self.rig.protocol))

    def run(self) -> None:
        application, system = self.application, self.rig.system
        application.configure("streams.num.standby.replicas=1")
        try:
            for threads in (2, 1, 1):
                self.start(threads)
            self.settle("three instances")
            self.kill_instance()
            self.settle("an instance killed")
            # The new instance joins while the group has no coordinator.
            system.cluster.kill(node := self.coordinator())
            self.start(2)
            self.settle("the coordinator killed, and an instance added")
            system.restart(node)
            self.settle("the node restarted")
            node = self.coordinator()
            self.kill_instance()
            system.cluster.kill(node)
            self.settle("an instance and the coordinator killed")
            system.restart(node)
            application.process(ORDERS - application.produced)
            await_no_problems(self.placement)
            self.check_stores()
        finally:
            application.stop()
        self.check_output()

    def check_stores(self) -> None:
        responses = inspect(self.application)[1].values()
        stored = {customer: it["value"] for its in responses for customer, it in zip(CUSTOMERS, its, strict=True) if it["value"]}
        assert stored == expected_totals(ORDERS), f"interactive queries return {stored}"

    def check_output(self) -> None:
        application, record = self.application, self.rig.transcript.record
        application.read()
        problems = result_problems(application.output, ORDERS) + overlap_problems(application.trace.read_text())
        assert not problems, problems[:5]
        joined = sorted(application.output.joined)
        record("joined orders", f"{len(joined)} with SHA-256 {hashlib.sha256(repr(joined).encode()).hexdigest()}")
        record("totals", *(f"{customer} {total}" for customer, total in sorted(dict(application.output.totals).items())))
        record("internal topics", *application.internal_topics())
        topics = application.admin.list_topics(timeout=PATIENCE_S).topics
        replicas = {len(it.replicas) for name in topics if name.startswith("sales-") for it in topics[name].partitions.values()}
        record("replicas of internal topics", *map(str, replicas))


def failures(rig: Rig) -> None:
    Failures(rig).run()


def control(rig: Rig) -> None:
    """Two groups on the same topics behave like a coordinator that gives each task to two members. Every check must notice."""
    application = Application(rig, "twins")
    other = "twins-other"
    rig.system.grant("twins", [Right("READ", "GROUP", other)])
    rig.system.await_metadata()
    for group in ("twins", other):
        assert application.outcome(application.start(settings={"application.id": group})) == "running"

    def is_processed_twice() -> bool:
        application.read()
        return len(application.output.totals) == 2 * application.produced

    for _ in range(2):
        application.produce(100)
        wait_until("the output of both groups", is_processed_twice)
    statuses, responses = inspect(application)
    found = {
        "surplus": result_problems(application.output, application.produced),
        "at the same time": overlap_problems(application.trace.read_text()),
        "the active tasks are": placement_problems(statuses),
        "is on [1, 2]": query_problems(statuses, responses),
    }
    for member in application.await_state("Stable", 1):
        found["active on two members"] = assignment_problems([member, member._replace(process="another")])
        found["two copies"] = assignment_problems([member, member._replace(active=[], standby=member.active)])
    for text, problems in found.items():
        assert any(text in problem for problem in problems), f"no check has reported `{text}`: {problems[:5]}"
