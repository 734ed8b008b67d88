"""Tests of the rendering and its refusals: `python3 -m unittest discover benches/figures`."""

import re
import sys
import tempfile
import unittest
from collections.abc import Callable
from dataclasses import replace
from itertools import product
from pathlib import Path
from typing import Any
from unittest.mock import patch

sys.path.append(str(Path(__file__).resolve().parents[1] / "stock"))

from comparison import Comparison, Figure
from documents import Page, figures_page, unwrapped, with_sections
from launch import REPOSITORY
from plan import plan
from provenance import check_all_mutants_tested, describe_origin, saved_mutants_run
from readme_section import updated_readme
from regenerate import is_measured, render
from saved import FiguresError, Measurement, Origin, Run, load_consistent
from section_texts import TEXTS, section_text
from typeset import number

ORIGIN = Origin("0123abcd", "0.4.0", {"tidemarkd": "aa", "tidemark": "bb"}, "2 CPUs (Example), 8 GiB", "example", quick=False)
PLAN = plan(quick=False)
MUTANTS = """no-elr: found after 3 seeds, at seed 2: SAFETY VIOLATION S1: a record is lost (4 s)
wiped-disk-is-trusted: not found in 70 seeds (60 s)
journal-commit: not found in 20 seeds; unexpected hang in 2 seeds, first at 4 (250 s)
seed 7 with --mirror fails without a mutant: SAFETY VIOLATION M1: a record is foreign
1 of 3 found
"""
RANDOM_FAULTS = """round-0: {"kill": 20, "pause": 5}
900 values sent, 800 acknowledged, 1 of 1000 indeterminate
round-1: {"cut-one-way": 2}
90 values sent, 80 acknowledged, 1 of 1000 indeterminate
test result: ok. 1 passed; 0 failed
"""
OUTPUTS = {
    "start": '{"1": [{"start": 0.1, "total": 0.3}], "3": [{"start": 0.5, "total": 1.0}]}\n',
    "versus": """| load | unit | broker | as Kafka | Kafka | 3 replicas |
|------|------|--------|----------|-------|------------|
| produce 1024 B x 8 | MB/s | 900 | 800 | 400 | 300 |
| consume 1024 B x 8 | MB/s | 900 | 800 | 850 | 900 |
| consume 1024 B x 8 | s CPU/GB | 0.10 | 0.30 | 0.20 | 0.10 |
| produce 1024 B x 8, flushed | MB/s | 400 | 400 | 100 | 100 |
| produce 1024 B x 8, flushed | s CPU/GB | 1.00 | 1.00 | 7.00 | 4.00 |
| anonymous RSS after all loads | MiB | 8.00 | 9.00 | 900 | 30 |
""",
    "tls": """produce, CPU time   s/GB   0.80 (0.70-0.90)   1.20 (1.10-1.30)   1.50 (1.40-1.60)
consume, CPU time   s/GB   0.30 (0.20-0.40)   0.60 (0.50-0.70)   2.00 (1.90-2.10)
""",
    "connections": """1000 connections: 9.00 (9.00-9.00) µs CPU a request, 30.0 MiB anon RSS
9000 connections: 12 (12-12) µs CPU a request, 230.0 MiB anon RSS
8.4 GB read from the disk: 700 MB/s, 1.00 s CPU/GB, 4.0 MiB anon RSS
""",
    "schemas": "".join(
        f"{name}   100 MiB/s   2.50 µs of broker CPU per record\n"
        for name in (*(f"native produce, {it}" for it in ("off", "id", "full")), "gRPC produce", "native consume", "gRPC consume")
    ),
    "bucket": """produce p50, ms: 3.0 (1.8 to 4.4) with the bucket, 1.9 (1.8 to 2.5) without
produce p99, ms: 68.0 (54.0 to 101.0) with the bucket, 71.0 (62.0 to 330.0) without
broker CPU per record, µs: 83.0 (80.0 to 85.0) with the bucket, 82.0 (80.0 to 85.0) without
oldest recovery point, s: 4.0 (3.0 to 4.5) with the bucket
restore: done 8.0 s after the nodes started; 1000 partitions served a record by 9.5 s
""",
    "mirror": """mirror: 138 MiB/s, 6.5 µs of CPU per record; lag 1 ms (p99 10 ms)
MirrorMaker 2: 10 MiB/s, 104.0 µs of CPU per record; lag 7 ms (p99 23 ms)
""",
    "both": "".join(
        f'{{"system": "{system}", "fault": "{fault}", "leader": 1, "java": 2, "librdkafka": {pause}}}\n'
        for system, pause in (("tidemark", "3"), ("kafka", "null"))
        for fault in ("hung-disk", "partial-cut", "silent-machine")
    ),
    "namespaces": RANDOM_FAULTS,
    "proxies": RANDOM_FAULTS,
    "transactions": "KillBroker: 3\nStopWorker: 4\n500 records in the source; 9 records\ntest result: ok. 1 passed; 0 failed\n",
    "power": "ext4-1-memory, round 1, at_once: 9 records\next4-3-disk, round 12, staggered: 700 records, 5 transactions\nok\n",
    "mutants": MUTANTS,
}
RESTARTS = {"arguments": {"mib": 64, "partitions": 4, "batch_bytes": 65536}, "restarts": [{"ready_seconds": 0.1}]}
REPORTS: dict[str, Any] = {
    "large": RESTARTS,
    "small": RESTARTS,
    "partitions": {
        "rows": [
            {"step": "idle, nothing there", "broker": {"anonymous_bytes": 2 << 20}},
            {"step": "idle, all written", "broker": {"anonymous_bytes": 72 << 20}},
            {"step": "start after kill -9", "seconds": 1.2},
        ]
    },
    "native": {"outages": [{"milliseconds": [8, 30, 33]}]},
    "both": {"pauses": [{"client": "java", "brokers": it, "killed": [50, 140, 150]} for it in ("Tidemark", "Kafka")]},
    "tidemark": {"pauses": [{"client": "franz-go", "brokers": "Tidemark", "killed": [20, 30, 300]}]},
}

