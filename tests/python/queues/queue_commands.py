"""Queues through the command line and HTTP: `queue_commands.py PROGRAMS SCENARIO...`. Prints `ok` at the end.

It needs tests/python/bucket and tests/python/gateway on the module path.
"""

import contextlib
import fcntl
import json
import os
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

from nodes import Nodes, Site
from processes import PATIENCE_S, environment, wait_until

# A job that runs until the file `go` exists. Its innermost process holds a lock for the job's topic.
LONG_JOB = """export job=$(cat); flock -n -E 99 $TIDEMARK_RECORD_TOPIC.lock sh -c '
    echo start-$job >>$TIDEMARK_RECORD_TOPIC.log; until [ -e $TIDEMARK_RECORD_TOPIC.go ]; do sleep 0.1; done
    echo end-$job >>$TIDEMARK_RECORD_TOPIC.log'
    code=$?; [ $code != 99 ] || echo overlap-$job >>$TIDEMARK_RECORD_TOPIC.log; exit $code"""


class Jobs:
    """A topic, and a group of the same name."""

    def __init__(self, nodes: Nodes, name: str, settings: str, *topic_settings: str, partitions: int = 1) -> None:
        self.nodes, self.name = nodes, name
        nodes.create_topic(name, *topic_settings, partitions=partitions)
        self.run(f"group alter @ {settings}")

    def run(self, line: str, *more: str, code: int = 0, stdin: str = "") -> str:
        """`@` stands for the name. Returns both streams."""
        done = self.nodes.run(*line.replace("@", self.name).split(), *more, stdin=stdin.encode())
        both = (done.stdout + done.stderr).decode()
        assert done.returncode == code, f"{line} exited with {done.returncode}: {both}"
        return both

    def add(self, *jobs: str, options: str = "") -> str:
        return self.run(f"produce @ {options}", stdin="".join(f"{job}\n" for job in jobs))

    def work(self) -> list[str]:
        return self.nodes.cli("consume", self.name, "--queue", self.name, "-e").split()

    def fail(self, *jobs: str, options: str = "") -> None:
        self.add(*jobs, options=options)
        self.run("consume @ --queue @ -e --exec", "exit 65")
        wait_until("the dead letters", lambda: self.count("archiving") == 0)

    def count(self, state: str) -> int:
        return int(json.loads(self.nodes.cli("group", "describe", self.name, "-o", "json"))["queue"]["records"][state])

    def records(self) -> list[Any]:
        return list(json.loads(self.nodes.cli("group", "records", self.name, "-o", "json"))["records"])

    def post(self, action: str, node: int = 1, **body: Any) -> Any:
        return self.nodes.http("POST", f"/v1/queues/{self.name}/{action}", body, node=node)

    def receive(self, node: int = 1, **body: Any) -> list[Any]:
        return list(self.post("receive", node, **{"topic": self.name, "wait_ms": 30_000, **body}).json()["jobs"])

    def file(self, suffix: str) -> Path:
        return self.nodes.site.directory / f"{self.name}.{suffix}"

    def log(self) -> list[str]:
        return self.file("log").read_text().split() if self.file("log").exists() else []

    def is_running(self) -> bool:
        with self.file("lock").open("a") as file:
            try:
                fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                return True
        return False

    @contextlib.contextmanager
    def worker(self, *options: str) -> Iterator[subprocess.Popen[bytes]]:
        """Runs long jobs, in a process group of its own as under a shell."""
        command = [str(self.nodes.site.programs / "tidemark"), "consume", self.name, "--queue", self.name, *options]
        directory, variables = self.nodes.site.directory, environment(self.nodes.variables)
        with subprocess.Popen([*command, "--exec", LONG_JOB], cwd=directory, env=variables, process_group=0) as process:
            try:
                yield process
            finally:
                process.kill()
                self.file("go").touch()


