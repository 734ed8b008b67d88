"""Presents the results of benches/stock/run.py. Which system is ahead is always derived from the data."""

from collections import defaultdict
from collections.abc import Sequence
from dataclasses import dataclass
from statistics import median
from typing import Any

from saved import FiguresError, Run
from typeset import blocks, counted, listed, number, paragraph, table

CLIENTS = {"java": "Java", "librdkafka": "librdkafka"}
SYSTEMS = ("tidemark", "kafka")
FOOTNOTE_MARKS = "ᵃᵇᶜᵈᵉᶠᵍʰⁱʲᵏ"
SATURATED = 0.9
# A caveat of benches/stock/measure.py.
NOT_SUSTAINED = "the rate was not sustained"

# A client and a number of partitions.
Case = tuple[str, int]


@dataclass(frozen=True)
class Column:
    load: str
    metric: str
    head: str
    # What a sentence calls it.
    name: str
    more_is_better: bool = False


PEAK = Column("peak", "records_per_s", "Peak records/s", "peak throughput", more_is_better=True)
P50 = Column("fixed", "end_to_end_p50_ms", "p50, ms", "p50 latency")
P99 = Column("fixed", "end_to_end_p99_ms", "p99, ms", "p99 latency")
HEADLINE = (PEAK, P50, P99)
COSTS = (
    Column("peak", "broker_cpu_us", "CPU at peak, µs/record", "CPU at peak"),
    Column("fixed", "broker_cpu_us", "CPU at the fixed load, µs/record", "CPU at the fixed load"),
    Column("peak", "device_writes_per_s", "Device writes/s per broker at peak", "device writes at peak"),
    Column("fixed", "device_writes_per_s", "The same at the fixed load", "device writes at the fixed load"),
)


class StockResults:
    def __init__(self, run: Run) -> None:
        if run.report["failures"]:
            raise FiguresError(f"a round failed: {run.report['failures'][0]}")
        self.run, self.environment = run, run.report["environments"][0]
        self.rounds: dict[tuple[Case, str, str], list[dict[str, Any]]] = defaultdict(list)
        for each in run.report["rounds"]:
            case = each["case"]
            self.rounds[(case["client"], case["partitions"]), case["load"], each["system"]].append(each)
        self.partitions = sorted(map(int, run.flag("--partitions").split(",")))
        self.cases = [(client, partitions) for client in CLIENTS for partitions in self.partitions]
        for key in [(case, load, system) for case in self.cases for load in ("fixed", "peak") for system in SYSTEMS]:
            if len(self.rounds[key]) != run.count("--rounds"):
                raise FiguresError(f"{key} has {len(self.rounds[key])} of {run.count('--rounds')} rounds")
        self.rate = self.rounds[self.cases[0], "fixed", "kafka"][0]["case"]["rate"]
        self.kafka = f"Kafka {self.environment['Kafka and its Java client']}"
        self.caveats = list(dict.fromkeys(caveat for each in run.report["rounds"] for caveat in each["caveats"]))

    def values(self, case: Case, column: Column, system: str) -> list[float]:
        return [each["metrics"][column.metric] for each in self.rounds[case, column.load, system]]

    def kafka_is_ahead(self, case: Case, column: Column) -> bool:
        ours, theirs = (median(self.values(case, column, system)) for system in SYSTEMS)
        return theirs > ours if column.more_is_better else theirs < ours

    def cell(self, case: Case, column: Column) -> str:
        ours, theirs = (self.values(case, column, system) for system in SYSTEMS)
        texts = [number(median(ours)), number(median(theirs))]
        if self.kafka_is_ahead(case, column):
            texts[1] = f"**{texts[1]}**"
        for place, system in enumerate(SYSTEMS):
            caveats = {caveat for each in self.rounds[case, column.load, system] for caveat in each["caveats"]}
            texts[place] += "".join(FOOTNOTE_MARKS[at] for at, caveat in enumerate(self.caveats) if caveat in caveats)
        overlap = min(ours) <= max(theirs) and min(theirs) <= max(ours)
        return (" ≈ " if overlap else " / ").join(texts)

    def table(self, columns: Sequence[Column]) -> str:
        rows = [[f"{CLIENTS[case[0]]}, {case[1]:,}", *(self.cell(case, column) for column in columns)] for case in self.cases]
        return table(["Client, partitions", *(column.head for column in columns)], rows)

    def where(self, cases: list[Case]) -> str:
        if cases == self.cases:
            return "in every case"
        parts = []
        for client, name in CLIENTS.items():
            if counts := [f"{partitions:,}" for each, partitions in cases if each == client]:
                parts.append(f"with {name}" + ("" if len(counts) == len(self.partitions) else f" at {listed(counts)} partitions"))
        return listed(parts)

    def verdict(self, columns: Sequence[Column]) -> str:
        lost = {column: [case for case in self.cases if self.kafka_is_ahead(case, column)] for column in columns}
        total, count = len(columns) * len(self.cases), sum(map(len, lost.values()))
        if not count:
            return f"Kafka has the better median in none of these {total} comparisons."
        places = "; ".join(f"{column.name} {self.where(cases)}" for column, cases in lost.items() if cases)
        return f"Kafka has the better median, shown in bold, in {count} of these {total} comparisons: {places}."

    def setup(self) -> str:
        return (
            "Clients on their defaults send keyed 1 KiB records to three nodes with three replicas. Tidemark fsyncs all "
            f"replicas before it acknowledges, and {self.kafka} none. Each cell shows **Tidemark / Kafka**, as medians of "
            f"{counted(self.run.count('--rounds'), 'round')} of {self.run.flag('--seconds')} s, with ≈ where their ranges "
            f"overlap. Latency is from producer to consumer, at a fixed load of {self.rate:,} records/s."
        )

    def notes(self) -> str:
        peaks = [rounds for (_, load, _), rounds in self.rounds.items() if load == "peak"]
        busy = sum(median(each["metrics"]["busy_share"] for each in rounds) >= SATURATED for rounds in peaks)
        saturation = f"The CPUs were saturated at {busy} of the {len(peaks)} peaks, so a larger machine may give other ratios."
        backlog = "Where the fixed load was not sustained, latency measures a backlog on this machine."
        footnotes = "; ".join(f"{FOOTNOTE_MARKS[at]}{caveat}" for at, caveat in enumerate(self.caveats))
        footnotes = footnotes and f"In at least one round: {footnotes}."
        return " ".join(filter(None, [saturation if busy else "", backlog if NOT_SUSTAINED in self.caveats else "", footnotes]))

    def headline(self) -> str:
        return blocks(paragraph(self.setup()), self.table(HEADLINE), paragraph(f"{self.verdict(HEADLINE)} {self.notes()}"))

    def costs(self) -> str:
        # Some file systems have no block device whose writes could be counted.
        columns = [column for column in COSTS if column.metric in self.run.report["rounds"][0]["metrics"]]
        method = (
            "CPU time is the sum over the three brokers, without JIT compilation. The "
            f"[JVM warm-up](../benches/README.md#jvm-warm-up) lasts at most {self.run.flag('--warm-up')} s. "
            f"The clients are Kafka's own and librdkafka {self.environment['librdkafka']}."
        )
        return blocks(self.table(columns), paragraph(f"{self.verdict(columns)} {method}"))