Round = dict[str, Any]


def stock_report(change: Callable[[Round], None] = lambda _: None) -> dict[str, Any]:
    """Tidemark is twice as good as Kafka in everything, unless `change` alters a round."""
    rounds = []
    cases = product(("kafka", "tidemark"), ("java", "librdkafka"), ("fixed", "peak"), (12, 100, 1000), (0.9, 1, 1.1))
    for system, client, load, partitions, noise in cases:
        cost = noise * (20 if system == "kafka" else 10)
        metrics = dict.fromkeys(("end_to_end_p50_ms", "end_to_end_p99_ms", "broker_cpu_us", "device_writes_per_s"), cost)
        metrics |= {"device_bytes": 100 * cost, "records_per_s": 400_000 / cost, "busy_share": 0.5}
        case = {"client": client, "load": load, "partitions": partitions, "rate": 2000 if load == "fixed" else 0}
        rounds.append({"case": case, "system": system, "metrics": metrics, "caveats": []})
        change(rounds[-1])
    environment = {"Kafka and its Java client": "4.4.0", "librdkafka": "2.16.0", "Host": ORIGIN.hardware}
    return {"environments": [environment], "rounds": rounds, "failures": []}


def one_broker_report(change: Callable[[Round], None] = lambda _: None) -> dict[str, Any]:
    """Tidemark is better only in CPU time, and there the ranges overlap, unless `change` alters a round."""
    figures = {"kafka": (80_000, 5.5, 1000), "tidemark": (60_000, 5, 2000)}
    rounds = []
    for system, (size, partitions), noise in product(figures, ((100, 12), (1024, 12), (1024, 1)), (0.9, 1, 1.1)):
        names = ("records_per_s", "broker_cpu_us", "device_bytes")
        metrics = {name: noise * value for name, value in zip(names, figures[system], strict=True)}
        case = {"record_bytes": size, "partitions": partitions}
        rounds.append({"case": case, "system": system, "metrics": metrics, "caveats": []})
        change(rounds[-1])
    return {"environment": {"Kafka": "4.4.0"}, "rounds": rounds, "replaced": []}


def replicated_reports() -> dict[str, Any]:
    def is_used(each: Round, load: str) -> bool:
        return (each["case"]["client"], each["case"]["load"]) == ("java", load) and int(each["case"]["partitions"]) != 100

    stock = stock_report()
    fixed = [each for index, each in enumerate(stock["rounds"]) if is_used(each, "fixed") and index % 3]
    peak = [each | {"system": each["system"].replace("kafka", "stand-in")} for each in stock["rounds"] if is_used(each, "peak")]
    limited = [each for each in one_broker_report()["rounds"] if each["case"]["record_bytes"] == 100]
    return {
        "fixed": stock | {"rounds": fixed},
        "peak": stock | {"rounds": peak},
        "limited": {"rounds": [each | {"case": each["case"] | {"mb_per_s": 40}} for each in limited], "replaced": []},
        "links": {"link_mb_per_s": 2, "round_trip_ms": 30, "peak_mb_per_s": {"1": [5], "4": [20]}, "latency_ms": [33]},
    }


