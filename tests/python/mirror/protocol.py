"""Mirrors one Tidemark node to another through a relay: `protocol.py PROGRAMS SCENARIO`.

`tests/python/bucket` must be in `PYTHONPATH`."""

import contextlib
import json
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from processes import HOST, PATIENCE_S, await_output, environment, reserve_port, running, wait_until
from relay import API_VERSIONS, FETCH, Relay

LIST_OFFSETS, METADATA, OFFSET_FETCH, LIST_GROUPS, DESCRIBE_CONFIGS, DESCRIBE_LOG_DIRS, DESCRIBE_QUOTAS = 2, 3, 9, 16, 32, 35, 48
DESCRIBE_QUORUM, DESCRIBE_SHARE_GROUP_OFFSETS, READ_STATE = 55, 90, 32000


class Node:
    def __init__(self, programs: Path, directory: Path, stack: contextlib.ExitStack, *flags: str) -> None:
        address = f"{HOST}:{reserve_port()}"
        self.command, log = [str(programs / "tidemark"), "--brokers", address], directory.with_suffix(".log")
        own = [f"--data-dir={directory}", f"--listen={address}", f"--http-listen={HOST}:{reserve_port()}"]
        await_output(stack.enter_context(running([programs / "tidemarkd", *own, *flags], log, {})), log, "is ready")

    def cli(self, *words: str, code: int | None = 0, stdin: str = "") -> str:
        """Returns standard output, followed by standard error."""
        command, variables = [*self.command, *words], environment({})
        done = subprocess.run(command, input=stdin, capture_output=True, text=True, env=variables, timeout=3 * PATIENCE_S)
        assert code in (None, done.returncode), f"{words} exited with {done.returncode}:\n{done.stdout}{done.stderr}"
        return done.stdout + done.stderr

    def produce(self, topic: str, *values: str) -> None:
        for value in values:
            self.cli("produce", topic, "--value", value)

    def await_record(self, topic: str, value: str) -> None:
        wait_until(f"{value} in {topic}", lambda: value in self.cli("consume", topic, "-e", code=None))

    def await_status(self, text: str) -> None:
        wait_until(f"`{text}` in the status", lambda: text in self.cli("mirror", "status", "-o", "json", code=None))


class Pair:
    """The source advertises `relay`. Its file names only `entrance`, another relay."""

    def __init__(self, programs: Path, directory: Path, stack: contextlib.ExitStack) -> None:
        port = reserve_port()
        self.relay, self.entrance = (stack.enter_context(contextlib.closing(Relay(port))) for _ in range(2))
        self.entrance.highest = self.relay.highest
        listeners = [f"--listeners=link={HOST}:{port}", f"--advertised-listeners=link={HOST}:{self.relay.port}"]
        self.source = Node(programs, directory / "source", stack, *listeners, "--retention-interval=1s")
        self.copy = Node(programs, directory / "copy", stack, f"--sources-dir={directory}")
        (directory / "old.toml").touch(mode=0o600)
        (directory / "old.toml").write_text(f'bootstrap = ["{HOST}:{self.entrance.port}"]\n')

    def traffic(self) -> dict[int, int]:
        return dict(self.relay.bytes + self.entrance.bytes)


def oldest(pair: Pair) -> None:
    """The lowest versions, none of the optional requests, and a bootstrap address that goes away."""
    source, copy, highest = pair.source, pair.copy, pair.relay.highest
    source.cli("topic", "create", "orders")
    source.produce("orders", "one", "two", "three")
    source.cli("topic", "trim", "orders", "--before", "1", "--yes")
    source.cli("consume", "orders", "--group", "billing", "-n", "1")
    highest |= {API_VERSIONS: 0, METADATA: 4, FETCH: 4, LIST_OFFSETS: 1, OFFSET_FETCH: 2, LIST_GROUPS: 0, DESCRIBE_CONFIGS: 0}
    highest |= {DESCRIBE_LOG_DIRS: -1, DESCRIBE_QUOTAS: -1, DESCRIBE_QUORUM: -1}
    assert "to 1 of the request ListOffsets" in copy.cli("mirror", "check", "old", code=4)
    highest[LIST_OFFSETS] = 2
    assert "sizes are unknown" in copy.cli("mirror", "start", "old")
    source.produce("orders", "four")
    copy.await_record("orders", "four")
    pair.entrance.close()
    copy.cli("mirror", "check", "old")
    copy.cli("mirror", "verify", "old")
    assert "too old to confirm" in copy.cli("mirror", "promote", "old")
    assert copy.cli("consume", "orders", "--group", "billing", "-n", "2").startswith("three\nfour\n")


