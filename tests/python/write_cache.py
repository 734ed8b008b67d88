"""Acknowledged records survive `kill -9` whether or not they were cached, and the write cache stays within its memory.

    python3 tests/python/write_cache.py target/release

It needs a limit of 11,000 open files.
"""

import argparse
import contextlib
import io
import os
import signal
import socket
import struct
import tempfile
import time
from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import load
from client_state import NOT_YET, OK, PATIENCE_S, SLACK, Connection
from load import KIB, MIB, Broker

TOPIC = "wide"
LEADER, ALL = 1, -1
USED, LIMIT = (f'tidemark_memory_{name}_bytes{{purpose="write_cache"' for name in ("used", "limit"))
# The broker sets the offset and the leader epoch, which come before this position of a batch.
UNCHANGED_FROM = 16
# Neighbouring partitions get different batches. A batch for each would spend the test's time on checksums.
VARIANTS = 7
VALUE_BYTES = 500
PARTITIONS_PER_REQUEST = 1000
MEMORY_BYTES = 64 * MIB
# The most anonymous RSS of a broker with active partitions, besides `memory_bytes`.
BASE_BYTES, PARTITION_BYTES = 32 * MIB, 8 * KIB


def new_batch() -> bytes:
    before, after = load.record_around(VALUE_BYTES)
    return bytes(load.batch(before + os.urandom(VALUE_BYTES) + after))


def take(stream: io.BytesIO, layout: str) -> tuple[Any, ...]:
    return struct.unpack(layout, stream.read(struct.calcsize(layout)))


def partition_count(response: io.BytesIO, header_bytes: int) -> int:
    """Skips to the partitions of a response's only topic."""
    response.seek(header_bytes + 4 + len(load.text(TOPIC)))
    return int(take(response, ">i")[0])


def receive(line: Connection) -> io.BytesIO:
    return io.BytesIO(line.reader.read(int.from_bytes(line.reader.read(4), "big")))


def fetch_request(offsets: dict[int, int]) -> bytes:
    each = b"".join(struct.pack(">iqi", partition, offset, MIB) for partition, offset in offsets.items())
    head = struct.pack(">iiiibi", -1, 0, 0, 16 * MIB, 0, 1) + load.text(TOPIC) + struct.pack(">i", len(offsets))
    return bytes(load.request(load.FETCH, 4, head + each))


def in_requests(partitions: int) -> list[range]:
    return [range(partitions)[first : first + PARTITIONS_PER_REQUEST] for first in range(0, partitions, PARTITIONS_PER_REQUEST)]


class Ledger:
    """The acknowledged batches, by partition and offset. Each has one record."""

    def __init__(self) -> None:
        self.batches: dict[int, dict[int, bytes]] = defaultdict(dict)

    def send(self, line: Connection, partitions: range, acks: int) -> list[bytes]:
        variants = [new_batch() for _ in range(VARIANTS)]
        each = b"".join(struct.pack(">ii", at, len(variants[0])) + variants[at % VARIANTS] for at in partitions)
        head = struct.pack(">hhii", -1, acks, PATIENCE_S * 1000, 1) + load.text(TOPIC) + struct.pack(">i", len(partitions))
        line.socket.sendall(load.request(load.PRODUCE, 3, head + each))
        return [variant[UNCHANGED_FROM:] for variant in variants]

    def await_acknowledgement(self, line: Connection, variants: list[bytes]) -> dict[int, int]:
        """Returns the offset in each partition."""
        response, offsets = receive(line), {}
        for _ in range(partition_count(response, 4)):
            partition, error, offset, _ = take(response, ">ihqq")
            assert error == OK, f"producing to partition {partition} fails with {error}"
            assert offset not in self.batches[partition], f"offset {offset} of partition {partition} is used again"
            self.batches[partition][offset], offsets[partition] = variants[partition % VARIANTS], offset
        return offsets

    def produce(self, line: Connection, partitions: range, acks: int) -> dict[int, int]:
        return self.await_acknowledgement(line, self.send(line, partitions, acks))

    def count(self) -> int:
        return sum(map(len, self.batches.values()))

    def missing_from_segments(self, data: Path, partitions: range) -> list[tuple[int, int]]:
        missing = []
        for partition in partitions:
            stored = b"".join(path.read_bytes() for path in data.glob(f"topics/{TOPIC}/{partition}/*.log"))
            missing += [(partition, offset) for offset, batch in self.batches[partition].items() if batch not in stored]
        return missing

    def check(self, line: Connection) -> None:
        """The broker serves exactly the acknowledged batches. No request was in flight when it was killed."""
        assert self.batches, "nothing was acknowledged"
        for partitions in in_requests(len(self.batches)):
            found = read(line, partitions)
            for partition in partitions:
                lost = [offset for offset, batch in self.batches[partition].items() if found[partition].get(offset) != batch]
                assert not lost, f"partition {partition} has lost the acknowledged offsets {lost}"
                assert len(found[partition]) == len(self.batches[partition]), f"partition {partition} has other records"