def measurements(changed_reports: dict[str, Any] | None = None) -> dict[str, Measurement]:
    reports = REPORTS | replicated_reports() | {"stock": stock_report(), "one-broker": one_broker_report()}
    reports |= changed_reports or {}
    return {
        name: Measurement(
            ORIGIN,
            "2030-01-02",
            {key: Run(command.shown, 60, OUTPUTS.get(key, ""), reports.get(key)) for key, command in section.commands.items()},
        )
        for name, section in PLAN.items()
    }


def text(section: str, **changes: Run) -> str:
    """With its paragraphs unwrapped."""
    return section_text(section, measurements()[section].runs | changes).replace("\n", " ")


def stock_text(report: dict[str, Any]) -> str:
    return text("stock", stock=Run(PLAN["stock"].commands["stock"].shown, 60, "", report))


def published(reports: dict[str, Any]) -> tuple[str, str]:
    """The page and the README, unwrapped."""
    page = figures_page(measurements(reports))
    return unwrapped(page), " ".join(updated_readme("## Performance\n", page).split())


class Rendering(unittest.TestCase):
    def test_numbers_keep_only_significant_digits(self) -> None:
        values = (0, 0.134, 5, 9.96, 26.4, 99.7, 143.6, 43_763)
        self.assertEqual([number(it) for it in values], ["0", "0.13", "5.0", "10", "26", "100", "144", "43,800"])

    def test_the_page_names_its_origin_and_every_command(self) -> None:
        page = figures_page(measurements()).replace("\n", " ")
        commands = [command.shown for section in PLAN.values() for command in section.commands.values()]
        for fact in (ORIGIN.commit, ORIGIN.hardware, "on 2030-01-02", *commands):
            self.assertIn(fact, page)

    def test_the_page_has_every_heading_that_a_document_links_to(self) -> None:
        headings = re.findall(r"^#+ (.*)", figures_page(measurements()), re.MULTILINE)
        documents = [*REPOSITORY.glob("*.md"), *(REPOSITORY / "docs").rglob("*.md")]
        linked = {anchor for path in documents for anchor in re.findall(r"figures\.md#([\w-]+)", path.read_text())}
        self.assertEqual(linked - {heading.lower().replace(" ", "-") for heading in headings}, set())

    def test_only_the_performance_section_of_the_readme_changes(self) -> None:
        page = figures_page(measurements())
        readme = updated_readme("# T\n\n## Performance\n\nStale.\n\n## Next\n\nKept.\n", page)
        self.assertRegex(readme, r"(?s)\A# T\n\n## Performance\n\n\w.*\S\n\n## Next\n\nKept.\n\Z")
        self.assertNotIn("Stale", readme)
        self.assertEqual(updated_readme(readme, page), readme)
        self.assertRaisesRegex(FiguresError, "Performance", updated_readme, "# T\n", page)

    def test_the_committed_readme_agrees_with_the_committed_page(self) -> None:
        readme, page = ((REPOSITORY / path).read_text() for path in ("README.md", "docs/figures.md"))
        self.assertEqual(with_sections(page, {}), page)
        self.assertEqual(updated_readme(readme, page), readme)

    def test_the_one_broker_results_name_each_winner(self) -> None:
        page, readme = published({})
        self.assertIn("| 1 KiB, 1 partition | Records/s | 60,000 (54,000 to 66,000) | 80,000 (72,000 to 88,000) | 0.75 |", page)
        self.assertIn("| 100 B, 12 partitions | 60,000 / **80,000** (0.75) | 5.0 ≈ 5.5 (0.91) | 2,000 / **1,000**", readme)
        self.assertIn("loses most of this test.** Kafka wins 8 of the 12 comparisons, and Tidemark 0. In the other 4,", readme)
        self.assertIn("| 100 B, 12 partitions, 40 MB/s | 60,000 /", readme)

    def test_replicated_results_have_their_ratios(self) -> None:
        page, readme = published({})
        self.assertIn("| 1,000 | **10** / 21 (0.50) | **1,050** / 2,100 (0.50) |", readme)
        self.assertIn("| 12 | 40,000 (36,400 to 44,400) | 20,000 (18,200 to 22,200) | 2.00 |", page)
        self.assertRegex(page, r"\| 4 \| 20 \| 4\.00 \|.* 33 ms, or 1\.10 round trips")

    def test_the_readme_quotes_memory_and_failover(self) -> None:
        self.assertRegex(published({})[1], r"2\.0 MiB when empty, and 9\.0 MiB .* 900 MiB.* 140 ms with Java \(Kafka: 140 ms\)")
        self.assertIn("| Hung disk | 1.0 / 1.0 | 2.0 / 2.0 | 3.0 / over 70 |", published({})[1])

    def test_losses_are_named_and_shown_in_bold(self) -> None:
        def lose(each: Round) -> None:
            if each["system"] == "tidemark":
                each["metrics"]["end_to_end_p50_ms"] *= 4
                if each["case"]["client"] == "java" and each["case"]["partitions"] > 12:
                    each["metrics"]["records_per_s"] /= 4

        self.assertIn("better median in none of the 18 cells", stock_text(stock_report()))
        lost = stock_text(stock_report(lose))
        self.assertIn("8 of the 18 cells that can be compared", lost)
        self.assertIn("compared: peak throughput with Java at 100 and 1,000 partitions; p50 latency in", lost)
        self.assertIn("| Java, 100 | 10,000 / **20,000** | 40 / **20** | 10 / 20 |", lost)
        self.assertIn("| Consume, MB/s | **850** | 800 |", text("throughput"))
        self.assertIn("| CPU to produce with fsync, s/GB | 7.0 | 1.0 |", text("throughput"))

    def test_overlapping_ranges_are_marked(self) -> None:
        def disturb(each: Round) -> None:
            if each["system"] == "kafka" and each["case"]["load"] == "peak":
                each["metrics"]["records_per_s"] *= 1.9

        self.assertIn("| Java, 12 | 40,000 ≈ 38,000 | 10 / 20 |", stock_text(stock_report(disturb)))

    def test_faults_and_records_are_summed_over_rounds(self) -> None:
        rows = re.findall(r"\| 1\.0 \| (\d+) \| (\d+) \|", text("faults"))
        self.assertEqual(rows, [("27", "880"), ("27", "880"), ("7", "500"), ("12", "700")])

    def test_mutants_that_were_not_found_are_named(self) -> None:
        self.assertRegex(text("mutants"), "detected 1 of 3 .* not detect `wiped-disk-is-trusted` and `journal-commit`")

    def test_seeds_that_fail_without_a_mutant_are_counted(self) -> None:
        self.assertIn("1 seed failed without any injected bug", text("mutants"))


