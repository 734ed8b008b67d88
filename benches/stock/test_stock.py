"""Tests of the benchmark's arithmetic: `python3 -m unittest discover benches/stock`."""

import tempfile
import unittest
from dataclasses import replace
from pathlib import Path
from unittest.mock import Mock, patch

from disk import IoCgroup
from host import BenchmarkError, ProcessUsage
from measure import SECOND, Snapshot, Stalled, Trace, bottleneck, caveats, percentile, trace_metrics, usage_metrics, verify
from report import Case, Result, Results, markdown
from run import Benchmark

MS = 10**6


class Stalls(unittest.TestCase):
    def measure(self, *outcomes: object, repeats: int = 0) -> Mock:
        options = Mock(rounds=1, seconds=10, repeats=repeats)
        benchmark = Mock(options=options, results=Mock(rounds=[]), run_round=Mock(side_effect=outcomes))
        with patch("run.progress"), patch("run.caveats", return_value=[]):
            Benchmark.measure(benchmark, Mock(), "kafka", Case("java", "peak", 0, None, 12))
        return benchmark

    def test_a_flagged_round_is_repeated_until_the_repeats_are_used_up(self) -> None:
        first, second = ({"verified_records": count, "records_per_s": 1, "end_to_end_p50_ms": 1} for count in (1, 2))
        rounds = self.measure(Stalled(), first, Stalled(), second, repeats=1).results.rounds
        self.assertEqual([(each.metrics, len(each.caveats)) for each in rounds], [(second, 1)])

    def test_a_stalled_peak_round_is_replaced_by_a_longer_one_and_flagged(self) -> None:
        benchmark = self.measure(Stalled(), {"verified_records": 1, "records_per_s": 1, "end_to_end_p50_ms": 1})
        self.assertEqual([call.args[-1] for call in benchmark.run_round.call_args_list], [10, 40])
        self.assertEqual([each.caveats for each in benchmark.results.rounds], [["a stalled round was replaced by a longer one"]])

    def test_a_second_stall_is_a_failure(self) -> None:
        benchmark = self.measure(Stalled(), Stalled())
        self.assertEqual((benchmark.record_failure.call_count, benchmark.results.rounds), (1, []))


class Traces(unittest.TestCase):
    def test_percentiles_use_the_nearest_rank(self) -> None:
        self.assertEqual([percentile(range(1, 101), percent) for percent in (50, 99)], [50, 99])
        self.assertEqual([percentile([1, 2, 3], percent) for percent in (50, 99)], [2, 3])
        self.assertEqual(percentile([7], 50), 7)

    def test_rates_count_events_in_the_window_and_latencies_include_late_arrivals(self) -> None:
        sent, acknowledged, received = (
            [at * MS for at in times]
            for times in ([500, 1000, 2000, 2900, 3000], [1100, 1010, 2020, 4900, 9000], [1200, 1015, 3500, 5900, 9000])
        )
        metrics = trace_metrics(Trace(sent, acknowledged, received, 0), 1 * SECOND, 3 * SECOND)
        self.assertEqual((metrics["records_per_s"], metrics["consumed_per_s"]), (1.5, 1))
        self.assertEqual((metrics["ack_p50_ms"], metrics["ack_p99_ms"]), (20, 2000))
        self.assertEqual((metrics["end_to_end_p50_ms"], metrics["end_to_end_p99_ms"]), (1500, 3000))

    def test_records_per_batch_are_reported_only_if_the_producer_counts_batches(self) -> None:
        trace = Trace([1, 2, 3], [4, 4, 5], [6, 6, 7], 0)
        self.assertNotIn("records_per_batch", trace_metrics(trace, 0, SECOND))
        self.assertEqual(trace_metrics(replace(trace, batches=2), 0, SECOND)["records_per_batch"], 1.5)

    def test_the_percentiles_of_a_long_trace_are_sampled_evenly(self) -> None:
        sent, done = range(1, 600_001), range(2, 1_200_001, 2)
        metrics = trace_metrics(Trace(sent, done, done, 0), 0, SECOND)
        self.assertAlmostEqual(metrics["ack_p50_ms"], 0.3, places=4)
        self.assertAlmostEqual(metrics["ack_p99_ms"], 0.594, places=4)

    def test_an_empty_window_is_an_error(self) -> None:
        with self.assertRaisesRegex(BenchmarkError, "raise --seconds"):
            trace_metrics(Trace([1], [2], [3], 0), SECOND, 2 * SECOND)

    def test_a_lost_record_is_an_error(self) -> None:
        verify(Trace([1, 2], [3, 4], [5, 6], 0))
        with self.assertRaisesRegex(BenchmarkError, "1 of 2 acknowledged records were not consumed; the first is 1"):
            verify(Trace([1, 2], [3, 4], [5, 0], 0))
        with self.assertRaisesRegex(BenchmarkError, "1 of 2 records were not acknowledged"):
            verify(Trace([1, 2], [0, 4], [5, 6], 0))


