"""Writes the README's Performance section from the page of figures, so that it cannot have a figure that the page withholds."""

import re

from comparison import KAFKA, NOT_COMPARABLE, TIDEMARK
from documents import QUICK_WARNING, UNMEASURED, Page, unwrapped
from one_broker_text import OVERLAP
from saved import FiguresError
from section_texts import HALF_ALIVE_COLUMNS, MEMORY_ROW
from stock_clients import NO_LATENCY, STARVED
from typeset import blocks, listed, paragraph, table, table_rows

PERFORMANCE = re.compile(r"(?<=^## Performance\n).*?(?=^## |\Z)", re.MULTILINE | re.DOTALL)
ORIGIN = re.compile(r"figures are of Tidemark (\S+) \(commit \S+\), measured .*? with (\d+ CPUs)")
# The sections that the README quotes.
QUOTED = ("one-broker", "three-nodes", "throughput", "scale", "failover", "half-alive")


def found(pattern: str, text: str) -> str:
    match = re.search(pattern, unwrapped(text))
    if not match:
        raise FiguresError(f"the page of figures has no text like `{pattern}`; measure its section again")
    return match[1]


def without_range(cell: str) -> str:
    return cell.partition(" (")[0].strip("*")


def introduction(page: Page) -> str:
    origins = (ORIGIN.findall(unwrapped(f"{page.sections[name]} {page.introduction}"))[0] for name in QUOTED)
    builds = list(dict.fromkeys(f"version {version} on {cpus}" for version, cpus in origins))
    return paragraph(
        f"These results are for {listed(builds)}, which the brokers share with the clients. [Figures](docs/figures.md) has the "
        "ranges, the hardware, the commands and further benchmarks."
    )


def score(winners: list[str]) -> str:
    """`winners` has an entry for each valid comparison, which is empty if the ranges overlap."""
    if not winners:
        return "No result of this test could be compared."
    lost, won = winners.count(KAFKA), winners.count(TIDEMARK)
    counts = f"Kafka wins {lost} of the {len(winners)} comparisons, and Tidemark {won}."
    if undecided := len(winners) - lost - won:
        counts += f" In the other {undecided}, marked ≈, the ranges of the rounds overlap."
    return f"**Tidemark loses most of this test.** {counts}" if 2 * lost > len(winners) else counts


def comparisons(section: str, head: str) -> tuple[str, str]:
    """The score and a short form of the first table of a section."""
    rows = table_rows(next(block for block in section.split("\n\n") if block.startswith("|")))
    cases: dict[str, list[str]] = {}
    winners = []
    for case, _, ours, theirs, ratio, ahead in rows:
        winner, cell = "" if ahead.endswith(OVERLAP) else ahead, NOT_COMPARABLE
        if ratio != NOT_COMPARABLE:
            sides = {TIDEMARK: without_range(ours), KAFKA: without_range(theirs)}
            texts = (f"**{text}**" if system == winner else text for system, text in sides.items())
            cell = (" ≈ " if ahead.endswith(OVERLAP) else " / ").join(texts) + f" ({ratio})"
            winners.append(winner)
        cases.setdefault(case, []).append(cell)
    columns = [head, *dict.fromkeys(row[1] for row in rows)]
    return score(winners), table(columns, ([case, *cells] for case, cells in cases.items()))


def one_broker(section: str) -> str:
    if section.startswith(UNMEASURED):
        return ""
    result, cells = comparisons(section, "Records")
    kafka = found(r"producer test of (Kafka \S+),", section)
    return blocks(
        paragraph(
            f"[One broker](docs/figures.md#one-broker) of each system runs under Kafka's own producer test, with default "
            f"settings. {result} Only Tidemark waits for the disk before it acknowledges. Cells show Tidemark / {kafka} "
            "and their ratio, with the winner in bold. MB/s is a limit on the disk."
        ),
        cells,
    )


def three_nodes(section: str) -> str:
    if section.startswith(UNMEASURED):
        return ""
    result, cells = comparisons(section, "Partitions")
    rate = found(r"at a fixed (\S+) records/s", section)
    return blocks(
        paragraph(
            f"[Three nodes](docs/figures.md#three-nodes) store three replicas of {rate} records/s of 1 KiB. {result} The "
            "costs are the sum over all brokers."
        ),
        cells,
    )


def latency(section: str) -> str:
    if NO_LATENCY not in unwrapped(section):
        return "- **Latency.** [Stock clients](docs/figures.md#stock-clients) has the results for three nodes."
    cores = found(rf"{NO_LATENCY} on (\w+ cores?)", section)
    if STARVED not in unwrapped(section):
        return f"- **Latency.** Kafka's rounds on {cores} were flagged, so three-node latency could not be compared."
    return f"- **Latency.** Three JVM brokers starve on {cores}, so three-node latency could not be compared with Kafka's."


def memory(page: Page) -> str:
    kafka, ours = {row[0]: row[1:3] for row in table_rows(page.sections["throughput"])}[MEMORY_ROW]
    empty = found(r"An empty broker uses (\S+) MiB", page.sections["scale"])
    theirs = "" if kafka == NOT_COMPARABLE else f", where Kafka with a heap of 1 GiB holds {without_range(kafka)} MiB"
    return (
        f"- **Memory.** Apart from the page cache, a broker holds {empty} MiB when empty, and {ours} MiB after a load of "
        f"[large batches](docs/figures.md#large-batches){theirs}."
    )


def failover(section: str) -> str:
    pauses = [
        f"{without_range(ours)} ms with {client} (Kafka: {without_range(theirs)} ms)"
        for client, ours, theirs in table_rows(section)
        if theirs[:1].isdigit()
    ]
    return (
        f"- **Failover.** When a leader among three nodes is killed, the median [pause](docs/figures.md#failover) of a producer "
        f"is {listed(pauses)}. A leader that is [half alive](docs/figures.md#half-alive-leaders) takes longer to replace:"
    )


def updated_readme(readme: str, figures: str) -> str:
    if len(PERFORMANCE.findall(readme)) != 1:
        raise FiguresError("the README needs exactly one heading `## Performance`")
    page = Page.parse(figures)
    try:
        items = latency(page.sections["stock"]), memory(page), failover(page.sections["failover"])
        section = blocks(
            QUICK_WARNING if QUICK_WARNING in figures else "",
            introduction(page),
            one_broker(page.sections["one-broker"]),
            three_nodes(page.sections["three-nodes"]),
            "\n".join(paragraph(item, indent="  ") for item in items),
            table(HALF_ALIVE_COLUMNS, table_rows(page.sections["half-alive"])),
        )
    except (LookupError, ValueError) as error:
        raise FiguresError(f"the page of figures lacks a result that the README quotes: {error!r}") from error
    return PERFORMANCE.sub(lambda _: f"\n{section}\n\n", readme)
