"""Tests of the one-broker benchmark's checks and arithmetic: `python3 -m unittest discover benches/stock`."""

import re
import unittest
from collections.abc import Iterable
from dataclasses import replace
from typing import Any

from cluster import REPOSITORY
from host import BenchmarkError
from measure import SECOND
from one_broker import TOOL_POM, Counters, Round, ToolReport, Workload, alternate, checked_report, evaluate, summary, warm_up

CASE = Workload(1024, 12, 1_000_000)
PROGRESS = "400 records sent, 80.0 records/sec (0.08 MB/sec), 9.0 ms avg latency, 30.0 ms max latency.\n"
SUMMARY = (
    "1000 records sent, 123.456789 records/sec (0.12 MB/sec), 8.00 ms avg latency, 30.00 ms max latency, 7 ms 50th, "
    "20 ms 95th, 25 ms 99th, 30 ms 99.9th.\n"
)


class ToolOutput(unittest.TestCase):
    def test_the_figures_are_those_of_the_summary(self) -> None:
        self.assertEqual(checked_report(0, PROGRESS + SUMMARY, 1000), ToolReport(123.456789, 7, retried=False))

    def test_a_retry_is_noticed_but_is_no_failure(self) -> None:
        retry = "[network] WARN Sender - Got error produce response with correlation id 5, retrying. Error: NETWORK_EXCEPTION\n"
        self.assertTrue(checked_report(0, retry + SUMMARY, 1000).retried)

    def test_a_failed_run_gives_no_figures(self) -> None:
        for status, output, records, reason in (
            (1, SUMMARY, 1000, "exited with code 1"),
            (0, f"org.apache.kafka.common.errors.TimeoutException: Expiring 9 record(s)\n{SUMMARY}", 1000, "Expiring"),
            (0, f"{PROGRESS}[network] ERROR Sender - Uncaught error\n{SUMMARY}", 1000, "Uncaught"),
            (0, PROGRESS, 400, "no summary"),
            (0, SUMMARY, 1001, "sent 1000 of 1001"),
        ):
            with self.subTest(reason):
                self.assertRaisesRegex(BenchmarkError, reason, checked_report, status, output, records)

    def test_the_tool_is_of_the_same_release_as_the_broker(self) -> None:
        poms = TOOL_POM, REPOSITORY / "tests/java/kafka/pom.xml"
        tool, broker = (re.findall(r"kafka[-_].*</artifactId>\s*<version>(.*)<", pom.read_text())[0] for pom in poms)
        self.assertEqual(tool, broker)


class Rounds(unittest.TestCase):
    """Ten seconds on two CPUs. Most bytes reach the device only during the sync."""

    START = Counters(SECOND, SECOND, SECOND, SECOND, SECOND, 10**9)
    END = Counters(11 * SECOND, 3 * SECOND, 6 * SECOND, 2 * SECOND, 13 * SECOND, 11 * 10**8)
    SYNCED = replace(END, time=14 * SECOND, idle=8 * SECOND, broker_cpu=7 * SECOND, device_bytes=21 * 10**8)

    def evaluated(self, stored: int = CASE.records, retried: bool = False, **changes: Any) -> Round:
        counters = self.START, replace(self.END, **changes), replace(self.SYNCED, **changes)
        return evaluate("kafka", CASE, ToolReport(100_000, 300, retried), stored, counters, cpus=2)

    def test_costs_include_the_sync_and_exclude_the_jit(self) -> None:
        result = self.evaluated()
        names = ("records_per_s", "broker_cpu_us", "device_bytes", "jit_share", "other_share")
        self.assertEqual(([result.metrics[name] for name in names], result.caveats), ([100_000, 5, 1100, 0.05, 0.05], []))
        self.assertNotIn("device_bytes", self.evaluated(device_bytes=None).metrics)

    def test_no_rate_exceeds_what_a_limited_device_can_sustain(self) -> None:
        counters, report = (self.START, self.END, self.SYNCED), ToolReport(100_000, 300, retried=False)
        for limit, rate in ((55, 50_000), (200, 100_000)):
            result = evaluate("kafka", replace(CASE, mb_per_s=limit), report, CASE.records, counters, cpus=2)
            self.assertEqual(result.metrics["records_per_s"], rate)

    def test_missing_and_surplus_records_are_errors(self) -> None:
        for stored in (CASE.records - 1, CASE.records + 1):
            self.assertRaisesRegex(BenchmarkError, f"grew by {stored}", self.evaluated, stored)

    def test_doubtful_rounds_are_flagged(self) -> None:
        for result, flag in (
            (self.evaluated(broker_jit=4 * SECOND), "JIT"),
            (self.evaluated(tool_cpu=8 * SECOND), "other processes"),
            (self.evaluated(device_bytes=11 * 10**8), "fewer bytes"),
            (self.evaluated(retried=True), "retry"),
        ):
            self.assertEqual([flag in caveat for caveat in result.caveats], [True], flag)


class ScriptedRuns:
    """Each call gives a round with the next JIT share, which is flagged above 0.1. Its rate is the number of the call."""

    def __init__(self, shares: Iterable[float]) -> None:
        self.shares = iter(shares)
        self.order = ""

    def __call__(self, system: str, case: Workload) -> Round:
        self.order += system[0]
        share = next(self.shares, 0)
        return Round(case, system, {"jit_share": share, "records_per_s": len(self.order)}, ["busy"] * (share > 0.1))


class Schedule(unittest.TestCase):
    def test_the_warm_up_continues_until_the_jit_is_quiet_in_every_case(self) -> None:
        run = ScriptedRuns([0.3, 0.2, 0.06, 0.01, 0.04, 0.01])
        warm_up(run, [CASE, CASE], limit=60)
        self.assertEqual(run.order, "kkkkkktt")

    def test_the_systems_take_turns_to_go_first(self) -> None:
        run = ScriptedRuns([])
        alternate(run, [CASE], rounds=3, repeats=3)
        self.assertEqual(run.order, "kttkkt")

    def test_a_flagged_round_is_repeated_for_both_systems_until_the_repeats_are_used_up(self) -> None:
        kept, replaced = alternate(ScriptedRuns([0.2, 0, 0, 0, 0, 0.2]), [CASE], rounds=2, repeats=1)
        self.assertEqual([[each.metrics["records_per_s"] for each in it] for it in (kept, replaced)], [[3, 4, 5, 6], [1, 2]])
        self.assertIn("| not comparable |\n\n- kafka, 1024 B, 12 partitions: busy.", summary(kept))

    def test_the_summary_has_medians_ranges_and_their_ratio(self) -> None:
        kept, _ = alternate(ScriptedRuns([]), [CASE], rounds=3, repeats=0)
        self.assertIn("| Records/s | 3.00 (2.00 to 6.00) | 4.00 (1.00 to 5.00) | 0.75 |", summary(kept))