class Usage(unittest.TestCase):
    def setUp(self) -> None:
        """Two seconds on four CPUs at 1,000 records/s."""
        zero = ProcessUsage(0, 0, {1: 0})
        before = Snapshot(0, 0, [zero] * 3, zero, zero, (100, 0), 50)
        broker = ProcessUsage(500 * MS, 100 * MS, {})
        producer = ProcessUsage(600 * MS, 0, {1: 200 * MS, 2: 500 * MS})
        after = Snapshot(2 * SECOND, 5500 * MS, [broker] * 3, producer, ProcessUsage(200 * MS, 0, {}), (700, 6 * 10**6), 350)
        self.metrics = usage_metrics(before, after, 1000, cpus=4)

    def test_cpu_per_record_sums_the_brokers_and_excludes_the_jit(self) -> None:
        self.assertEqual([self.metrics[f"{name}_cpu_us"] for name in ("broker", "producer", "consumer")], [600, 300, 100])
        self.assertEqual([self.metrics[f"{name}_share"] for name in ("jit", "other", "producer_thread")], [0.0375, 0.025, 0.25])

    def test_writes_are_per_broker_and_second(self) -> None:
        names = ("device_writes_per_s", "device_mb_per_s", "cgroup_writes_per_s")
        self.assertEqual([self.metrics[name] for name in names], [100, 1, 50])

    def test_the_bottleneck_is_named(self) -> None:
        self.assertEqual(bottleneck(self.metrics, 3000), "brokers")
        self.assertEqual(bottleneck(self.metrics, 52), "IOPS cap")
        producer_busy = self.metrics | {"producer_thread_share": 0.95}
        self.assertEqual(bottleneck(producer_busy, None), "client")
        self.assertEqual(bottleneck(producer_busy | {"busy_share": 1}, None), "CPU, mostly brokers")
        self.assertEqual(bottleneck(producer_busy | {"busy_share": 1, "clients_share": 0.7}, None), "CPU, mostly clients")

    def test_a_missed_rate_is_flagged(self) -> None:
        metrics = self.metrics | {"records_per_s": 1000, "consumed_per_s": 1000, "seconds": 2, "ack_p50_ms": 5, "duplicates": 0}
        self.assertEqual(caveats(metrics, 1000, 2), [])
        self.assertEqual(caveats(metrics, 2000, 2), ["the rate was not sustained"])


class Cgroups(unittest.TestCase):
    def test_both_versions_count_and_cap_the_right_device(self) -> None:
        with tempfile.TemporaryDirectory() as name:
            path = Path(name)
            (path / "blkio.throttle.io_serviced").write_text("8:16 Write 9\n8:1 Read 3\n8:1 Write 42\nTotal 54\n")
            (path / "io.stat").write_text("8:16 rbytes=1 wbytes=2 rios=3 wios=9\n8:1 rbytes=1 wbytes=2 rios=3 wios=42 dios=0\n")
            for version, file, limits in (
                (1, "blkio.throttle.write_iops_device", {3000: "8:1 3000", None: "8:1 0"}),
                (2, "io.max", {3000: "8:1 wiops=3000", None: "8:1 wiops=max"}),
            ):
                cgroup = IoCgroup(path, version, "8:1")
                self.assertEqual((cgroup.writes(), replace(cgroup, device="8:2").writes()), (42, 0))
                for iops, written in limits.items():
                    cgroup.cap(iops)
                    self.assertEqual((path / file).read_text(), written)


class Reports(unittest.TestCase):
    def setUp(self) -> None:
        case = Case("java", "fixed", 2000, None, 100)

        def result(case: Case, system: str, latency: float) -> Result:
            return Result(case, system, {"end_to_end_p50_ms": latency, "ack_p50_ms": 0, "verified_records": 1}, [])

        rounds = [result(case, "kafka", latency) for latency in (8, 900, 7)] + [result(case, "tidemark", 4)]
        self.results = Results([{"Host": "a"}], [*rounds, result(replace(case, cap=3000), "tidemark", 50)])

    def test_ratios_divide_medians_of_the_same_case(self) -> None:
        ratios = [line for line in markdown(self.results).splitlines() if "÷" in line]
        self.assertEqual(ratios, ["| 100 | **tidemark ÷ kafka** |  | 0.50" + " | n/a" * 11 + " |"])

    def test_saved_results_load_unchanged(self) -> None:
        with tempfile.TemporaryDirectory() as name:
            self.results.save(Path(name))
            self.assertEqual(Results.load(Path(name)), self.results)