def recreated(pair: Pair) -> None:
    """Without topic ids, a topic is replaced between two fetches on one connection."""
    source, copy, relay = pair.source, pair.copy, pair.relay
    relay.highest |= {METADATA: 9, FETCH: 11}
    source.cli("topic", "create", "anew", "stays")
    source.produce("anew", "first-0")
    copy.cli("mirror", "start", "old")
    source.produce("anew", "first-1")
    copy.await_record("anew", "first-1")
    relay.passes_fetches.clear()
    assert relay.holds_fetch.wait(PATIENCE_S)
    source.cli("topic", "delete", "anew", "--yes")
    source.cli("topic", "create", "anew")
    source.produce("anew", "second-0", "second-1", "second-2")
    relay.passes_fetches.set()
    copy.await_status("anew/0 has stopped")
    assert "second" not in copy.cli("consume", "anew", "-e")
    relay.evicts.set()
    source.produce("stays", "before")
    wait_until("the eviction", lambda: not relay.evicts.is_set())
    source.produce("stays", "after")
    copy.await_record("stays", "after")


def recreated_alike(pair: Pair) -> None:
    """The replacement ends at the same offset, so no response to a fetch shows it."""
    source, copy, relay = pair.source, pair.copy, pair.relay
    relay.highest |= {METADATA: 9, FETCH: 11}
    source.cli("topic", "create", "anew", "stays")
    source.produce("anew", "first")
    source.produce("stays", "kept")
    copy.cli("mirror", "start", "old")
    copy.await_record("anew", "first")
    relay.passes_fetches.clear()
    assert relay.holds_fetch.wait(PATIENCE_S)
    source.cli("topic", "delete", "anew", "--yes")
    source.cli("topic", "create", "anew")
    source.produce("anew", "second")
    relay.passes_fetches.set()
    assert "anew/0 has stopped" in copy.cli("mirror", "promote", "old", "--timeout", "5s", code=None)
    copy.cli("mirror", "promote", "old", "--topics", "stays")


def trimmed(pair: Pair) -> None:
    """The copy has not heard of a trim when the promotion begins."""
    source, copy, relay = pair.source, pair.copy, pair.relay
    source.cli("topic", "create", "people")
    source.produce("people", "deleted", "kept")
    copy.cli("mirror", "start", "old")
    copy.await_record("people", "kept")
    relay.passes_fetches.clear()
    assert relay.holds_fetch.wait(PATIENCE_S)
    source.cli("topic", "trim", "people", "--before", "1", "--yes")
    assert "the source has deleted" in copy.cli("mirror", "promote", "old", "--dry-run", code=4)
    relay.passes_fetches.set()
    copy.cli("mirror", "promote", "old")
    assert copy.cli("consume", "people", "-e").startswith("kept\n")


def trimmed_during_verify(pair: Pair) -> None:
    """The log start of the source is out of date when `verify` learns it."""
    source, copy, relay = pair.source, pair.copy, pair.relay
    source.cli("topic", "create", "people")
    source.produce("people", "deleted", "kept")
    copy.cli("mirror", "start", "old")
    copy.await_record("people", "kept")

    def trim() -> None:
        source.cli("topic", "trim", "people", "--before", "1", "--yes")
        wait_until("the trim of the copy", lambda: copy.cli("consume", "people", "-e", code=None).startswith("kept\n"))

    relay.before_response[LIST_OFFSETS] = trim
    [topic] = json.JSONDecoder().raw_decode(copy.cli("mirror", "verify", "old", "-o", "json"))[0]["topics"]
    assert topic["equal_records"] == 1 and not topic["differences"], topic


def quota(pair: Pair) -> None:
    """`verify` takes longer than the timeout of its requests."""
    source, copy = pair.source, pair.copy
    source.cli("topic", "create", "orders", "-p", "2")
    source.cli("produce", "orders", stdin=("x" * 999 + "\n") * 3000 + "last\n")
    copy.cli("mirror", "start", "old")
    copy.await_record("orders", "last")
    source.cli("quota", "set", "--client-id", "tidemark-mirror", "--consume", "400KB")
    verified = json.JSONDecoder().raw_decode(copy.cli("mirror", "verify", "old", "--timeout", "2s", "-o", "json"))[0]
    assert verified["topics"][0]["equal_records"] > 1000 and not verified["topics"][0]["differences"], verified