def redrive_once(nodes: Nodes) -> None:
    """A redriven letter is not taken again, and any other stays pending."""
    jobs = Jobs(nodes, "once", "--dead-letters once.dead")
    jobs.fail("a:a", "b:b", "c:c", "d:d", "e:e", options="-K :")
    jobs.run("group redrive @ @/0/2 --yes")
    jobs.run("group redrive @ --key e --yes")
    assert jobs.work() == ["c", "e"]
    jobs.run("topic trim @ --before 1 --yes")
    assert "--republish" in jobs.run("group redrive @ --yes", code=7)
    assert jobs.work() == ["b", "d"]
    nodes.kill(1)
    nodes.start(1)
    assert "1 record republished" in jobs.run("group redrive @ --republish --yes")
    assert jobs.work() == ["a"]
    assert jobs.run("group redrive @ --republish --yes") == "0 records requeued\n"

    jobs.fail("f")
    jobs.run("topic trim @ --before 7 --yes")
    assert "1 record given up" in jobs.run("group redrive @ --forget-missing --yes")
    assert jobs.run("group redrive @ --yes") == "0 records requeued\n"
    assert "never written" in jobs.run("group redrive @ @/0/99 --yes", code=7)


def redrive_compacted(nodes: Nodes) -> None:
    settings = ("cleanup_policy=compact", "segment_ms=1s", "min.cleanable.dirty.ratio=0")
    jobs = Jobs(nodes, "compacted", "--dead-letters compacted.dead --order key --on-dead block", *settings)
    jobs.fail("k:old", options="-K :")
    jobs.add("k:new", options="-K :")

    def is_compacted() -> bool:
        jobs.add("other:filler", options="-K :")
        return "old" not in jobs.run("consume @ -e")

    wait_until("compaction", is_compacted)
    assert "0 records requeued" in jobs.run("group redrive @ --yes", code=7)
    assert "1 record republished" in jobs.run("group redrive @ --republish --yes")
    assert [job for job in jobs.work() if job != "filler"] == ["new", "old"]


def redrive_recreated(nodes: Nodes) -> None:
    """The advice works, also if the new topic has fewer partitions."""
    jobs = Jobs(nodes, "recreated", "--dead-letters recreated.dead", partitions=2)
    jobs.fail("job", options="-p 1")
    jobs.run("topic delete @ --yes")
    nodes.create_topic(jobs.name)
    assert "start a worker" in jobs.run("group redrive @ --republish --yes", code=7)
    assert jobs.work() == []
    jobs.run("group redrive @ --republish --yes")
    assert jobs.work() == ["job"]


