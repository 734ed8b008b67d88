"""Turns each section's raw results into Markdown. The fixed text describes only the method; results come from the data."""

import json
import re
from collections.abc import Callable
from statistics import median_high

from comparison import COLD_JVM, Comparison, Figure, explain_flags
from one_broker_text import one_broker
from replicated_text import links, three_nodes
from saved import FiguresError, Run, Runs
from stock_clients import StockResults
from typeset import blocks, counted, listed, number, paragraph, spread, table

# The name of each client of `pauses`.
PRODUCERS = {
    "java": "Java",
    "librdkafka": "librdkafka",
    "librdkafka-tuned": "librdkafka with shorter backoffs",
    "franz-go": "franz-go",
}
HALF_ALIVE_COLUMNS = ["Tidemark / Kafka, s", "New leader", "Java writes again", "librdkafka writes again"]
MEMORY_ROW = "Memory per broker, MiB"
# The load and unit of a row of `versus`, and its label.
LARGE_BATCHES = {
    ("produce 1024 B x 8, flushed", "MB/s"): "Produce with fsync, MB/s",
    ("produce 1024 B x 8", "MB/s"): "Produce without fsync, MB/s",
    ("consume 1024 B x 8", "MB/s"): "Consume, MB/s",
    ("produce 1024 B x 8, flushed", "s CPU/GB"): "CPU to produce with fsync, s/GB",
    ("consume 1024 B x 8", "s CPU/GB"): "CPU to consume, s/GB",
    ("anonymous RSS after all loads", "MiB"): MEMORY_ROW,
}
SCHEMA_CASES = {
    "native produce, off": "Native produce",
    "native produce, id": "With `value_schema=id`",
    "native produce, full": "With `value_schema=full`",
    "gRPC produce": "gRPC produce",
    "native consume": "Native consume",
    "gRPC consume": "gRPC consume",
}


def stock(runs: Runs) -> str:
    results = StockResults(runs["stock"])
    return blocks(results.headline(), results.costs())


def throughput(runs: Runs) -> str:
    lines = [line for line in runs["versus"].output.splitlines() if line.startswith("| ")]
    head, *body = ([cell.strip() for cell in line.strip("|").split("|")] for line in lines)
    found = {(cells[0], cells[1]): dict(zip(head, cells, strict=True)) for cells in body}
    flags = [COLD_JVM] if re.search(r"--warm-up-mib 0\b", runs["versus"].command) else []
    rows, comparisons = [], []
    for (load, unit), label in LARGE_BATCHES.items():
        kafka, ours, native, replicated = (float(found[load, unit][it]) for it in ("Kafka", "as Kafka", "broker", "3 replicas"))
        comparison = Comparison(Figure([ours]), Figure([kafka], flags), more_is_better=unit == "MB/s")
        rows.append([label, comparison.kafka_text(), *map(number, (ours, native, replicated))])
        comparisons.append(comparison)
    produce, consume = (
        runs["tls"].numbers(rf"^{verb}, CPU time +s/GB +\S+ \S+ +\S+ \S+ +#")[0] for verb in ("produce", "consume")
    )
    return blocks(
        paragraph(
            f"A load generator sends 64 KiB batches to {runs['versus'].flag('--partitions')} partitions on one broker, or on "
            "three in the last column. Kafka has a heap of 1 GiB, uses `flush.messages=1` in the rows with fsync, and is bold "
            "where it is ahead. "
            + (explain_flags(comparisons) or "Its JVM has a warm-up of fixed size, and its CPU time includes JIT compilation.")
        ),
        table(["Load", "Kafka", "Tidemark, Kafka protocol", "Native protocol", "Native, 3 replicas"], rows),
        paragraph(
            f"Without fsync, TLS multiplies one broker's CPU time by {number(produce)} for producing, and by {number(consume)} "
            "for consuming."
        ),
    )


def failover(runs: Runs) -> str:
    measured = [*runs["both"].report["pauses"], *runs["tidemark"].report["pauses"]]
    pauses = {(each["client"], each["brokers"]): spread(each["killed"]) for each in measured}
    rows = [
        [name, pauses[client, "Tidemark"], pauses.get((client, "Kafka"), "not measured")]
        for client, name in PRODUCERS.items()
        if (client, "Tidemark") in pauses
    ]
    native = runs["native"].report["outages"][0]["milliseconds"]
    return blocks(
        paragraph(
            "After `kill -9` of a partition leader among three nodes, a producer with `acks=all` pauses for this long. The "
            f"figures are the median and range of {counted(runs['both'].count('--rounds'), 'kill')}, or of {len(native)} for "
            "the native client."
        ),
        table(["Client", "Tidemark, ms", "Kafka, ms"], [*rows, ["Native client", spread(native), ""]]),
        paragraph(
            "Brokers have their default settings. The connections of a killed process close at once. Tidemark notices that, "
            "whereas Kafka waits for a session timeout. franz-go pauses for up to 5 s if it has just fetched metadata, so the "
            "benchmark waits that long before a kill."
        ),
    )