class Flags(unittest.TestCase):
    def test_a_comparison_with_a_flagged_side_has_no_result(self) -> None:
        good, flagged = Figure([1, 3]), Figure([2, 4], ["busy"])
        self.assertEqual({flagged.text(), flagged.text_with_range()}, {"not comparable"})
        for ours, theirs in ((good, flagged), (flagged, good)):
            result = Comparison(ours, theirs, more_is_better=True)
            self.assertEqual((result.winner(), result.ratio(), result.ranges_overlap()), (None, "not comparable", False))

    def test_nothing_that_is_published_depends_on_the_values_of_a_flagged_cell(self) -> None:
        def pages(system: str, factor: float) -> tuple[str, str]:
            """Only the first round of each cell is flagged."""
            seen = []

            def change(each: Round) -> None:
                if each["system"] == system and each["case"]["partitions"] == 12:
                    each["metrics"] = {name: factor * value for name, value in each["metrics"].items()}
                    each["caveats"] = [] if each["case"] in seen else ["busy"]
                    seen.append(each["case"])

            return published({"stock": stock_report(change), "one-broker": one_broker_report(change)})

        for system in ("kafka", "tidemark"):
            page, readme = pages(system, 1)
            self.assertEqual(pages(system, 0.01), (page, readme))
            self.assertEqual(pages(system, 100), (page, readme))
            self.assertIn("none of the 12 cells that can be compared", page)
            self.assertEqual(page.count(f"{system.title()}'s flags were: busy."), 2)
            self.assertIn("Kafka wins 4 of the 6 comparisons", readme)
            self.assertIn("| 1 KiB, 12 partitions | not comparable | not comparable | not comparable |", readme)

    def test_latency_is_said_to_be_incomparable_only_if_it_is(self) -> None:
        def starve(each: Round) -> None:
            each["caveats"] = ["behind"] * (each["system"] == "kafka" and each["case"]["load"] == "fixed")

        page, readme = published({"stock": stock_report(starve)})
        self.assertIn("| Java, 12 | 40,000 / 20,000 | 10 / not comparable |", page)
        self.assertIn("latency could not be compared on two cores, because three JVM brokers starve", page)
        self.assertIn("starve on two cores, so three-node latency could not be compared", readme)
        self.assertNotIn("could not be compared", " ".join(published({})))

    def test_the_figures_of_a_cold_jvm_are_left_out(self) -> None:
        self.assertIn(f"| Mirror | 138 | 6.5 | 1.0 | 10 | | MirrorMaker 2 |{' not comparable |' * 4}", text("mirrors"))
        cold = Run(plan(quick=True)["throughput"].commands["versus"].shown, 1, OUTPUTS["versus"])
        self.assertIn("| Consume, MB/s | not comparable | 800 |", text("throughput", versus=cold))


