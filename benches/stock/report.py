"""Stores results as JSON, and renders their medians and ratios as Markdown."""

import json
from collections import Counter, defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import asdict, dataclass, field
from pathlib import Path
from statistics import median

from measure import Metrics, bottleneck

# Numerator and denominator.
RATIOS = (
    ("tidemark", "kafka"),
    ("tidemark-memory", "kafka"),
    ("tidemark", "stand-in"),
    ("tidemark", "tidemark-memory"),
    ("tidemark", "earlier"),
    ("tidemark-memory", "earlier-memory"),
)
THROUGHPUT = {"records_per_s": "Records/s", "mb_per_s": "MB/s"}
LATENCY = {
    "end_to_end_p50_ms": "End-to-end p50, ms",
    "end_to_end_p99_ms": "End-to-end p99, ms",
    "ack_p50_ms": "Ack p50, ms",
    "ack_p99_ms": "Ack p99, ms",
}
COST = {
    "records_per_batch": "Records per batch",
    "broker_cpu_us": "Brokers' CPU, µs/record",
    "producer_cpu_us": "Producer CPU, µs/record",
    "consumer_cpu_us": "Consumer CPU, µs/record",
    "broker_rss_mib": "Anonymous RSS, MiB/broker",
    "device_bytes": "Device bytes/record",
    "device_writes_per_s": "Device writes/s per broker",
    "cgroup_writes_per_s": "cgroup writes/s per broker",
}


@dataclass(frozen=True)
class Case:
    """The conditions under which systems are compared."""

    client: str
    load: str
    # Records per second; 0 at peak.
    rate: int
    cap: int | None
    partitions: int

    def title(self) -> str:
        load = f"{self.rate:,} records/s" if self.rate else "peak"
        idle = " into one of many partitions" if self.load == "idle" else ""
        return f"{self.client}, {load}{idle}, " + (f"{self.cap:,} write IOPS per broker" if self.cap else "no IOPS cap")


@dataclass(frozen=True)
class Result:
    """One round."""

    case: Case
    system: str
    metrics: Metrics
    caveats: list[str]


@dataclass
class Results:
    # The command, hardware and versions of each invocation that contributed.
    environments: list[dict[str, str]] = field(default_factory=list)
    rounds: list[Result] = field(default_factory=list)
    failures: list[str] = field(default_factory=list)

    @staticmethod
    def load(directory: Path) -> "Results":
        stored = json.loads((directory / "results.json").read_text())
        rounds = [Result(**{**each, "case": Case(**each["case"])}) for each in stored["rounds"]]
        return Results(stored["environments"], rounds, stored["failures"])

    def save(self, directory: Path) -> None:
        for name, text in (("results.json", json.dumps(asdict(self), indent=1) + "\n"), ("results.md", markdown(self))):
            temporary = directory / f"{name}.tmp"
            temporary.write_text(text)
            temporary.replace(directory / name)


def medians(rounds: Sequence[Result]) -> Metrics:
    names = [name for name in rounds[0].metrics if all(name in each.metrics for each in rounds)]
    return {name: median(each.metrics[name] for each in rounds) for name in names}


def number(value: float | None) -> str:
    if value is None:
        return "n/a"
    return f"{value:,.{0 if value >= 100 else 1 if value >= 10 else 2}f}"


def ratio(numerator: Metrics, denominator: Metrics, name: str) -> str:
    return number(numerator[name] / denominator[name] if name in numerator and denominator.get(name) else None)


def row(cells: Iterable[str]) -> str:
    return f"| {' | '.join(cells)} |"


def table(cases: dict[Case, dict[str, list[Result]]]) -> list[str]:
    """The cases differ only in their number of partitions."""
    is_peak = next(iter(cases)).load == "peak"
    columns = (THROUGHPUT if is_peak else {}) | LATENCY | COST
    extra = ["Range of MB/s", "CPU use: brokers, clients, all", "Limit"] if is_peak else []
    lines = [row(["Partitions", "System", "Rounds", *columns.values(), *extra])]
    lines.append(row(["--:", "---", *["--:"] * (1 + len(columns)), *["---"] * len(extra)]))
    notes = []
    for case in sorted(cases, key=lambda case: case.partitions):
        partitions = f"{case.partitions:,}"
        figures = {system: medians(rounds) for system, rounds in cases[case].items()}
        for system, rounds in cases[case].items():
            cells = [partitions, system, str(len(rounds)), *(number(figures[system].get(name)) for name in columns)]
            if is_peak:
                speeds = [each.metrics["mb_per_s"] for each in rounds]
                shares = ", ".join(f"{figures[system][f'{name}_share']:.0%}" for name in ("brokers", "clients", "busy"))
                cells += [f"{number(min(speeds))} to {number(max(speeds))}", shares, bottleneck(figures[system], case.cap)]
            lines.append(row(cells))
            for caveat, count in Counter(caveat for each in rounds for caveat in each.caveats).items():
                notes.append(f"- {system}, {partitions} partitions, {count} of {len(rounds)} rounds: {caveat}.")
        for top, bottom in RATIOS:
            if top in figures and bottom in figures:
                ratios = [ratio(figures[top], figures[bottom], name) for name in columns]
                lines.append(row([partitions, f"**{top} ÷ {bottom}**", "", *ratios, *[""] * len(extra)]))
    return [*lines, "", *notes, ""] if notes else [*lines, ""]


def markdown(results: Results) -> str:
    tables: dict[str, dict[Case, dict[str, list[Result]]]] = defaultdict(lambda: defaultdict(lambda: defaultdict(list)))
    for result in results.rounds:
        tables[result.case.title()][result.case][result.system].append(result)
    verified = sum(result.metrics["verified_records"] for result in results.rounds)
    lines = ["# Stock-client benchmark", ""]
    if results.failures:
        lines += ["## Failures", "", *(f"```text\n{failure}\n```\n" for failure in results.failures)]
    lines += [f"Medians of the rounds below, in which all {verified:,.0f} acknowledged records were consumed.", ""]
    for title, cases in tables.items():
        lines += [f"## {title}", "", *table(cases)]
    facts = dict.fromkeys(f"- {name}: {value}" for environment in results.environments for name, value in environment.items())
    return "\n".join([*lines, "## Environment", "", *facts, ""])