def compacted(pair: Pair) -> None:
    """First copies that take longer than the source keeps tombstones. One of them misses a tombstone."""
    source, copy, relay, topics = pair.source, pair.copy, pair.relay, ("intact", "deleted")
    settings = ["cleanup_policy=compact", "delete_retention_ms=100", "segment_ms=1000", "max.compaction.lag.ms=1000"]
    source.cli("topic", "create", *topics, *(f"--set={setting}" for setting in settings))

    def compact(topic: str, key: str) -> None:
        def is_gone() -> bool:
            source.cli("produce", topic, "--key", "roll", "--value", "last")
            return key not in source.cli("consume", topic, "-e", "-o", "json")

        wait_until("compaction", is_gone)

    for topic in topics:
        source.cli("produce", topic, "-K:", stdin="doomed:first\n")
        for part in range(8):
            source.cli("produce", topic, "-K:", stdin="".join(f"{part}-{n % 20}:{n:01000}\n" for n in range(40)))
        source.cli("produce", topic, "-K:", stdin="late:replaced\nlate:kept\n")
        compact(topic, "replaced")
    copy.cli("mirror", "start", "old", "--throttle", "32KB")
    copy.await_record("deleted", "first")
    relay.passes_fetches.clear()
    assert relay.holds_fetch.wait(PATIENCE_S)
    source.cli("produce", "deleted", "-K:", "--tombstones", stdin="doomed:\n")
    compact("deleted", "doomed")
    source.cli("produce", "intact", "-K:", stdin="doomed:second\n")
    compact("intact", "first")
    relay.passes_fetches.set()
    copy.await_status("may lack tombstones from offset 0 on")
    copy.cli("mirror", "promote", "old", "--topics", "intact", "--timeout", "1m")


def repeated_jobs(pair: Pair) -> None:
    """Like Kafka 4.1, the source tells only the start offset of a share group."""
    source, copy = pair.source, pair.copy
    pair.relay.highest |= {READ_STATE: -1, DESCRIBE_SHARE_GROUP_OFFSETS: 0}
    source.cli("topic", "create", "jobs", "-p", "1")
    source.produce("jobs", "one", "two", "three")
    source.cli("consume", "jobs", "--queue", "mailer", "-n", "1")
    copy.cli("mirror", "start", "old")
    copy.await_record("jobs", "three")
    wait_until("the progress", lambda: "mailer" in copy.cli("group", "list", "-o", "name"))
    for flags in (["--dry-run"], ["--topics", "jobs", "--timeout", "1h"], ["--timeout", "1h"]):
        blockers = " ".join(json.loads(copy.cli("mirror", "promote", "old", "-o", "json", *flags, code=4))["blockers"])
        assert "up to 2 jobs" in blockers and "tidemark group seek GROUP jobs --partition 0 --to" in blockers, blockers
    copy.cli("group", "seek", "mailer", "jobs", "--partition", "0", "--to", "2", "--yes")
    copy.cli("mirror", "promote", "old")
    assert copy.cli("consume", "jobs", "-e").split()[:3] == ["one", "two", "three"]
    assert copy.cli("consume", "jobs", "--queue", "mailer", "-n", "1").split()[0] == "three"


def idle(pair: Pair, topics: int = 1) -> None:
    """1,000 idle partitions, a group with offsets in all, and one partition that gets 10 KB/s."""
    source, copy, seconds = pair.source, pair.copy, 30 if topics == 1 else 60
    names = [f"idle-{n}" for n in range(topics)]
    source.cli("topic", "create", *names, "-p", str(1000 // topics), "--timeout", "2m")
    source.cli("topic", "create", "busy")
    source.cli("group", "seek", "readers", *names, "--to", "start", "--yes", "--timeout", "2m")
    copy.cli("mirror", "start", "old", "--timeout", "2m")
    source.produce("busy", "first")
    copy.await_record("busy", "first")
    wait_until("the group offsets", lambda: '"offsets_age_ms": null' not in copy.cli("mirror", "status", "-o", "json", code=None))
    command = [*source.command, "produce", "busy"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stderr=subprocess.DEVNULL, env=environment({}), bufsize=0) as producer:
        assert producer.stdin is not None
        for _ in ("warming up", "measuring"):
            before, began, data = pair.traffic(), time.monotonic(), 0
            while (elapsed := time.monotonic() - began) < seconds:
                data += producer.stdin.write(b"x" * 99 + b"\n")
                time.sleep(max(0, data / 10_000 - elapsed))
    rates = {key: round((count - before.get(key, 0)) / elapsed) for key, count in pair.traffic().items()}
    print(f"{data / elapsed:.0f} B/s of data, {sum(rates.values())} B/s on the link; by API key: {rates}")
    assert data / elapsed < rates[FETCH] and sum(rates.values()) <= 2 * data / elapsed + 20_000


def idle_topics(pair: Pair) -> None:
    """Like `idle`, with a topic for each partition."""
    idle(pair, 1000)


def main() -> None:
    scenarios = (oldest, recreated, recreated_alike, trimmed, trimmed_during_verify, quota, compacted, idle, idle_topics)
    scenario = {it.__name__: it for it in (*scenarios, repeated_jobs)}[sys.argv[2]]
    with tempfile.TemporaryDirectory() as directory, contextlib.ExitStack() as stack:
        scenario(Pair(Path(sys.argv[1]).resolve(), Path(directory), stack))
    print("ok")


if __name__ == "__main__":
    main()
