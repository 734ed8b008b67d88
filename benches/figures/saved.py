"""The raw results of each section as they are saved, and the check that they belong on one page."""

import json
import re
import shlex
from collections.abc import Iterable
from dataclasses import asdict, dataclass, fields
from pathlib import Path
from typing import Any


class FiguresError(Exception):
    """A failure that is reported to the user without a traceback."""


@dataclass(frozen=True)
class Origin:
    """What was measured, and where. Sections that are written together have the same origin."""

    commit: str
    version: str
    # SHA-256 of tidemarkd and tidemark.
    checksums: dict[str, str]
    hardware: str
    hostname: str
    quick: bool

    def differences(self, other: "Origin") -> list[str]:
        return [field.name for field in fields(self) if getattr(self, field.name) != getattr(other, field.name)]


@dataclass(frozen=True)
class Run:
    """One command of a section, and what it reported."""

    # As the page shows it: without the paths of binaries and output files.
    command: str
    seconds: float
    output: str
    # The contents of its JSON file, if it writes one.
    report: Any = None

    def flag(self, name: str) -> str:
        words = shlex.split(self.command)
        return words[words.index(name) + 1]

    def count(self, flag: str) -> int:
        return int(self.flag(flag))

    def rows(self, pattern: str) -> list[tuple[float, ...]]:
        """The numbers in each match in the output. `#` in the pattern stands for a number."""
        matches = list(re.finditer(pattern.replace("#", r"(\d+(?:\.\d+)?)"), self.output, re.MULTILINE))
        if not matches:
            raise FiguresError(f"the output of `{self.command}` has no line like `{pattern}`")
        return [tuple(map(float, match.groups())) for match in matches]

    def numbers(self, pattern: str) -> tuple[float, ...]:
        """The numbers in the last match."""
        return self.rows(pattern)[-1]


Runs = dict[str, Run]


@dataclass(frozen=True)
class Measurement:
    """The result of one section."""

    origin: Origin
    date: str
    runs: Runs
    failure: str | None = None

    @staticmethod
    def load(directory: Path, section: str) -> "Measurement | None":
        path = directory / f"{section}.json"
        if not path.exists():
            return None
        try:
            stored = json.loads(path.read_text())
            runs = {name: Run(**run) for name, run in stored["runs"].items()}
            return Measurement(Origin(**stored["origin"]), stored["date"], runs, stored["failure"])
        except (ValueError, KeyError, TypeError) as error:
            raise FiguresError(f"{path} is corrupt ({error!r}); delete it, and measure the section again") from error

    def save(self, directory: Path, section: str) -> None:
        temporary = directory / f"{section}.tmp"
        temporary.write_text(json.dumps(asdict(self), indent=1) + "\n")
        temporary.replace(directory / f"{section}.json")


def load_consistent(directory: Path, sections: Iterable[str]) -> dict[str, Measurement]:
    """Refuses a missing or failed section, and sections of different origins."""
    found: dict[str, Measurement] = {}
    problems = []
    for section in sections:
        measurement = Measurement.load(directory, section)
        if measurement is None:
            problems.append(f"{section} has not been measured")
        elif measurement.failure is not None:
            problems.append(f"{section} failed: {measurement.failure}")
        else:
            found[section] = measurement
            first = next(iter(found))
            if differences := measurement.origin.differences(found[first].origin):
                problems.append(f"{section} and {first} differ in {', '.join(differences)}")
    if problems:
        raise FiguresError("\n  ".join(["no page was written; run the command again to measure these sections:", *problems]))
    return found
