"""Ten times as many producers, groups and stored batches do not take ten times the memory, also after a restart.

    python3 tests/python/client_state.py target/release

It writes 2.5 GiB to the temporary directory. `--scale 8` divides the loads and `state_memory_bytes` by eight.
"""

import argparse
import contextlib
import json
import socket
import struct
import tempfile
import time
import urllib.request
from collections import Counter
from collections.abc import Callable, Iterator
from pathlib import Path

import load
import tidemark_client as native
from confluent_kafka import Producer
from load import KIB, MIB, Broker

OFFSET_COMMIT, FIND_COORDINATOR = 8, 10
OK, REQUEST_TIMED_OUT, GROUP_MAX_SIZE_REACHED = 0, 7, 81
# The errors of a broker that is still starting.
NOT_YET = {3, 5, 6, 14, 15, 16}
PARTITIONS = 50
KINDS = ("producers", "groups", "indexes")
# What the allocator keeps. Under load, request buffers and the journal's queue add up to half of `memory_bytes`.
SLACK, LOAD_SLACK = 12 * MIB, 32 * MIB
PATIENCE_S = 120


class Connection:
    def __init__(self, broker: Broker) -> None:
        self.socket = socket.create_connection((load.HOST, broker.port), PATIENCE_S)
        self.reader = self.socket.makefile("rb")

    def close(self) -> None:
        self.reader.close()
        self.socket.close()

    def call(self, request: bytes) -> bytes:
        self.socket.sendall(request)
        return self.reader.read(int.from_bytes(self.reader.read(4), "big"))

    def results(self, request: bytes, topic: str, layout: str) -> list[tuple[int, ...]]:
        """The fields of each partition of the only topic, beginning with its index and error code."""
        deadline = time.monotonic() + PATIENCE_S
        while True:
            body = self.call(request)[10 + len(topic) :]
            end = 4 + int.from_bytes(body[:4], "big") * struct.calcsize(layout)
            found = list(struct.iter_unpack(layout, body[4:end]))
            if not NOT_YET & {one[1] for one in found}:
                return found
            assert time.monotonic() < deadline, f"the broker is not ready: {found[0]}"
            time.sleep(0.1)

    def produce(self, topic: str, batches: bytes, partitions: int) -> list[tuple[int, ...]]:
        each = b"".join(struct.pack(">ii", at, len(batches)) + batches for at in range(partitions))
        body = struct.pack(">hhii", -1, -1, 30_000, 1) + load.text(topic) + struct.pack(">i", partitions) + each
        return self.results(load.request(load.PRODUCE, 3, body), topic, ">ihqq")

    def commit(self, group: str, metadata: str) -> list[int]:
        each = b"".join(struct.pack(">iq", at, 1) + load.text(metadata) for at in range(PARTITIONS))
        head = load.text(group) + struct.pack(">ihqi", -1, 0, -1, 1) + load.text("wide") + struct.pack(">i", PARTITIONS)
        return [one[1] for one in self.results(load.request(OFFSET_COMMIT, 2, head + each), "wide", ">ih")]

    def fetch(self, topic: str, partition: int, offset: int) -> int:
        """The base offset of the first batch."""
        body = struct.pack(">iiiibi", -1, 0, 0, KIB, 0, 1) + load.text(topic) + struct.pack(">iiqi", 1, partition, offset, KIB)
        fields = self.call(load.request(load.FETCH, 4, body))[18 + len(topic) :]
        _, error, _, _, _, _, base_offset = struct.unpack_from(">ihqqiiq", fields)
        assert error == OK, f"fetching {topic}/{partition} fails with {error}"
        return int(base_offset)


def numbered(producer_id: int, sequence: int = 0) -> bytes:
    before, after = load.record_around(1)
    now = int(time.time() * 1000)
    rest = native.BATCH_REST.pack(0, 0, now, now, producer_id, 0, sequence, 1) + before + b"v" + after
    return bytes(native.BATCH_HEAD.pack(0, native.BATCH_HEAD.size - 12 + len(rest), -1, 2, native.crc32c(rest)) + rest)


def add_producers(line: Connection, numbers: range) -> Counter[int]:
    return Counter(one[1] for number in numbers for one in line.produce("wide", numbered(number), PARTITIONS))


def add_groups(line: Connection, numbers: range) -> Counter[int]:
    """Every hundredth group has large metadata."""
    return Counter(code for number in numbers for code in line.commit(f"group-{number}", "m" * 4000 * (number % 100 == 99)))


def add_batches(line: Connection, numbers: range) -> Counter[int]:
    """1 MiB for each number: half in small segments, half in segments that are still being written."""
    batches = load.plain_batch(4 * KIB) * 16
    return Counter(one[1] for _ in numbers for topic in ("rolled", "open") for one in line.produce(topic, batches, 8))


def state(broker: Broker, name: str, kind: str) -> int:
    return int(broker.metric(f'tidemark_state_{name}{{kind="{kind}"'))


