"""Share groups with Kafka's clients on three secured nodes, through failures and at scale. Prints `ok` at the end.

    .ci/long queues

It needs confluent-kafka, and tests/python/bucket and tests/python/mirror on the module path.
"""

import argparse
import contextlib
import itertools
import json
import re
import shlex
import sys
import tempfile
import time
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any

from clusters import NODES, Tidemark
from confluent_kafka import Producer
from processes import running, wait_until
from workers import CLIENTS, Place, Workers, properties

MILLION = 1_000_000
KEYS = 10_000
MEMORY_BYTES = 2 << 30
# Outlasts the intake of a million records, and a failover.
DELAY_MS = 90_000
LOG_LINES_SHOWN = 15

# A key and headers.
Job = tuple[str | None, dict[str, str | bytes | None]]


class Suite:
    def __init__(self, tidemark: Tidemark, programs: dict[str, list[str]], stack: contextlib.ExitStack) -> None:
        self.tidemark, self.programs, self.stack = tidemark, programs, stack
        self.logins = tidemark.directory / "shop"
        tidemark.cli("user", "create", "shop", "--produce", "*", "--consume", "*", "--save", str(self.logins))
        self.producer = Producer({**properties(self.logins / "librdkafka.conf"), "enable.idempotence": True, "log_level": 2})

    def create(self, topic: str, partitions: int, *settings: str) -> Workers:
        self.tidemark.cli("topic", "create", topic, "--partitions", str(partitions))
        self.tidemark.cli("group", "alter", f"shop-{topic}", "--set", "share.auto.offset.reset=earliest", *settings)
        return Workers(self.logins, self.programs, topic, self.stack)

    def produce(self, topic: str, jobs: Iterable[Job]) -> list[Place]:
        """Returns where each record is."""
        places: dict[int, Place] = {}

        def note(error: object, message: Any) -> None:
            assert not error, error
            places[int(message.value())] = message.partition(), message.offset()

        for number, (key, headers) in enumerate(jobs):
            self.producer.produce(topic, str(number), key, headers=headers, on_delivery=note)
            if number % 50_000 == 49_999:
                self.producer.flush()
        self.producer.flush()
        return [places[number] for number in range(len(places))]

    def describe(self, topic: str) -> Any:
        def ask() -> Any:
            output = self.tidemark.cli("group", "describe", f"shop-{topic}", "-o", "json", code=None)
            described = output.startswith("{") and json.JSONDecoder().raw_decode(output)[0]
            return described and all(it["end"] is not None for it in described["queue"]["partitions"]) and described

        return wait_until(f"a description of {topic}", ask)

    def await_records(self, workers: Workers, **counts: int) -> None:
        """Waits until the group has unfinished records in these states, and no others."""

        def has_them() -> bool:
            workers.read()
            records = self.describe(workers.topic)["queue"]["records"]
            return {state: count for state, count in records.items() if count} == counts

        wait_until(f"{counts} in {workers.topic}", has_them)

    def leader(self, topic: str) -> int:
        return int(self.producer.list_topics(topic, timeout=30).topics[topic].partitions[0].leader)

    def restart(self, node: int, meanwhile: Callable[[], object]) -> None:
        self.tidemark.kill(node)
        meanwhile()
        self.tidemark.start(node)
        self.tidemark.cli("cluster", "health", "--wait", "2m")

    def failures(self) -> None:
        """Leaders, coordinators and workers are killed under load."""
        workers, places = self.create("jobs", 6, "--attempts", "100"), list[Place]()

        def load(*clients: str) -> None:
            """Produces until each of these clients has got more records."""
            goals = {client: workers.counts[client] + 2_000 for client in clients}

            def has_arrived() -> bool:
                places.extend(self.produce("jobs", ((str(key), {}) for key in range(1_000))))
                workers.read()
                return all(workers.counts[client] >= goal for client, goal in goals.items())

            wait_until(f"records for {clients}", has_arrived)

        def burst() -> None:
            places.extend(self.produce("jobs", ((str(key), {}) for key in range(30_000))))

        workers.start(*CLIENTS)
        load(*CLIENTS)
        for client, role in zip(CLIENTS * 2, itertools.cycle(("coordinator", "leader"))):
            node = self.describe("jobs")["coordinator"] if role == "coordinator" else self.leader("jobs")
            burst()
            self.restart(node, lambda: load(*CLIENTS))
            burst()
            workers.kill(client)
            workers.start(client)
            load(*CLIENTS)
        self.await_records(workers)
        workers.finish(set(places))

    def held(self) -> None:
        """One record is held, and a million others are delivered."""
        workers = self.create("held", 1)
        places = self.produce("held", itertools.repeat((None, {}), MILLION + 1))
        holder = [str(self.tidemark.programs / "tidemark"), "consume", "held", "--queue", "shop-held", "-n", "1", "--exec"]
        # The command ends with its parent.
        holder.append("echo holding; tail --pid $PPID -f /dev/null")
        log = self.tidemark.directory / "holder.log"
        with running(holder, log, self.tidemark.variables):
            wait_until("the holder", lambda: "holding" in log.read_text())
            workers.start(*CLIENTS)
            self.await_records(workers, acquired=1)
            workers.finish(set(places[1:]))

    def order(self) -> None:
        """Ten thousand keys stay in order while members change and the leader is killed."""
        workers = self.create("order", 2, "--order", "key", "--attempts", "100")
        workers.start(*CLIENTS)
        places: list[Place] = []

        def load_until_served(client: str) -> None:
            before = workers.counts[client]

            def is_served() -> bool:
                places.extend(self.produce("order", ((str(number % KEYS), {}) for number in range(3 * KEYS))))
                workers.await_more_than(len(places) - 2 * KEYS)
                return workers.counts[client] > before

            wait_until(f"ordered records for {client}", is_served)

        for client in CLIENTS * 2:
            load_until_served(client)
            workers.kill(client)
            workers.start(client)
            if client == CLIENTS[1]:
                self.restart(self.leader("order"), workers.read)
        self.await_records(workers)
        workers.finish(set(places))
        for earlier, later in zip(places, places[KEYS:], strict=False):
            assert workers.last_us[earlier] < workers.first_us[later], f"{later} has overtaken {earlier}"

    def delay(self) -> None:
        """A million delayed records outlast their leader and coordinator within `memory_bytes`. None is delivered early."""
        workers, first_ms = self.create("delay", 1, "--delay-header"), time.time_ns() // MILLION + DELAY_MS
        # Neighbours have different times, so that every record is stored by itself.
        due_ms = [first_ms + number * 7_919 % 20_000 for number in range(MILLION)]
        places = self.produce("delay", ((None, {"tidemark-deliver-at": str(at_ms)}) for at_ms in due_ms))
        workers.start(*CLIENTS)
        self.await_records(workers, delayed=MILLION)
        peaks = self.peak_bytes()
        self.restart(self.leader("delay"), lambda: self.await_records(workers, delayed=MILLION))
        print(f"delay: failed over {first_ms / 1000 - time.time():.0f} s before the first record is due", flush=True)
        time.sleep(max(0, first_ms / 1000 - time.time()))
        for goal in range(0, MILLION, MILLION // 10):
            workers.await_more_than(goal)
            if goal == MILLION // 2:
                peaks += self.peak_bytes()
                self.restart(self.describe("delay")["coordinator"], workers.read)
        self.await_records(workers)
        workers.finish(set(places))
        early = [place for place, at_ms in zip(places, due_ms, strict=True) if workers.first_us[place] < at_ms * 1000]
        assert not early, f"delivered early: {early[:10]}"
        peak = max(peaks + self.peak_bytes())
        print(f"delay: at most {peak >> 20} MiB were resident in a node", flush=True)
        assert peak < MEMORY_BYTES

    def peak_bytes(self) -> list[int]:
        statuses = (Path(f"/proc/{process.pid}/status").read_text() for process in self.tidemark.processes.values())
        return [int(re.findall(r"VmHWM:\s+(\d+)", status)[0]) << 10 for status in statuses]

    def refusals(self) -> None:
        """A user needs the ACLs of the group and of the topic, and others to change settings."""
        cli, guest = self.tidemark.cli, self.tidemark.directory / "guest"
        cli("topic", "create", "open", "closed")
        cli("produce", "closed", stdin="secret\n")
        cli("user", "create", "guest", "--consume", "open", "--save", str(guest))
        cli("user", "grant", "guest", "--allow", "describe topic closed")
        cli("consume", "closed", "--queue", "guest", "-n", "1", "--exec", "false")
        administrator = self.tidemark.variables
        self.tidemark.variables = {"TIDEMARK_LOGIN": str(guest / "tidemark.toml")}
        try:
            cli("consume", "open", "--queue", "guest", "-e")
            for line in (
                "consume closed --queue guest -e",
                "consume open --queue shop-jobs -e",
                "group alter guest --order key",
                "group records guest",
                "group skip guest closed/0/0 --yes",
            ):
                output = cli(*line.split(), code=1)
                assert "secret" not in output and "guest" in output, output
        finally:
            self.tidemark.variables = administrator


def main() -> None:
    scenarios = ["refusals", "failures", "held", "order", "delay"]
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("programs", type=Path, help="the directory of tidemark and tidemarkd")
    parser.add_argument("java", help="the command that runs tidemark.Main")
    parser.add_argument("go", type=Path, help="the program of tests/go")
    parser.add_argument("--only", choices=scenarios, nargs="+", default=scenarios)
    arguments = parser.parse_args()
    programs = {"java": shlex.split(arguments.java), "franz-go": [str(arguments.go.resolve())]}
    with tempfile.TemporaryDirectory() as directory, contextlib.ExitStack() as stack:
        flags = {"log-level": "info", "memory-bytes": MEMORY_BYTES}
        tidemark = Tidemark(Path(directory), arguments.programs.resolve(), stack, flags)
        try:
            suite = Suite(tidemark, programs, stack)
            for scenario in arguments.only:
                getattr(suite, scenario)()
        except BaseException:
            for node in NODES:
                print(f"node {node}:", *tidemark.log(node).read_text().splitlines()[-LOG_LINES_SHOWN:], sep="\n", file=sys.stderr)
            raise
    print("ok")


if __name__ == "__main__":
    main()
