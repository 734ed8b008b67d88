"""Formats numbers, tables and paragraphs as Markdown."""

import math
import textwrap
from collections.abc import Iterable, Sequence
from statistics import median

LINE_WIDTH = 130


def number(value: float) -> str:
    """Two significant digits below 100, and three above."""
    if value == 0:
        return "0"
    rounded = float(f"{value:.{2 if value < 100 else 3}g}")
    return f"{rounded:,.{max(0, 1 - math.floor(math.log10(abs(rounded))))}f}"


def spread(values: Sequence[float]) -> str:
    """The median and the range."""
    middle = number(median(values))
    return middle if len(values) == 1 else f"{middle} ({number(min(values))} to {number(max(values))})"


def counted(count: int, noun: str) -> str:
    return f"{count:,} {noun}{'' if count == 1 else 's'}"


def listed(items: Sequence[str]) -> str:
    return " and ".join(filter(None, [", ".join(items[:-1]), items[-1]]))


def paragraph(text: str, indent: str = "") -> str:
    return textwrap.fill(text, LINE_WIDTH, subsequent_indent=indent, break_long_words=False, break_on_hyphens=False)


def table(head: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    lines = [f"| {' | '.join(cells)} |" for cells in (head, *rows)]
    return "\n".join([lines[0], "|---|" + "--:|" * (len(head) - 1), *lines[1:]])


def table_rows(text: str) -> list[list[str]]:
    """The cells below the head of the only table in a text."""
    return [line[2:-2].split(" | ") for line in text.splitlines() if line.startswith("| ")][1:]


def commands(lines: Iterable[str]) -> str:
    return "\n".join(["```sh", *lines, "```"])


def blocks(*parts: str) -> str:
    return "\n\n".join(filter(None, parts))
