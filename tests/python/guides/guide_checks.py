"""What each section of a guide promises. All guides have the same topics, groups and output."""

import contextlib
import dataclasses
import json
import re
import secrets
import signal
from collections import Counter
from collections.abc import Callable

from guide_page import Command
from guide_project import Program, Project
from guide_traffic import PROGRESS_TIMEOUT_S, Feed, Record, await_health, committed, fence, produce_aborted, producing
from nodes import Nodes
from processes import wait_until

RESTARTS_MAX = 12
# A job whose delivery was lost waits 30 s for its lock to expire. Java's share consumer would wait for as long as the
# metadata lists the dead leader as a broker.
QUEUE_PAUSE_MAX_S = 50


def produce_and_consume(project: Project, nodes: Nodes) -> None:
    [produce], [consume] = project.prepare("Produce", nodes), project.prepare("Consume", nodes)
    project.check(produce)
    feed = Feed([("ann", "tea")], backlog_max=200)
    with project.start("consume", consume) as consumer, project.start("produce", produce) as producer:
        assert (stdin := producer.process.stdin)

        def send(key: str, value: str) -> None:
            stdin.write(f"{key}:{value}\n".encode())
            stdin.flush()

        def consumed() -> set[Record]:
            consumer.check_running()
            return {(match[1], match[2]) for line in consumer.lines() if (match := re.fullmatch(r"(\S+) ordered (\S+)", line))}

        with feed.running(send, "item-{}"):
            feed.kill_each_node(nodes, consumed)
        stdin.close()
        assert producer.process.wait(60) == 0
        feed.await_first(len(feed.sent), consumed)
        assert set(consume.output) <= set(consumer.lines())
        nodes.cli("group", "lag", "shop-orders", "--wait", "60s")

    stored = committed(nodes, "orders")
    if project.guide == "nodejs":
        # Its guide says that a retry can duplicate a record.
        stored = list(dict.fromkeys(stored))
    assert sorted(stored, key=lambda it: it[0]) == sorted(feed.sent, key=lambda it: it[0]), "lost, duplicated or reordered"
    print(f"  {len(stored)} orders")


def failed_delivery(project: Project, nodes: Nodes) -> None:
    [produce] = project.commands("Produce")
    nodes.cli("topic", "alter", "orders", "--set", "max_batch_bytes=2048")
    done = project.run(dataclasses.replace(produce, stdin=f"ann:{secrets.token_hex(8192)}\n"))
    assert done.returncode != 0 and re.search("(?i)too.?large|larger than", done.stdout), done.stdout
    nodes.cli("topic", "alter", "orders", "--unset", "max_batch_bytes")


class Invoicing:
    """An instance of the transactional example, which is restarted when it exits."""

    def __init__(self, project: Project, nodes: Nodes, command: Command, stack: contextlib.ExitStack) -> None:
        self.nodes, self.restarts = nodes, 0
        self.start: Callable[[], Program] = lambda: stack.enter_context(project.start("invoicing", command))
        self.program = self.start()

    def supervise(self) -> None:
        if self.program.process.poll() is None:
            return
        self.restarts += 1
        assert self.restarts <= RESTARTS_MAX, "the program keeps exiting"
        # This saves the wait for the session timeout of the dead member.
        group = json.loads(self.nodes.cli("group", "describe", "shop-invoicing", "-o", "json"))
        for member in group["members"]:
            self.nodes.run("group", "kick", "shop-invoicing", member["id"], "--yes")
        self.program = self.start()

    def suspend_in_transaction(self) -> str:
        """Returns the transactional id."""

        def attempt() -> str | None:
            self.supervise()
            self.program.process.send_signal(signal.SIGSTOP)
            for name, status in statuses(self.nodes).items():
                if status == "ongoing":
                    return name
            self.program.process.send_signal(signal.SIGCONT)
            return None

        return wait_until("an open transaction", attempt, PROGRESS_TIMEOUT_S)


