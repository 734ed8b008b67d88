"""What a scenario has observed, in a form that is the same in every run, and its comparison with Kafka's."""

import difflib
import re
from dataclasses import dataclass, field

from differences import ALLOWED

# What varies between two runs on one system, and the wording of errors, which is each broker's own.
VARYING = [
    (r"^\s+(at |\.\.\. ).*|^Caused by: .*| with args '.*", ""),
    (r"^(Can not \w+ streams\.version[^.]*)\..*", r"\1"),
    (r"(?:[\w.]+Exception: )*org\.apache\.kafka\.common\.errors\.(\w+).*", r"\1"),
    (r"COORDINATOR \(ID\)", "COORDINATOR"),
    (r"127\.0\.0\.1:\d+ +\(\d+\)", "ADDRESS"),
    (r"TOPOLOGY-EPOCH(?=MEMBER)", "TOPOLOGY-EPOCH "),
    (r" synonyms=\{.*", ""),
    (r"\s+", " "),
]
VARYING_COLUMNS = {"MEMBER", "PROCESS", "GROUP-EPOCH", "TARGET-ASSIGNMENT-EPOCH", "MEMBER-EPOCH"}


def normalize(printed: str) -> list[str]:
    """Sorted lines. A table's rows become `COLUMN=value` pairs."""
    lines, columns = [], list[str]()
    for line in printed.splitlines():
        for pattern, replacement in VARYING:
            line = re.sub(pattern, replacement, line)
        line = re.sub(r"(?<=Epoch: )\d+", "*", line.strip())
        if re.fullmatch(r"(GROUP|TOPIC)( [-#A-Z]+)+", line):
            columns = line.split()
        elif columns and line and not line.startswith(("exit code", "Error")):
            cells = zip(columns, line.split(" ", len(columns) - 1), strict=False)
            lines.append(" ".join(f"{column}={'*' if column in VARYING_COLUMNS else cell}" for column, cell in cells))
        elif line:
            lines.append(line)
    return sorted(lines)


@dataclass
class Transcript:
    """Notes, such as the messages of errors, are for the reader and are not compared."""

    steps: dict[str, list[str]] = field(default_factory=dict)
    notes: dict[str, str] = field(default_factory=dict)

    def record(self, step: str, *lines: str, note: str = "") -> None:
        assert step not in self.steps, f"two steps are named `{step}`"
        self.steps[step] = list(lines)
        if note and [note] != self.steps[step]:
            self.notes[step] = note


def compare(scenario: str, kafka: Transcript, tidemark: Transcript) -> list[str]:
    """Describes each step that differs in a way that is not allowed."""
    reports = []
    for step in {**kafka.steps, **tidemark.steps}:
        expected, found = (it.steps.get(step, ["(no such step)"]) for it in (kafka, tidemark))
        for difference in ALLOWED:
            if re.search(difference.step, f"{scenario}: {step}"):
                expected = difference.apply(expected)
        if sorted(expected) != sorted(found):
            lines = [line for line in difflib.ndiff(sorted(expected), sorted(found)) if line[0] in "+-"]
            notes = {"Kafka": kafka.notes.get(step), "Tidemark": tidemark.notes.get(step)}
            lines += [f"  {system}: {note}" for system, note in notes.items() if note]
            reports.append("\n    ".join([f"  {step}", *lines]))
    return reports