class SingleSections(unittest.TestCase):
    def setUp(self) -> None:
        self.directory = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.enterContext(patch("regenerate.REPOSITORY", self.directory))
        self.enterContext(patch("regenerate.say"))
        others = measurements()
        self.new = others.pop("one-broker")
        self.page, self.readme = self.directory / "docs/figures.md", self.directory / "README.md"
        self.before = figures_page(others)
        self.page.parent.mkdir()
        self.page.write_text(self.before)
        self.readme.write_text("## Performance\n")

    def rewrite(self, measurement: Measurement) -> str:
        measurement.save(self.directory, "one-broker")
        render(self.directory, quick=False, only=["one-broker"])
        return self.page.read_text()

    def test_a_section_of_the_same_origin_gives_the_page_of_a_whole_run(self) -> None:
        self.assertEqual(self.rewrite(self.new), figures_page(measurements()))

    def test_a_section_of_another_origin_states_it_and_the_others_stay(self) -> None:
        origin = replace(ORIGIN, commit="ffffffff", version="0.5.0", hardware="4 CPUs (Other)")
        before, after = Page.parse(self.before), Page.parse(self.rewrite(replace(self.new, origin=origin)))
        self.assertIn("0.5.0 (commit ffffffff), measured on 2030-01-02 with 4 CPUs (Other).", after.sections.pop("one-broker"))
        self.assertIn("has not been measured", before.sections.pop("one-broker"))
        self.assertEqual(after, before)
        self.assertIn("version 0.5.0 on 4 CPUs and version 0.4.0 on 2 CPUs", self.readme.read_text())

    def test_a_failed_quick_or_incomplete_section_changes_nothing(self) -> None:
        report = one_broker_report()
        for reason, measurement in {
            "failed: no space": replace(self.new, failure="no space"),
            "quick run": replace(self.new, origin=replace(ORIGIN, quick=True)),
            "2 of 3 rounds": measurements({"one-broker": report | {"rounds": report["rounds"][1:]}})["one-broker"],
        }.items():
            self.assertRaisesRegex(FiguresError, reason, self.rewrite, measurement)
        self.assertEqual((self.page.read_text(), self.readme.read_text()), (self.before, "## Performance\n"))