def dated_ahead(nodes: Nodes) -> None:
    jobs = Jobs(nodes, "ahead", "--delay 1s")
    jobs.add(json.dumps({"value": "late", "timestamp_ms": time.time_ns() // 1_000_000 + 1_800_000}), options="--json")
    jobs.add("prompt")
    assert [job["record"]["value"] for job in jobs.receive(wait_ms=10_000, lock_ms=600_000)] == ["prompt"]
    assert "1 record requeued" in jobs.run("group redrive @ @/0/0 --yes")
    assert [job["record"]["value"] for job in jobs.receive()] == ["late"]


def missing_script(nodes: Nodes) -> None:
    jobs = Jobs(nodes, "missing", "--attempts 1")
    jobs.add("job")
    jobs.run("consume @ --queue @ --exec ./missing.sh", code=1)
    assert jobs.work() == ["job"]


def has_ended_after(process: subprocess.Popen[bytes], number: int) -> bool:
    process.send_signal(number)
    return process.poll() is not None


def second_signal(nodes: Nodes) -> None:
    """Commands also end with a worker that is killed."""
    for name, number in (("twice", signal.SIGTERM), ("killed", signal.SIGKILL)):
        jobs = Jobs(nodes, name, "--attempts 1")
        jobs.add("job")
        with jobs.worker() as worker:
            wait_until("the job", jobs.log)
            wait_until("the worker's end", lambda: has_ended_after(worker, number))  # noqa: B023
            wait_until("the command's end", lambda: not jobs.is_running())  # noqa: B023


def interrupt(nodes: Nodes) -> None:
    """Ctrl-C lets the job finish, and an idle worker takes no further one."""
    jobs = Jobs(nodes, "interrupt", "--attempts 1")
    jobs.add("first")
    with jobs.worker("--jobs", "2") as worker:
        wait_until("the job", jobs.log)
        os.killpg(worker.pid, signal.SIGINT)
        jobs.add("second")
        jobs.file("go").touch()
        assert worker.wait(PATIENCE_S) == 0
    assert jobs.log() == ["start-first", "end-first"], jobs.log()
    assert jobs.work() == ["second"]


def last_attempt(nodes: Nodes) -> None:
    jobs = Jobs(nodes, "last", "--attempts 2")
    jobs.add("job")
    lines = jobs.run("consume @ --queue @ -e --exec false").splitlines()
    assert "released" in lines[0] and "kept" in lines[1], lines
    jobs.run("group alter @ --dead-letters @.dead")
    jobs.add("job")
    assert "goes to the group's dead-letter topic" in jobs.run("consume @ --queue @ -e --exec", "exit 65")


def no_renewals(nodes: Nodes) -> None:
    """A command may use its lock to the end, and no longer."""
    jobs = Jobs(nodes, "fixed", "--attempts 1 --lock 4s --set share.renew.acknowledge.enable=false")
    jobs.add("1", "60")
    output = jobs.run("consume @ --queue @ -e --exec", "n=$(cat); sleep $n; echo slept $n")
    assert "slept 1" in output and "slept 60" not in output and "allows no renewal" in output, output


def delete_with_locks(nodes: Nodes) -> None:
    jobs = Jobs(nodes, "locked", "--attempts 1")
    jobs.add("job")
    receipts = [job["receipt"] for job in jobs.receive(lock_ms=600_000)]
    assert "hold 1 of its records" in jobs.run("group delete @ --yes", code=4)
    jobs.post("acknowledge", receipts=receipts).json()
    assert "HTTP or gRPC worker" in jobs.run("group delete @ --yes", code=4)


def settings_outlast_the_group(nodes: Nodes) -> None:
    jobs = Jobs(nodes, "deleted", "--attempts 1")
    jobs.work()
    jobs.run("group delete @ --yes")
    assert "share.delivery.count.limit=1" in jobs.run("group describe @", code=3)


def useless_delay(nodes: Nodes) -> None:
    jobs = Jobs(nodes, "brief", "--attempts 1", "retention_ms=1h")
    jobs.work()
    assert "deleted before they are due" in jobs.run("produce @ --delay 2h", stdin="job\n", code=4)
    assert jobs.work() == []
    assert "deleted before they are due" in jobs.run("group alter @ --delay 2h", code=4)
    assert "ignores the delay" in jobs.add("job", options="--delay 1m")
    jobs.run("group alter @ --delay-header")
    assert "warning" not in jobs.add("job", options="--delay 1m")


def own_topic(nodes: Nodes) -> None:
    """It is refused once the group reads the topic. If it was set before that, failed records wait."""
    jobs = Jobs(nodes, "own", "--dead-letters own")
    jobs.add("job")
    jobs.run("consume @ --queue @ -e --exec", "exit 65")
    wait_until("the stall", lambda: "needs another topic" in jobs.run("group describe @"))
    assert "needs another topic" in nodes.cli("group", "alter", "own", "--dead-letters", "own", fails=True)
    jobs.run("group alter @ --dead-letters @.dead")
    assert nodes.cli("consume", "own.dead", "-n", "1") == "job\n"


def renewal(nodes: Nodes) -> None:
    jobs = Jobs(nodes, "renewed", "--lock 1s")
    jobs.add("job")
    receipts = [job["receipt"] for job in jobs.receive(lock_ms=600_000)]
    jobs.post("acknowledge", receipts=receipts, outcome="renew").json()
    assert jobs.receive(wait_ms=1_500) == []


def hidden_topic(nodes: Nodes) -> None:
    """A user who may not read the group's topic cannot redrive, and leaves the letters pending."""
    jobs = Jobs(nodes, "hidden", "--dead-letters hidden.dead")
    jobs.fail("job")
    nodes.create_user("guest")
    jobs.run("user grant guest --allow", "all group hidden", "--allow", "all topic hidden.dead")
    login = {"TIDEMARK_LOGIN": str(nodes.site.directory / "guest/tidemark.toml"), "TIDEMARK_SECURITY_DIR": ""}
    assert "requires `read`" in nodes.cli("group", "redrive", "hidden", "--yes", fails=True, **login)
    assert "1 record requeued" in jobs.run("group redrive @ --yes")


def rolling_restart(nodes: Nodes) -> None:
    """Neither one worker nor two run a record twice at the same time, or two records of one key."""
    alone, pair = (Jobs(nodes, name, "--order key --attempts 100") for name in ("alone", "pair"))
    with alone.worker("--jobs", "2"), pair.worker(), pair.worker():
        for jobs in (alone, pair):
            jobs.add("k:first", "k:second", options="-K :")
            wait_until("the first job", jobs.log)
        for node in nodes.ports:
            led = [(jobs, len(jobs.log())) for jobs in (alone, pair) if nodes.leader(jobs.name) == node]
            nodes.processes[node].terminate()
            nodes.processes.pop(node).wait(PATIENCE_S)
            nodes.start(node)
            for jobs, count in led:
                wait_until("the job's next run", lambda: len(jobs.log()) > count)  # noqa: B023
        for jobs in (alone, pair):
            jobs.file("go").touch()
            wait_until("the second job", lambda: "end-second" in jobs.log())  # noqa: B023
    for log in (alone.log(), pair.log()):
        assert not [line for line in log if "overlap" in line] and log.count("start-first") > 1, log
        assert not [line for line in log[log.index("start-second") :] if "first" in line], log


def frozen_leader(nodes: Nodes) -> None:
    """It holds up neither an HTTP worker nor the next run of a job, and that job's last run has ended by then."""
    spread, single = Jobs(nodes, "spread", "--attempts 100", partitions=3), Jobs(nodes, "single", "--lock 10m")
    frozen = nodes.leader(single.name)
    other = frozen % 3 + 1
    wait_until("the group's start", lambda: spread.post("receive", other, topic=spread.name).status == 200)
    single.add("job")
    with single.worker(), single.worker():
        wait_until("the job", single.log)
        nodes.processes[frozen].send_signal(signal.SIGSTOP)
        for _ in range(4):
            began = time.monotonic()
            spread.receive(other, wait_ms=1_000)
            assert time.monotonic() - began < 10
        wait_until("the job's next run", lambda: len(single.log()) > 1)
        assert single.log() == ["start-job", "start-job"], single.log()
    nodes.processes[frozen].send_signal(signal.SIGCONT)


Scenario = Callable[[Nodes], None]
# The number of nodes, whether they are secured, and the scenarios that share them.
SUITES: dict[str, tuple[int, bool, list[Scenario]]] = {
    "redrives": (1, False, [redrive_compacted, redrive_recreated, redrive_once]),
    "workers": (1, False, [missing_script, second_signal, interrupt, last_attempt, no_renewals]),
    "settings": (1, False, [dated_ahead, delete_with_locks, settings_outlast_the_group, useless_delay, own_topic, renewal]),
    "rights": (1, True, [hidden_topic]),
    "restart": (3, False, [rolling_restart]),
    "freeze": (3, False, [frozen_leader]),
}


def main(programs: str, *names: str) -> None:
    """A name is that of a suite or of one scenario."""
    known = [*SUITES, *(scenario.__name__ for _, _, scenarios in SUITES.values() for scenario in scenarios)]
    if not names or not set(names) <= set(known):
        sys.exit(f"name some of these suites and scenarios: {', '.join(known)}")
    for suite, (count, is_secured, scenarios) in SUITES.items():
        chosen = [scenario for scenario in scenarios if suite in names or scenario.__name__ in names]
        if not chosen:
            continue
        with tempfile.TemporaryDirectory() as directory:
            site = Site(Path(programs).resolve(), Path(directory), "")
            with site.nodes("node", count, is_secured, retention_interval="1s") as nodes:
                for scenario in chosen:
                    scenario(nodes)
    print("ok")


if __name__ == "__main__":
    main(*sys.argv[1:])
