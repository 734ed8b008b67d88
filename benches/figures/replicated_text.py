"""Presents the costs of three nodes at a fixed load, their peak beside the stand-in's, and replication over limited links."""

from statistics import median

from comparison import Comparison, Figure, explain_flags
from one_broker_text import COMPARISON_COLUMNS, METRICS, comparison_row
from saved import FiguresError, Run, Runs
from typeset import blocks, counted, paragraph, spread, table


def partition_counts(run: Run) -> list[int]:
    if run.report["failures"]:
        raise FiguresError(f"a round failed: {run.report['failures'][0]}")
    return sorted(map(int, run.flag("--partitions").split(",")))


def figure(run: Run, system: str, partitions: int, metric: str) -> Figure:
    rounds = [each for each in run.report["rounds"] if each["system"] == system and each["case"]["partitions"] == partitions]
    if len(rounds) != run.count("--rounds"):
        raise FiguresError(f"{system} has {len(rounds)} of {run.count('--rounds')} rounds with {partitions} partitions")
    return Figure.of_rounds(rounds, metric)


def three_nodes(runs: Runs) -> str:
    fixed, peak = runs["fixed"], runs["peak"]
    # Some file systems have no block device whose writes could be counted.
    metrics = [metric for metric in ("broker_cpu_us", "device_bytes") if metric in fixed.report["rounds"][0]["metrics"]]
    costs, comparisons, peaks = [], [], []
    for partitions in partition_counts(fixed):
        for metric in metrics:
            ours, theirs = (figure(fixed, system, partitions, metric) for system in ("tidemark", "kafka"))
            comparisons.append(Comparison(ours, theirs, more_is_better=False))
            costs.append(comparison_row(f"{partitions:,}", METRICS[metric][0], comparisons[-1]))
    for partitions in partition_counts(peak):
        ours, limit = (figure(peak, system, partitions, "records_per_s") for system in ("tidemark", "stand-in"))
        share = Comparison(ours, limit, more_is_better=True).ratio()
        peaks.append([f"{partitions:,}", ours.text_with_range(), limit.text_with_range(), share])
    return blocks(
        paragraph(
            f"The Java producer sends keyed 1 KiB records to three replicas at a fixed {fixed.count('--rate'):,} records/s, and "
            f"one consumer reads them. Each case has {counted(fixed.count('--rounds'), 'round')} of {fixed.flag('--seconds')} s, "
            "which is longer than a cycle of the journal. Costs are the sum over the three brokers."
        ),
        table(["Partitions", *COMPARISON_COLUMNS], costs),
        paragraph(explain_flags(comparisons)),
        paragraph(
            "The [stand-in](../benches/README.md#the-stand-in) stores and replicates nothing, so its peak is the most that the "
            "same clients can reach on this machine."
        ),
        table(["Partitions", "Tidemark's peak, records/s", "The stand-in's", "Tidemark ÷ stand-in"], peaks),
    )


def links(runs: Runs) -> str:
    report = runs["links"].report
    peaks, latencies = report["peak_mb_per_s"], report["latency_ms"]
    rows = [[count, spread(values), f"{median(values) / median(peaks['1']):.2f}"] for count, values in peaks.items()]
    return blocks(
        paragraph(
            "Three nodes replicate 24 partitions through a proxy that limits each connection to "
            f"{report['link_mb_per_s']} MB/s, as clouds do at a far higher rate."
        ),
        table(["`replication_connections`", "Peak, MB/s", "÷ one connection"], rows),
        paragraph(
            f"With a round trip of {report['round_trip_ms']} ms between the brokers instead, the mean time until a record of a "
            f"busy partition is acknowledged is {spread(latencies)} ms, or "
            f"{median(latencies) / report['round_trip_ms']:.2f} round trips."
        ),
    )
