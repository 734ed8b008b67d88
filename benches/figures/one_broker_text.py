"""Presents the results of benches/stock/one_broker.py."""

from collections import defaultdict
from typing import Any

from comparison import Comparison, Figure, explain_flags
from saved import FiguresError, Runs
from typeset import blocks, counted, paragraph, table

# The label of each metric, and whether more is better.
METRICS = {
    "records_per_s": ("Records/s", True),
    "broker_cpu_us": ("Broker CPU, µs/record", False),
    "device_bytes": ("Device bytes/record", False),
}
# Follows the winner's name.
OVERLAP = ", ranges overlap"
COMPARISON_COLUMNS = ("Figure", "Tidemark", "Kafka", "Tidemark ÷ Kafka", "Better median")


def case_label(case: dict[str, int]) -> str:
    size = case["record_bytes"]
    limit = f", {case['mb_per_s']} MB/s" if case.get("mb_per_s") else ""
    return f"{f'{size // 1024} KiB' if size % 1024 == 0 else f'{size} B'}, {counted(case['partitions'], 'partition')}{limit}"


def comparison_row(case: str, label: str, comparison: Comparison) -> list[str]:
    winner = comparison.winner() or ""
    ahead = winner + OVERLAP if winner and comparison.ranges_overlap() else winner
    return [case, label, comparison.tidemark.text_with_range(), comparison.kafka.text_with_range(), comparison.ratio(), ahead]


def one_broker(runs: Runs) -> str:
    run = runs["one-broker"]
    count = run.count("--rounds")
    cases: dict[str, dict[str, list[dict[str, Any]]]] = defaultdict(lambda: {"tidemark": [], "kafka": []})
    for each in run.report["rounds"] + runs["limited"].report["rounds"]:
        cases[case_label(each["case"])][each["system"]].append(each)
    # Some file systems have no block device whose writes could be counted.
    metrics = [metric for metric in METRICS if metric in run.report["rounds"][0]["metrics"]]
    rows, comparisons = [], []
    for case, systems in cases.items():
        for system, rounds in systems.items():
            if len(rounds) != count:
                raise FiguresError(f"{system} has {len(rounds)} of {count} rounds with {case}")
        for metric in metrics:
            label, more_is_better = METRICS[metric]
            ours, theirs = (Figure.of_rounds(rounds, metric) for rounds in systems.values())
            comparisons.append(Comparison(ours, theirs, more_is_better))
            rows.append(comparison_row(case, label, comparisons[-1]))
    repeats = sum(len(each.report["replaced"]) for each in runs.values()) // 2
    return blocks(
        paragraph(
            f"`ProducerPerformance`, the producer test of Kafka {run.report['environment']['Kafka']}, sends as fast as it can "
            f"to one broker of each system in turn, in {counted(count, 'round')} after a warm-up. The test and the brokers have "
            "their default settings, so the producer uses `acks=all` and batches of 16 KiB. Tidemark fsyncs before it "
            "acknowledges, and Kafka does not. The case with MB/s is on a volume with that bandwidth, and a rate counts "
            "only as far as that volume can sustain it."
        ),
        table(["Records", *COMPARISON_COLUMNS], rows),
        paragraph(
            "Device bytes are counted after a sync, so they include what Kafka left in the page cache. CPU time excludes JIT "
            "compilation and the kernel's writeback threads. The producer is a new JVM in every round and shares the CPUs with "
            "the broker, which limits the rates of both systems. CPU time and device bytes per record depend less on that. "
            + (f"The benchmark repeated {counted(repeats, 'flagged round')}. " if repeats else "")
            + explain_flags(comparisons)
        ),
    )