class Refusals(unittest.TestCase):
    def setUp(self) -> None:
        self.directory = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.saved = measurements()
        for name, measurement in self.saved.items():
            measurement.save(self.directory, name)

    def assert_refused(self, reason: str) -> None:
        self.assertRaisesRegex(FiguresError, reason, load_consistent, self.directory, TEXTS)
        self.assertFalse(is_measured(self.directory, "scale", PLAN["scale"], ORIGIN))

    def test_complete_results_are_loaded_and_not_measured_again(self) -> None:
        self.assertEqual(load_consistent(self.directory, TEXTS), self.saved)
        self.assertTrue(is_measured(self.directory, "scale", PLAN["scale"], ORIGIN))
        self.assertFalse(is_measured(self.directory, "scale", plan(quick=True)["scale"], ORIGIN))

    def test_a_missing_section(self) -> None:
        (self.directory / "scale.json").unlink()
        self.assert_refused("scale has not been measured")

    def test_a_failed_section(self) -> None:
        replace(self.saved["scale"], failure="no space").save(self.directory, "scale")
        self.assert_refused("scale failed: no space")

    def test_another_commit_binary_or_machine(self) -> None:
        changes: dict[str, Any] = {"commit": "ffffffff", "checksums": {}, "hardware": "64 CPUs", "hostname": "b", "quick": True}
        for field, value in changes.items():
            replace(self.saved["scale"], origin=replace(ORIGIN, **{field: value})).save(self.directory, "scale")
            self.assert_refused(f"scale and one-broker differ in {field}$")

    def test_quick_results_are_not_published(self) -> None:
        for name, measurement in self.saved.items():
            replace(measurement, origin=replace(ORIGIN, quick=True)).save(self.directory, name)
        with patch("regenerate.REPOSITORY", self.directory):
            self.assertRaisesRegex(FiguresError, "quick run", render, self.directory, quick=False)

    def test_binaries_that_are_not_of_the_checked_out_commit(self) -> None:
        def origin(broker: str, client: str, changed: list[str], uncommitted: list[str] | None = None) -> Origin:
            for name, version in (("tidemarkd", broker), ("tidemark", client)):
                (self.directory / name).write_text(f"#!/bin/sh\necho '{name} {version}'\n")
                (self.directory / name).chmod(0o755)
            with patch("provenance.changed_files", side_effect=[changed, uncommitted]):
                return describe_origin(self.directory, quick=False, standalone=uncommitted is not None)

        version = "0.4.0 (0123abcd)"
        self.assertEqual(origin(version, version, []).commit, "0123abcd")
        self.assertRaisesRegex(FiguresError, "one commit", origin, version, "0.4.0 (ffffffff)", [])
        self.assertRaisesRegex(FiguresError, "one commit", origin, "0.4.0", "0.4.0", [])
        self.assertRaisesRegex(FiguresError, "Cargo.lock has changed", origin, version, version, ["Cargo.lock"])
        self.assertEqual(origin(version, version, ["Cargo.lock"], uncommitted=[]).commit, "0123abcd")
        self.assertRaisesRegex(FiguresError, "host.py has uncommitted", origin, version, version, [], ["benches/stock/host.py"])

    def test_a_missing_or_failed_round(self) -> None:
        report = stock_report()
        self.assertRaisesRegex(FiguresError, "2 of 3 rounds", stock_text, report | {"rounds": report["rounds"][1:]})
        self.assertRaisesRegex(FiguresError, "a record is lost", stock_text, report | {"failures": ["a record is lost"]})

    def test_a_fault_run_that_skipped_itself(self) -> None:
        skipped = Run("cargo test", 1, "SKIPPED\ntest result: ok. 1 passed; 0 failed\n")
        self.assertRaisesRegex(FiguresError, "values sent", text, "faults", namespaces=skipped)

    def test_incomplete_results_of_mutants(self) -> None:
        lines = MUTANTS.splitlines(keepends=True)
        for output in ("".join(lines[1:]), "".join(lines[:-1])):
            self.assertRaises(FiguresError, text, "mutants", mutants=Run("cargo sim --bugs", 1, output))
        self.assertRaisesRegex(FiguresError, "were not tested", check_all_mutants_tested, {"no-elr"})

    def test_a_log_of_mutants_from_another_commit_or_machine(self) -> None:
        def take(header: str, changed: list[str]) -> Run:
            (self.directory / "log").write_text(f"9 seeds, 0 failed\r\x1b[K{header}\n{MUTANTS}later: passed (3 s)\n")
            with patch("provenance.changed_files", return_value=changed):
                return saved_mutants_run(self.directory / "log", ORIGIN)

        header = f"=== mutants of {'a' * 40} on example: cargo sim --bugs"
        self.assertEqual(text("mutants", mutants=take(header, [])), text("mutants"))
        self.assertRaisesRegex(FiguresError, "has no line", take, "", [])
        self.assertRaisesRegex(FiguresError, "is of commit", take, header, ["broker/src/lib.rs"])
        self.assertRaisesRegex(FiguresError, "is of commit", take, header.replace(" on", "-dirty on"), [])
        self.assertRaisesRegex(FiguresError, "is from other", take, header.replace("example", "other"), [])