def read(line: Connection, partitions: range) -> dict[int, dict[int, bytes]]:
    """Reads each partition to its high watermark, and waits for those that are not served yet."""
    found: dict[int, dict[int, bytes]] = {partition: {} for partition in partitions}
    positions, deadline = dict.fromkeys(partitions, 0), time.monotonic() + PATIENCE_S
    while positions:
        assert time.monotonic() < deadline, f"{len(positions)} partitions cannot be read to their end"
        line.socket.sendall(fetch_request(positions))
        response, is_starting = receive(line), False
        for _ in range(partition_count(response, 8)):
            partition, error, end, _, _, length = take(response, ">ihqqii")
            assert error == OK or error in NOT_YET, f"fetching partition {partition} fails with {error}"
            records, at = response.read(max(length, 0)), 0
            while at < len(records):
                offset, rest = struct.unpack_from(">qi", records, at)
                found[partition][offset], positions[partition] = records[at + UNCHANGED_FROM : at + 12 + rest], offset + 1
                at += 12 + rest
            if error == OK and positions[partition] >= end:
                del positions[partition]
            is_starting |= error != OK
        if is_starting:
            time.sleep(0.1)
    return found


@contextlib.contextmanager
def started(programs: Path, data: Path, flags: list[str]) -> Iterator[tuple[Broker, Connection]]:
    """The broker is killed at the end."""
    with load.broker(programs, flags, data_dir=data) as broker, contextlib.closing(Connection(broker)) as line:
        yield broker, line


def create_topic(broker: Broker, line: Connection, partitions: int, durability: str = "disk") -> None:
    broker.command("topic", "create", TOPIC, "--partitions", str(partitions), "--set", f"durability={durability}")
    for some in in_requests(partitions):
        assert not any(read(line, some).values()), "a new topic has records"


@dataclass
class Case:
    name: str
    # One request with each of these is in flight at the same time, to the same partitions.
    acks: tuple[int, ...]
    # Whether acks=all leaves batches in the write cache.
    is_cached: bool
    durability: str = "disk"
    journal_bytes: str = "512MiB"


CASES = [
    Case("acks=all", (ALL,), is_cached=True),
    Case("acks=1", (LEADER,), is_cached=False),
    Case("acks=1 and acks=all", (ALL, LEADER), is_cached=True),
    Case("durability=memory", (ALL,), is_cached=False, durability="memory"),
    Case("journal_bytes=0", (ALL,), is_cached=False, journal_bytes="0"),
]


def survives_kill(programs: Path, data: Path, case: Case) -> None:
    """A flush soon follows an acknowledgement that did not wait for it, and would hide a batch that was wrongly cached.

    The segments are therefore examined too: they must have every such batch, and all before it.
    """
    flags, partitions, ledger = ["--journal-bytes", case.journal_bytes], range(32), Ledger()
    written_through: dict[int, int] = {}
    with started(programs, data, flags) as (broker, line), contextlib.closing(Connection(broker)) as other:
        create_topic(broker, line, len(partitions), case.durability)
        deadline = time.monotonic() + PATIENCE_S
        # The journal is created on demand, and batches are cached only once it exists.
        while case.is_cached and not broker.metric(USED):
            assert time.monotonic() < deadline, f"{case.name}: no batch is cached"
            ledger.produce(line, partitions, ALL)
        for _ in range(30):
            requests = [(it, acks, ledger.send(it, partitions, acks)) for it, acks in zip((line, other), case.acks, strict=False)]
            for connection, acks, variants in requests:
                offsets = ledger.await_acknowledgement(connection, variants)
                if acks == LEADER or not case.is_cached:
                    written_through = offsets
        # The other partitions end with the requests above.
        for _ in range(3 if case.is_cached else 0):
            ledger.produce(line, partitions[::2], ALL)
    missing = ledger.missing_from_segments(data, partitions)
    unsafe = [(partition, offset) for partition, offset in missing if offset <= written_through.get(partition, -1)]
    assert not unsafe, f"{case.name}: these partitions and offsets are not in a segment: {unsafe[:10]}"
    assert missing or not case.is_cached, f"{case.name}: the kill has not hit any cached batch"
    with started(programs, data, flags) as (_, line):
        ledger.check(line)
    print(f"{case.name}: {ledger.count()} records have survived, {len(missing)} of them only in the journal")