def allowance(broker: Broker, kind: str) -> int:
    """The lag metrics have a third as much as the groups."""
    limit = state(broker, "limit_bytes", kind)
    return limit + (limit // 3 if kind == "groups" else 0)


def check_limits(broker: Broker, idle: int, when: str, slack: int = SLACK) -> None:
    for kind in KINDS:
        used, limit = state(broker, "used_bytes", kind), state(broker, "limit_bytes", kind)
        assert used <= limit * 1.05, f"{when}: {kind} use {used} of {limit} bytes"
    grown, limit = broker.anonymous_rss() - idle, sum(allowance(broker, kind) for kind in KINDS)
    print(f"{when}: {grown / MIB:.0f} MiB in all, of {limit / MIB:.0f}")
    assert grown <= limit + slack, "the broker exceeds its limits"


def check_service(broker: Broker, line: Connection, batch_count: int) -> None:
    """What exists is served, and only what is new is refused."""
    for number in range(16):
        assert set(line.commit(f"group-{number}", "")) == {OK}, "an existing group cannot commit"
    assert {one[1:3] for one in line.produce("wide", numbered(0), PARTITIONS)} == {(OK, 0)}, "a retry is not recognized"
    assert {one[1] for one in line.produce("wide", numbered(1, 1), PARTITIONS)} == {OK}, "an existing producer is refused"
    assert set(add_producers(line, range(10**6, 10**6 + 1))) == {REQUEST_TIMED_OUT}
    assert state(broker, "evictions_total", "producers") == 0, "a producer that is not idle was evicted"
    for topic in ("rolled", "open"):
        for partition in range(8):
            for offset in range(0, batch_count, 499):
                assert line.fetch(topic, partition, offset) == offset


def limits_hold(programs: Path, scale: int) -> None:
    flags = ["--memory-bytes", "64MiB", "--producer-idle-timeout", "1d"]
    flags += ["--state-memory-bytes", f"{64 * MIB // scale}"] if scale > 1 else []
    loads: list[tuple[str, Callable[[Connection, range], Counter[int]], int, set[int]]] = [
        ("producers", add_producers, 2000 // scale, {OK, REQUEST_TIMED_OUT}),
        ("groups", add_groups, 2000 // scale, {OK, GROUP_MAX_SIZE_REACHED}),
        ("indexes", add_batches, 256 // scale, {OK}),
    ]
    batch_count = 10 * (256 // scale) * 16
    with tempfile.TemporaryDirectory() as directory:

        @contextlib.contextmanager
        def started() -> Iterator[tuple[Broker, Connection]]:
            with load.broker(programs, flags, data_dir=Path(directory)) as broker, contextlib.closing(Connection(broker)) as line:
                yield broker, line

        with started() as (broker, line):
            broker.command("topic", "create", "wide", "--partitions", str(PARTITIONS))
            broker.command("topic", "create", "rolled", "--partitions", "8", "--set", "segment_bytes=4MiB")
            broker.command("topic", "create", "open", "--partitions", "8")
            line.call(load.request(FIND_COORDINATOR, 0, load.text("group-0")))
            for number in range(100):
                line.commit(f"group-{number % 16}", "")
            idle = broker.anonymous_rss()
            for kind, add, usual, expected in loads:
                before, limit = broker.anonymous_rss(), allowance(broker, kind)
                codes = add(line, range(usual))
                once = broker.anonymous_rss() - before
                codes += add(line, range(usual, 10 * usual))
                tenfold = broker.anonymous_rss() - before
                print(f"{kind}: {once / MIB:.1f} MiB, and {tenfold / MIB:.1f} for ten times as many; limit {limit / MIB:.1f}")
                assert set(codes) == expected, f"{kind}: {codes}"
                assert tenfold <= limit + LOAD_SLACK, f"{kind} exceed their limit"
                assert (state(broker, "refusals_total", kind) > 0) == (expected != {OK})
            check_service(broker, line, batch_count)
            check_limits(broker, idle, "at the limits", SLACK + LOAD_SLACK)
        for when in ("after a crash", "after a graceful restart"):
            with started() as (broker, line):
                check_service(broker, line, batch_count)
                check_limits(broker, idle, when)
                broker.process.terminate()
                assert broker.process.wait(PATIENCE_S) == 0


def refused_producers_succeed_later(programs: Path) -> None:
    flags = ["--state-memory-bytes", "1MiB", "--producer-idle-timeout", "3s", "--retention-interval", "200ms"]
    with load.broker(programs, flags) as broker, contextlib.closing(Connection(broker)) as line:
        broker.command("topic", "create", "wide", "--partitions", str(PARTITIONS))
        broker.command("topic", "create", "narrow", "--partitions", "1")
        settings = {"bootstrap.servers": f"{load.HOST}:{broker.port}", "enable.idempotence": "true"}
        producer = Producer(settings | {"batch.num.messages": "1", "log_level": "0"})
        producer.list_topics("narrow", PATIENCE_S)
        number = 10**6
        while OK in add_producers(line, range(number, number + 1)):
            number += 1
        refusals = state(broker, "refusals_total", "producers")
        offsets: list[tuple[bytes | None, int | None]] = []
        for value in range(20):
            producer.produce("narrow", b"%d" % value, on_delivery=lambda _, sent: offsets.append((sent.value(), sent.offset())))
        assert producer.flush(PATIENCE_S) == 0 and offsets == [(b"%d" % at, at) for at in range(20)], offsets
        assert state(broker, "refusals_total", "producers") > refusals, "librdkafka was never refused"

        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        body = json.dumps([{"key": str(key), "value": "v"} for key in range(200)]).encode()
        limit = state(broker, "limit_bytes", "producers")
        for key in range(60):
            url = f"http://{load.HOST}:{broker.port}/v1/topics/wide/records"
            opener.open(urllib.request.Request(url, body, {"Idempotency-Key": str(key)}), timeout=PATIENCE_S).close()
            assert state(broker, "used_bytes", "producers") <= limit * 1.05, "idempotency keys exceed the limit"
        print(f"librdkafka and HTTP: served after {state(broker, 'evictions_total', 'producers')} evictions")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("programs", type=Path, help="directory of tidemarkd and tidemark")
    parser.add_argument("--scale", type=int, default=1, choices=(1, 2, 4, 8))
    options = parser.parse_args()
    limits_hold(options.programs, options.scale)
    refused_producers_succeed_later(options.programs)
    print("ok")


if __name__ == "__main__":
    main()
