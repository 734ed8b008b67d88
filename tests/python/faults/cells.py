"""Derives the cells of the fault matrix from a listing of a data directory, and damages files."""

import os
import re
import shutil
from collections import defaultdict
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path

AGES = ("oldest", "middle", "newest")
DAMAGES = ("flip", "truncate", "delete", "unreadable")
EXTRA_DAMAGES = ("flip-first", "empty")
# `clean` stops only the damaged node. In `clean-all` it is the last to stop and the first to start.
# The blackouts are named after its place in the order of return.
CLEAN_STOPS = ("clean", "clean-all")
BLACKOUTS = ("blackout-first", "blackout-last", "blackout-together")
# `kill -9` while the journal is the only local copy of acknowledged records: of the damaged node, of all nodes, of a single node.
KILLS = KILL_ONE, KILL_ALL, KILL_SINGLE = ("kill", "kill-all", "kill-single")
ROLES = ("leader", "follower")
COMMIT_MARK, MIDDLE_FRAME, LAST_FRAME = "journal/committed", "journal/{middle-frame}", "journal/{last-frame}"
WHOLE_JOURNAL = "journal/+journal-state"
# The damage after those kills. `zero` erases a frame and all later ones, `truncate` and `delete` apply to the frame's file.
JOURNAL_DAMAGES = {
    LAST_FRAME: ("flip", "zero", "truncate", "delete"),
    MIDDLE_FRAME: ("flip", "zero"),
    "journal/": ("delete",),
    WHOLE_JOURNAL: ("delete",),
    "journal-state": ("flip", "delete"),
    COMMIT_MARK: ("flip", "delete"),
}
# The only kind that consists of two files, and the only damage after which a node of a cluster may refuse to start.
IDENTITY = "format+format.copy"


@dataclass(frozen=True, order=True)
class Cell:
    # A path in the data directory, with `*` for the partition and `{oldest}` or the like for a number.
    kind: str
    damage: str
    # The damaged node's role in the partition. For other files, its role in the controller quorum.
    role: str
    stop: str

    def __str__(self) -> str:
        return f"{self.kind}:{self.damage}:{self.role}:{self.stop}"

    @property
    def topic(self) -> str | None:
        """The topic, if the file belongs to one partition."""
        match = re.match(r"topics/([^/]+)/\*/", self.kind)
        return match[1] if match else None


def used_bytes(path: Path) -> bytes:
    """The content without preallocated space."""
    return path.read_bytes().rstrip(b"\0")


def kinds_in(directory: Path, skip: Path | None = None) -> dict[str, Path]:
    """Everything below a directory, by kind. Files whose names differ only in a number form a series, of which three count."""
    kinds: dict[str, Path] = {}
    series = defaultdict(list)
    for path in sorted(directory.iterdir()):
        if path.is_dir():
            kinds[f"{path.name}/"] = path
            if path != skip:
                kinds |= {f"{path.name}/{kind}": inner for kind, inner in kinds_in(path).items()}
        elif re.search(r"\d", path.name):
            series[re.sub(r"\d+", "{}", path.name, count=1)].append(path)
        else:
            kinds[path.name] = path
    for pattern, paths in series.items():
        paths = [path for path in paths if used_bytes(path)] or paths
        for age, path in zip(AGES, (paths[0], paths[len(paths) // 2], paths[-1]), strict=True):
            kinds[pattern.replace("{}", f"{{{age}}}")] = path
    return kinds


def node_files(data: Path) -> dict[str, Path]:
    return {"./": data, **kinds_in(data, skip=data / "topics")}


def partition_files(data: Path, topic: str, partition: int) -> dict[str, Path]:
    directory, prefix = data / "topics" / topic / str(partition), f"topics/{topic}/*/"
    if not directory.is_dir():
        return {}
    return {prefix: directory} | {prefix + kind: path for kind, path in kinds_in(directory).items()}


def listing(data: Path) -> dict[str, bool]:
    """Every kind of file in a data directory, and whether it has bytes to damage. A file counts under its newest age only."""
    places = [node_files(data)]
    # The ledger cannot check the records of the audit topic.
    logs = [path for path in data.glob("topics/*/*") if path.parent.name != "__tidemark+audit"]
    places += [partition_files(data, path.parent.name, int(path.name)) for path in logs]
    kinds: dict[str, bool] = {}
    for files in places:
        by_path = {path: kind for kind, path in sorted(files.items(), key=lambda item: rank(item[0]))}
        kinds |= {kind: path.is_file() and path.stat().st_size > 0 for path, kind in by_path.items()}
    return kinds


def rank(kind: str) -> int:
    """In a series of two files the first is the oldest, and in any series the last is the newest."""
    return ("{oldest}" in kind) + 2 * ("{newest}" in kind)


def cells_of(after_stop: dict[str, bool], after_blackout: dict[str, bool], damages: Iterable[str]) -> list[Cell]:
    return sorted(
        Cell(kind, damage, role, stop)
        for damage in damages
        for stops, kinds in ((CLEAN_STOPS, after_stop), (BLACKOUTS, after_blackout))
        for kind, has_bytes in kinds.items()
        if has_bytes or damage == "delete"
        for stop in stops
        for role in ROLES
    )


def kill_cells() -> list[Cell]:
    return [
        Cell(kind, damage, role, stop)
        for kind, damages in JOURNAL_DAMAGES.items()
        for damage in damages
        for stop in KILLS
        for role in ROLES
        if role == "leader" or stop != KILL_SINGLE
    ]


def live_position(path: Path) -> int:
    """The position of a byte that is in use, about three quarters into the content."""
    content = used_bytes(path)
    return len(content) - len(content[len(content) * 3 // 4 :].lstrip(b"\0"))


def flip_bit(path: Path, position: int) -> None:
    with path.open("r+b", buffering=0) as file:
        os.pwrite(file.fileno(), bytes([os.pread(file.fileno(), 1, position)[0] ^ 1]), position)


def damage_file(path: Path, damage: str) -> None:
    """Applies any damage but `unreadable`, which needs a volume."""
    match damage:
        case "delete" if path.is_dir():
            shutil.rmtree(path)
        case "delete":
            path.unlink()
        case "truncate":
            os.truncate(path, live_position(path))
        case "empty":
            os.truncate(path, 0)
        case "flip" | "flip-first":
            flip_bit(path, live_position(path) if damage == "flip" else 0)
        case _:
            raise ValueError(f"unknown damage {damage}")
