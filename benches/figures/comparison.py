"""The rule that a flagged figure is neither published nor scored.

Every section whose benchmark can flag a round, and every section that names a winner, gets its text and its winners from here.
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from statistics import median
from typing import Any

from typeset import number, spread

NOT_COMPARABLE = "not comparable"
TIDEMARK, KAFKA = "Tidemark", "Kafka"
# The flag of a benchmark that does not wait for a JVM's compilers at all.
COLD_JVM = "the JVM was not warmed up"


class Figure:
    """One system's values of one metric. If any round is flagged, all values are dropped, so that no caller can use them."""

    def __init__(self, values: Iterable[float], flags: Iterable[str] = ()) -> None:
        self.flags = list(dict.fromkeys(flags))
        self.values = [] if self.flags else list(values)

    @staticmethod
    def of_rounds(rounds: Sequence[Mapping[str, Any]], metric: str) -> "Figure":
        """From rounds as the benchmarks of benches/stock save them."""
        return Figure((each["metrics"][metric] for each in rounds), (flag for each in rounds for flag in each["caveats"]))

    def text(self) -> str:
        return number(median(self.values)) if self.values else NOT_COMPARABLE

    def text_with_range(self) -> str:
        return spread(self.values) if self.values else NOT_COMPARABLE


@dataclass(frozen=True)
class Comparison:
    tidemark: Figure
    kafka: Figure
    more_is_better: bool

    def is_valid(self) -> bool:
        return bool(self.tidemark.values and self.kafka.values)

    def winner(self) -> str | None:
        """The system with the better median, if the two can be compared and differ."""
        if not self.is_valid():
            return None
        ours, theirs = median(self.tidemark.values), median(self.kafka.values)
        if ours == theirs:
            return None
        return TIDEMARK if (ours > theirs) == self.more_is_better else KAFKA

    def ranges_overlap(self) -> bool:
        ours, theirs = self.tidemark.values, self.kafka.values
        return self.is_valid() and min(ours) <= max(theirs) and min(theirs) <= max(ours)

    def ratio(self) -> str:
        return f"{median(self.tidemark.values) / median(self.kafka.values):.2f}" if self.is_valid() else NOT_COMPARABLE

    def kafka_text(self) -> str:
        """Bold if Kafka is ahead."""
        return f"**{self.kafka.text()}**" if self.winner() == KAFKA else self.kafka.text()


def explain_flags(comparisons: Sequence[Comparison]) -> str:
    """Says whose figures are left out, and why. Empty if none is."""
    sentences = []
    for system, figures in ((TIDEMARK, [it.tidemark for it in comparisons]), (KAFKA, [it.kafka for it in comparisons])):
        if flags := sorted({flag for figure in figures for flag in figure.flags}, key=str.lower):
            sentences.append(f"{system}'s flags were: {'; '.join(flags)}.")
    rule = f'A figure with a [flagged](../benches/README.md#flagged-rounds) round is replaced by "{NOT_COMPARABLE}".'
    return " ".join([rule, *sentences]) if sentences else ""