def stalled_consumer(broker: Broker, offsets: dict[int, int]) -> socket.socket:
    """Fetches the newest batches, and stops reading as soon as the response begins."""
    line = socket.socket()
    line.settimeout(PATIENCE_S)
    line.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4 * KIB)
    line.connect((load.HOST, broker.port))
    line.sendall(fetch_request(offsets) * 4)
    length = int.from_bytes(line.recv(4, socket.MSG_WAITALL), "big")
    assert length > 128 * KIB, f"a response of {length} bytes may fit into the socket's buffers"
    return line


def memory_is_bounded(programs: Path, data: Path, options: argparse.Namespace) -> None:
    flags, ledger, began = ["--memory-bytes", str(MEMORY_BYTES)], Ledger(), time.monotonic()
    requests, rss_max = in_requests(options.partitions), BASE_BYTES + MEMORY_BYTES + options.partitions * PARTITION_BYTES
    with contextlib.ExitStack() as consumers, started(programs, data, flags) as (broker, line):
        create_topic(broker, line, options.partitions)
        for partitions in requests * 3:
            ledger.produce(line, partitions, ALL)
        limit, active = broker.metric(LIMIT), broker.anonymous_rss()
        print(f"{options.partitions} partitions are active after {time.monotonic() - began:.0f} s, in {active / MIB:.0f} MiB")
        assert 0 < limit < options.partitions * VALUE_BYTES, f"one batch of each partition does not exceed {limit} bytes"
        for name, has_consumers in (("without consumers", False), ("with stalled consumers", True)):
            used, rss = 0.0, 0
            for _ in range(options.rounds):
                for partitions in requests:
                    offsets = ledger.produce(line, partitions, ALL)
                    rss = max(rss, broker.anonymous_rss())
                if has_consumers:
                    consumers.enter_context(stalled_consumer(broker, offsets))
                used = max(used, broker.metric(USED))
            print(f"{name}: the cache has at most {used / KIB:.0f} of {limit / KIB:.0f} KiB; anonymous RSS {rss / MIB:.0f} MiB")
            assert limit / 4 < used <= limit, f"{name}: the write cache is hardly used, or exceeds its limit"
            assert rss <= min(active + MEMORY_BYTES + SLACK, rss_max), f"{name}: the broker exceeds its memory"
        # The kill needs cached batches, and nothing stays cached while the consumers hold the memory.
        consumers.close()
        deadline = time.monotonic() + PATIENCE_S
        while broker.metric(USED) > limit / 4:
            assert time.monotonic() < deadline, "the write cache does not get its memory back"
            time.sleep(0.2)
        # The broker can write its cache back at any moment, so it is frozen for the check and the kill.
        while True:
            ledger.produce(line, requests[-1][-100:], ALL)
            broker.process.send_signal(signal.SIGSTOP)
            os.waitpid(broker.process.pid, os.WUNTRACED)
            if ledger.missing_from_segments(data, requests[-1][-100:]):
                break
            assert time.monotonic() < deadline, "no batch stays in the write cache"
            broker.process.send_signal(signal.SIGCONT)

    began = time.monotonic()
    with started(programs, data, flags) as (broker, line):
        ready_s = time.monotonic() - began
        ledger.check(line)
        read_s, rss = time.monotonic() - began, broker.anonymous_rss()
    print(f"after the kill: ready in {ready_s:.1f} s, {ledger.count()} records read after {read_s:.1f} s, {rss / MIB:.0f} MiB")
    assert read_s <= options.restart_seconds, "the restart takes too long"
    assert rss <= rss_max, "the restarted broker exceeds its memory"


def main() -> None:
    parser, names = argparse.ArgumentParser(description=__doc__), ["kills", "memory"]
    parser.add_argument("programs", type=Path, help="directory of tidemarkd and tidemark")
    parser.add_argument("--only", choices=names, help="run one of the two scenarios")
    parser.add_argument("--partitions", type=int, default=10_000)
    parser.add_argument("--rounds", type=int, default=12, help="batches for each partition, without and with stalled consumers")
    parser.add_argument("--restart-seconds", type=float, default=60, help="most time to restart and serve every record")
    options = parser.parse_args()
    for case in CASES if options.only != "memory" else []:
        with tempfile.TemporaryDirectory() as directory:
            survives_kill(options.programs, Path(directory), case)
    if options.only != "kills":
        with tempfile.TemporaryDirectory() as directory:
            memory_is_bounded(options.programs, Path(directory), options)
    print("ok")


if __name__ == "__main__":
    main()
