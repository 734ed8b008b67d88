"""Kills a node while its journal is the only local copy of acknowledged records, and damages that journal."""

import os
import signal
import struct
import zlib
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from cells import LAST_FRAME, MIDDLE_FRAME, WHOLE_JOURNAL, Cell, damage_file, flip_bit
from local_cluster import Failure, Node, freeze
from matrix_load import Partition, Workload, numbered, value_prefix

PAGE_BYTES = 4096
# The magic, the run id, the sequence number, the length and checksum of the body, and the checksum of the header.
FRAME_HEADER = struct.Struct(">4sQQIII")
ATTEMPTS, RECORDS_PER_ATTEMPT, RECORD_BYTES = 20, 6, 100


@dataclass(frozen=True, order=True)
class Frame:
    sequence: int
    path: Path
    position: int
    body: bytes


def intact_frames(data: Path) -> list[Frame]:
    """The frames of a data directory's journal, in the order of their commits."""
    frames = []
    for path in data.glob("journal/[0-9]*"):
        content = path.read_bytes()
        for position in range(0, len(content) - FRAME_HEADER.size, PAGE_BYTES):
            magic, _, sequence, length, checksum, _ = FRAME_HEADER.unpack_from(content, position)
            start = position + FRAME_HEADER.size
            if magic == b"TDMJ" and zlib.crc32(body := content[start : start + length]) == checksum:
                frames.append(Frame(sequence, path, position, body))
    return sorted(frames)


class SoleCopies:
    """The acknowledged records that a halted node has in its journal, and in none of its segments."""

    def __init__(self, data: Path, acknowledged: dict[bytes, Partition]) -> None:
        self.data = data
        segments = [path.read_bytes() for path in data.glob("topics/events/*/*.log")]
        unwritten = [prefix for prefix in acknowledged if not any(prefix in segment for segment in segments)]
        frames = intact_frames(data)
        self.records = {prefix: acknowledged[prefix] for prefix in unwritten if any(prefix in frame.body for frame in frames)}
        holders = [frame for frame in frames if any(prefix in frame.body for prefix in self.records)]
        # It is empty unless the journal's last frame and at least two earlier ones hold such records.
        self.frames: dict[str, Frame] = {}
        if len(holders) >= 3 and holders[-1] == frames[-1]:
            self.frames = {MIDDLE_FRAME: holders[(len(holders) - 1) // 2], LAST_FRAME: holders[-1]}

    def path(self, cell: Cell) -> Path:
        return self.frames[cell.kind].path if cell.kind in self.frames else self.data / cell.kind.partition("+")[0]

    def damage(self, cell: Cell) -> set[Partition]:
        """Returns the partitions of which the node no longer has every acknowledged record."""
        frame = self.frames.get(cell.kind)
        if cell.kind == WHOLE_JOURNAL:
            for name in WHOLE_JOURNAL.split("+"):
                damage_file(self.data / name, cell.damage)
        elif frame is None or cell.damage == "delete":
            damage_file(self.path(cell), cell.damage)
        elif cell.damage == "flip":
            flip_bit(frame.path, frame.position + FRAME_HEADER.size + len(frame.body) // 2)
        elif cell.damage == "truncate":
            os.truncate(frame.path, frame.position)
        else:
            assert cell.damage == "zero", f"unknown damage {cell.damage}"
            for erased in intact_frames(self.data):
                if erased.sequence >= frame.sequence:
                    with erased.path.open("r+b") as file:
                        file.seek(erased.position)
                        file.write(bytes(FRAME_HEADER.size + len(erased.body)))
        left = intact_frames(self.data)
        lost = {partition for prefix, partition in self.records.items() if not any(prefix in it.body for it in left)}
        if frame and not lost:
            raise Failure("not tested: the damage has destroyed no record")
        return lost


def kill_with_sole_copies(workload: Workload, victim: Node, nodes: Sequence[Node]) -> SoleCopies:
    """Writes small batches, and kills the nodes while the victim has the last ones only in its write cache and its journal.

    A segment roll or a periodic fsync can empty the cache at any time. The nodes are therefore frozen first, and continue with
    more records if that has happened.
    """
    partitions = workload.ledger.partitions("events")
    acknowledged: dict[bytes, Partition] = {}
    for attempt in range(ATTEMPTS):
        for key in numbered(f"cached-{attempt}", RECORDS_PER_ATTEMPT):
            workload.write(partitions, [key], RECORD_BYTES)
            acknowledged |= {value_prefix(partition, key): partition for partition in partitions}
        freeze(nodes)
        if SoleCopies(victim.data, acknowledged).frames:
            break
        for node in nodes:
            node.send(signal.SIGCONT)
    for node in nodes:
        node.kill()
    copies = SoleCopies(victim.data, acknowledged)
    if not copies.frames:
        raise Failure("not tested: the journal is not the only local copy of the last acknowledged records")
    return copies