def transactions(project: Project, nodes: Nodes) -> None:
    [command] = project.prepare("Transactions", nodes)
    produce_aborted(nodes, "orders")
    feed = Feed(committed(nodes, "orders"))
    with contextlib.ExitStack() as stack:
        first = Invoicing(project, nodes, command, stack)

        def invoiced() -> set[Record]:
            first.supervise()
            return {(key, value.removeprefix("invoice for ")) for key, value in committed(nodes, "invoices")}

        with producing(nodes, "orders") as send, feed.running(send, "later-{}"):
            feed.kill_each_node(nodes, invoiced)

            # The same happens to a transaction that times out.
            nodes.cli("txn", "abort", first.suspend_in_transaction(), "--yes")
            first.program.process.send_signal(signal.SIGCONT)
            feed.await_progress(invoiced)

            fence(nodes, first.suspend_in_transaction())
            first.program.process.send_signal(signal.SIGCONT)
            feed.await_progress(invoiced)

            first.suspend_in_transaction()
            first.program.process.kill()
            feed.await_progress(invoiced)

            if "INSTANCE" in command.variables:
                stack.enter_context(project.start("invoicing-2", dataclasses.replace(command, variables={"INSTANCE": "2"})))
                wait_until("the second instance", lambda: has_written(nodes, "shop-invoicing-2"), PROGRESS_TIMEOUT_S)
                feed.await_progress(invoiced)
        feed.await_first(len(feed.sent), invoiced)
        nodes.cli("group", "lag", "shop-invoicing", "--wait", "60s")

    expected = Counter((key, f"invoice for {value}") for key, value in feed.sent)
    written = Counter(committed(nodes, "invoices"))
    assert written == expected, f"extra: {written - expected}; missing: {expected - written}"
    placements = set(nodes.cli("consume", "orders", "--exit-at-end", "--format", r"%k:%p\n").split())
    assert len(placements) == len({it.split(":")[0] for it in placements}), f"clients disagree on partitions: {placements}"
    print(f"  {written.total()} invoices, {first.restarts} restarts")


def statuses(nodes: Nodes) -> dict[str, str]:
    listed = json.loads(nodes.cli("txn", "list", "-o", "json"))["transactions"]
    return {it["transactional_id"]: it["status"] for it in listed}


def has_written(nodes: Nodes, prefix: str) -> bool:
    return any(name.startswith(prefix) and status != "empty" for name, status in statuses(nodes).items())


def schemas(project: Project, nodes: Nodes) -> None:
    [command] = project.prepare("Avro", nodes)
    project.variables["REGISTRY_URL"] = nodes.url()
    project.check(command)
    runs = 1
    if len(nodes.ports) > 1:
        # The clients that take several URLs must get past the first one.
        node = 1 if project.guide in ("python", "go") else 2
        nodes.kill(node)
        await_leaders(nodes)
        project.check(command)
        runs += 1
        nodes.start(node)
        await_health(nodes)
    decoded = nodes.cli("consume", "payments", "--exit-at-end", "--decode")
    assert [json.loads(line) for line in decoded.splitlines()] == runs * [{"customer": "ann", "cents": 1250}], decoded


def await_leaders(nodes: Nodes) -> None:
    wait_until("a leader of the registry", lambda: nodes.run("schema", "list").returncode == 0)


def queues(project: Project, nodes: Nodes) -> None:
    [command] = project.prepare("Job", nodes)
    nodes.cli("produce", "emails", "--key", "nobody", stdin="not-an-address\n")
    feed = Feed(backlog_max=200)
    with project.start("mailer-1", command) as first, project.start("mailer-2", command) as second:

        def mailed() -> set[Record]:
            first.check_running()
            second.check_running()
            lines = {*first.lines(), *second.lines()}
            return {job for job in list(feed.sent) if f"mailed {job[1]}" in lines}

        with producing(nodes, "emails") as send, feed.running(send, "user-{}@example.com"):
            pause_s = feed.kill_each_node(nodes, mailed)
        feed.await_first(len(feed.sent), mailed)
        nodes.cli("group", "lag", "shop-mailer", "--wait", "60s")
        assert set(command.output) <= {*first.lines(), *second.lines()}
    assert set(committed(nodes, "emails.dead")) == {("nobody", "not-an-address")}
    print(f"  {len(feed.sent)} jobs, longest pause {pause_s:.0f} s")
    assert pause_s < QUEUE_PAUSE_MAX_S, "the workers were slow to find the new leader"


def own_tests(project: Project) -> None:
    """The guide's test starts its own cluster."""
    [command] = project.commands("Tests" if project.guide == "java" else "Test")
    output = project.check(command)
    passed = {"java": "Tests run: 1, Failures: 0", "python": "1 passed", "go": r"ok\s+shop\s", "nodejs": "pass 1"}
    assert re.search(passed[project.guide], output), output