def half_alive(runs: Runs) -> str:
    trials = [json.loads(line) for line in runs["both"].output.splitlines() if line.startswith("{")]
    by_case = {(each["fault"], each["system"]): each for each in trials}
    limit = runs["both"].count("--seconds")

    def cell(fault: str, figure: str) -> str:
        seconds = (by_case[fault, system][figure] for system in ("tidemark", "kafka"))
        return " / ".join(f"over {limit}" if each is None else f"{each:.1f}" for each in seconds)

    faults = {"hung-disk": "Hung disk", "partial-cut": "Partial network cut", "silent-machine": "Silent machine"}
    rows = [[name, *(cell(fault, each) for each in ("leader", "java", "librdkafka"))] for fault, name in faults.items()]
    return blocks(
        paragraph(
            f"A partition leader among three nodes has a fault for {limit} s. The table has the seconds until another broker "
            "names a new leader, and the longest pause of a producer with `acks=all`, from one trial each."
        ),
        table(HALF_ALIVE_COLUMNS, rows),
        paragraph(
            "The hung disk is a frozen file system. The partial cut drops the packets between the leader and the other nodes, "
            "while clients reach all. The silent machine loses all its packets, so clients wait for their own request "
            "timeouts. Brokers and clients have their default settings, but `min.insync.replicas` is 2."
        ),
    )


def recovery(runs: Runs) -> str:
    def row(run: Run) -> list[str]:
        arguments = run.report["arguments"]
        label = f"{arguments['mib']:,} MiB, {arguments['partitions']} partitions, {arguments['batch_bytes'] >> 10} KiB batches"
        return [label, spread([1000 * each["ready_seconds"] for each in run.report["restarts"]])]

    return blocks(
        "A broker is killed under load, and restarts with a cold page cache.",
        table(["Data before the first kill", "Ready after, ms"], map(row, runs.values())),
    )


def start_up(runs: Runs) -> str:
    *_, report = (line for line in runs["start"].output.splitlines() if line.startswith("{"))
    rows = [
        [nodes, *(spread([1000 * each[step] for each in rounds]) for step in ("start", "total"))]
        for nodes, rounds in json.loads(report).items()
    ]
    return table(["Nodes of `tidemarkd --dev`", "Ready, ms", "First record consumed, ms"], rows)


def scale(runs: Runs) -> str:
    partitions = runs["partitions"].count("--partitions")
    steps = {row["step"]: row for row in runs["partitions"].report["rows"]}
    empty, full = (steps[f"idle, {state}"]["broker"]["anonymous_bytes"] for state in ("nothing there", "all written"))
    (few, small), *_, (many, large) = runs["connections"].rows(r"^# connections: .*, # MiB anon RSS")
    (read,) = runs["connections"].numbers(r"read from the disk: # MB/s")
    return paragraph(
        f"An empty broker uses {number(empty / 2**20)} MiB. Each partition adds {number((full - empty) / 1024 / partitions)} "
        f"KiB, and each active connection {number((large - small) * 1024 / (many - few))} KiB. With {partitions:,} partitions, "
        f"it starts in {number(steps['start after kill -9']['seconds'])} s after `kill -9`. It serves old records from disk at "
        f"{number(read)} MB/s. These figures are from one run."
    )


def object_storage(runs: Runs) -> str:
    run = runs["bucket"]
    labels = {"produce p50, ms": "Produce p50, ms", "produce p99, ms": "Produce p99, ms"}
    labels["broker CPU per record, µs"] = "CPU, µs/record"
    rows = [[label, *map(number, run.numbers(rf"^{name}: # .* with the bucket, # "))] for name, label in labels.items()]
    (oldest,) = run.numbers(r"^oldest recovery point, s: \S+ \(\S+ to #\)")
    (served,) = run.numbers(r"served a record by # s")
    return blocks(
        paragraph(
            f"Three nodes take {run.count('--rate'):,} records/s with `bucket_lag={run.flag('--lag')}`. The bucket is a "
            "directory in memory; a real store adds latency and CPU time."
        ),
        table(["Figure", "With the bucket", "Without"], rows),
        paragraph(
            f"The oldest recovery point (RPO) was {number(oldest)} s. In one run, new nodes served a restored topic of "
            f"{run.count('--mib'):,} MiB and {run.count('--partitions'):,} partitions, some of them empty, after "
            f"{number(served)} s (RTO)."
        ),
    )


