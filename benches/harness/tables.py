"""Markdown tables of medians."""

import math
from collections.abc import Iterable, Mapping, Sequence
from enum import Enum
from statistics import median


class Figure(Enum):
    """The values are column titles."""

    RATE = "Records/s"
    CPU = "Broker CPU, µs/record"
    DEVICE_BYTES = "Device bytes/record"
    MEMORY = "Broker memory, MiB"
    JIT = "JIT, % of CPUs"
    OTHERS = "Others, % of CPUs"
    ACK_P50 = "Ack p50, ms"
    ACK_P99 = "Ack p99, ms"
    END_TO_END_P50 = "End-to-end p50, ms"
    END_TO_END_P99 = "End-to-end p99, ms"
    BUSY_RATE = "Busy topic, records/s"
    NEW_LEADER = "New leader, s"
    JAVA_PAUSE = "Java's pause, s"
    LIBRDKAFKA_PAUSE = "librdkafka's pause, s"
    READY = "Ready, ms"
    LAG_P50 = "Lag p50, ms"
    LAG_P99 = "Lag p99, ms"
    PAUSE_P50 = "Pause p50, ms"
    PAUSE_P99 = "Pause p99, ms"


COSTS = (Figure.RATE, Figure.CPU, Figure.DEVICE_BYTES)
# A round in which these are high was disturbed.
NOISE = (Figure.JIT, Figure.OTHERS)
# The figures of one round. One that the machine cannot measure is absent.
Round = dict[Figure, float]
# The rounds by case, and then by system.
Results = dict[str, dict[str, list[Round]]]


def number(value: float) -> str:
    """With three significant digits."""
    if value == 0 or math.isinf(value):
        return "0" if value == 0 else "∞"
    decimals = 2 - math.floor(math.log10(abs(float(f"{value:.3g}"))))
    return f"{round(value, decimals):,.{min(max(decimals, 0), 3)}f}"


def values(rounds: Sequence[Round], figure: Figure) -> list[float]:
    return [each[figure] for each in rounds if figure in each]


def spread(samples: Sequence[float]) -> str:
    if len(samples) < 2:
        return "".join(map(number, samples))
    return f"{number(median(samples))} ({number(min(samples))} to {number(max(samples))})"


def ratio(ours: Sequence[Round], theirs: Sequence[Round], figure: Figure) -> str:
    above, below = values(ours, figure), values(theirs, figure)
    return f"{median(above) / median(below):.2f}" if above and below and median(below) else ""


def percentiles(samples: Iterable[float], p50: Figure, p99: Figure) -> Round:
    """By the nearest-rank method."""
    ordered = sorted(samples)
    return {figure: ordered[math.ceil(len(ordered) * percent / 100) - 1] for figure, percent in ((p50, 50), (p99, 99))}


def print_table(labels: Sequence[str], columns: Sequence[str], rows: Iterable[Sequence[str]]) -> None:
    """A row has a cell for each label, and then a number for each column."""
    print(f"\n| {' | '.join([*labels, *columns])} |\n|{'---|' * len(labels)}{'--:|' * len(columns)}")
    for row in rows:
        print(f"| {' | '.join(row)} |", flush=True)


def print_results(results: Results, figures: Sequence[Figure]) -> None:
    rows = (
        [case, system, *(spread(values(rounds, figure)) for figure in figures)]
        for case, systems in results.items()
        for system, rounds in systems.items()
    )
    print_table(["Case", "System"], [figure.value for figure in figures], rows)


def print_ratios(results: Results, pairs: Mapping[str, tuple[str, str]], figures: Sequence[Figure]) -> None:
    """`pairs` has the title of a row, and the two systems whose medians it divides."""
    rows = [
        [case, title, *(ratio(systems[ours], systems[theirs], figure) for figure in figures)]
        for case, systems in results.items()
        for title, (ours, theirs) in pairs.items()
        if ours in systems and theirs in systems
    ]
    if rows:
        print_table(["Case", "Ratio"], [figure.value for figure in figures], rows)
