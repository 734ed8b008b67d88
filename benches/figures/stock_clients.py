"""Presents the results of benches/stock/run.py. Which system is ahead is always derived from the data."""

from collections import defaultdict
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from comparison import KAFKA, NOT_COMPARABLE, Comparison, Figure, explain_flags
from saved import FiguresError, Run
from typeset import blocks, counted, listed, paragraph, table

CLIENTS = {"java": "Java", "librdkafka": "librdkafka"}
SYSTEMS = ("tidemark", "kafka")
NO_LATENCY = "Three-node latency could not be compared"
STARVED = "because three JVM brokers starve there"
# The machines that are too small for three JVM brokers.
CORES = {1: "one core", 2: "two cores"}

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

    def compare(self, case: Case, column: Column) -> Comparison:
        ours, theirs = (Figure.of_rounds(self.rounds[case, column.load, system], column.metric) for system in SYSTEMS)
        return Comparison(ours, theirs, column.more_is_better)

    def comparisons(self, columns: Sequence[Column]) -> list[Comparison]:
        return [self.compare(case, column) for column in columns for case in self.cases]

    def cell(self, case: Case, column: Column) -> str:
        comparison = self.compare(case, column)
        if comparison.tidemark.flags and comparison.kafka.flags:
            return NOT_COMPARABLE
        return (" ≈ " if comparison.ranges_overlap() else " / ").join([comparison.tidemark.text(), comparison.kafka_text()])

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
        lost = {column: [case for case in self.cases if self.compare(case, column).winner() == KAFKA] for column in columns}
        valid, count = sum(each.is_valid() for each in self.comparisons(columns)), sum(map(len, lost.values()))
        if not valid:
            return "No cell can be compared."
        cells = f"the {counted(valid, 'cell')} that can be compared"
        if not count:
            return f"Kafka has the better median in none of {cells}."
        places = "; ".join(f"{column.name} {self.where(cases)}" for column, cases in lost.items() if cases)
        return f"Kafka has the better median, shown in bold, in {count} of {cells}: {places}."

    def setup(self) -> str:
        return (
            "Clients on their defaults send keyed 1 KiB records to three nodes with three replicas. Tidemark fsyncs all "
            f"replicas before it acknowledges, and {self.kafka} none. Each cell shows **Tidemark / Kafka**, as medians of "
            f"{counted(self.run.count('--rounds'), 'round')} of {self.run.flag('--seconds')} s, with ≈ where their ranges "
            f"overlap. Latency is from producer to consumer, at a fixed load of {self.rate:,} records/s."
        )

    def latency_note(self) -> str:
        if not all(each.kafka.flags for each in self.comparisons([P50, P99])):
            return ""
        cpus = int(self.environment["Host"].split()[0])
        if cpus not in CORES:
            return f"{NO_LATENCY} on {cpus} cores."
        return (
            f"{NO_LATENCY} on {CORES[cpus]}, {STARVED}. That also favors Tidemark in the cells without a flag, so "
            "[One broker](#one-broker) is the fairer comparison."
        )

    def headline(self) -> str:
        return blocks(
            paragraph(self.setup()),
            paragraph(self.latency_note()),
            self.table(HEADLINE),
            paragraph(f"{self.verdict(HEADLINE)} {explain_flags(self.comparisons(HEADLINE))}"),
        )

    def costs(self) -> str:
        # Some file systems have no block device whose writes could be counted.
        columns = [column for column in COSTS if column.metric in self.run.report["rounds"][0]["metrics"]]
        method = (
            "CPU time is the sum over the three brokers, without JIT compilation. The "
            f"[JVM warm-up](../benches/README.md#jvm-warm-up) lasts at most {self.run.flag('--warm-up')} s. "
            f"The clients are Kafka's own and librdkafka {self.environment['librdkafka']}."
        )
        return blocks(self.table(columns), paragraph(f"{self.verdict(columns)} {method}"))