def mirrors(runs: Runs) -> str:
    # The command also runs MirrorMaker 2, but measures it from its first record on.
    copiers = (("mirror", "Mirror", ()), ("MirrorMaker 2", "MirrorMaker 2", (COLD_JVM,)))
    figures = r"# MiB/s, # µs of CPU per record; lag # ms \(p99 # ms\)"
    rows = [
        [label, *(Figure([value], flags).text() for value in runs["mirror"].numbers(f"^{name}: {figures}"))]
        for name, label, flags in copiers
    ]
    return blocks(
        paragraph(
            "A topic is copied from three Kafka brokers to three Tidemark nodes, in one run. MirrorMaker's figures are "
            f"[flagged](../benches/README.md#flagged-rounds), because {COLD_JVM}."
        ),
        table(["Copied by", "MiB/s", "CPU, µs/record", "Lag p50, ms", "p99, ms"], rows),
    )


def schemas(runs: Runs) -> str:
    rows = [[label, *map(number, runs["schemas"].numbers(f"^{name} +# MiB/s +# µs"))] for name, label in SCHEMA_CASES.items()]
    return table(["1 KiB Avro records, one broker", "MiB/s", "CPU, µs/record"], rows)


def faults(runs: Runs) -> str:
    def total(pattern: str, text: str) -> int:
        return sum(map(int, re.findall(pattern, text, re.MULTILINE)))

    counts: dict[str, tuple[float, ...]] = {}
    for key in ("namespaces", "proxies", "transactions"):
        runs[key].numbers(r"^test result: ok\. 1 passed")
    for key in ("namespaces", "proxies"):
        injected = "".join(re.findall(r"round-\d+: (\{.*\})", runs[key].output))
        counts[key] = total(r": (\d+)", injected), sum(row[0] for row in runs[key].rows(r"values sent, # acknowledged"))
    copy = runs["transactions"]
    counts["transactions"] = total(r"\b(?:Kill|Stop|Replace)\w+: (\d+)$", copy.output), *copy.numbers("# records in the source")
    runs["power"].numbers("^ok$")
    counts["power"] = runs["power"].numbers(r"-3-disk, round #, \w+: # records")
    labels = {
        "namespaces": "Kills, pauses and network partitions",
        "proxies": "The same with slow and broken connections",
        "transactions": "Exactly-once copy, with killed brokers and workers",
        "power": "Power cuts",
    }
    rows = [[label, number(runs[key].seconds / 60), *(f"{it:,.0f}" for it in counts[key])] for key, label in labels.items()]
    return blocks(
        "These [tests](testing.md) run concurrently, each on three nodes of the measured build. They found no anomaly.",
        table(["Run", "Minutes", "Faults", "Records checked"], rows),
    )


def mutant_results(run: Run) -> dict[str, int | None]:
    """After how many seeds each mutant was detected, if it was."""
    found, tested = run.numbers("^# of # found$")
    outcomes = r"^([a-z0-9-]+): (?:found after (\d+) seeds)?.* \(\d+ s\)$"
    results = {name: int(seeds) if seeds else None for name, seeds in re.findall(outcomes, run.output, re.MULTILINE)}
    if (sum(seeds is not None for seeds in results.values()), len(results)) != (found, tested):
        raise FiguresError(f"the results of `{run.command}` do not add up to its summary, {found:.0f} of {tested:.0f} found")
    return results


def mutants(runs: Runs) -> str:
    results = mutant_results(runs["mutants"])
    seeds = [count for count in results.values() if count is not None]
    text = f"The [simulator](simulator.md) detected {len(seeds)} of {len(results)} injected bugs"
    text += f", half of those within {counted(median_high(seeds), 'seed')}." if seeds else "."
    if missed := [f"`{name}`" for name, count in results.items() if count is None]:
        text += f" Within their budgets of seeds, it did not detect {listed(missed)}."
    if failed := re.findall(r"^seed \d+.* fails without a mutant: ", runs["mutants"].output, re.MULTILINE):
        text += f" {counted(len(failed), 'seed')} failed without any injected bug."
    return paragraph(text)


# The heading and text of each section, in the order of the page. Other pages link to the headings.
TEXTS: dict[str, tuple[str, Callable[[Runs], str]]] = {
    "one-broker": ("One broker", one_broker),
    "three-nodes": ("Three nodes", three_nodes),
    "links": ("Limited links", links),
    "stock": ("Stock clients", stock),
    "throughput": ("Large batches", throughput),
    "failover": ("Failover", failover),
    "half-alive": ("Half-alive leaders", half_alive),
    "recovery": ("Recovery time", recovery),
    "start-up": ("Start-up", start_up),
    "scale": ("Scale and memory", scale),
    "object-storage": ("Object storage", object_storage),
    "mirrors": ("Mirrors", mirrors),
    "schemas": ("Schemas and gRPC", schemas),
    "faults": ("Faults", faults),
    "mutants": ("Mutants", mutants),
}


def section_text(section: str, runs: Runs) -> str:
    try:
        return TEXTS[section][1](runs)
    except (LookupError, ValueError, TypeError) as error:
        raise FiguresError(f"the results of {section} do not have the expected form: {error!r}") from error
