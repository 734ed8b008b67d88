"""Tests of the harness's checks and arithmetic: `python3 -m unittest discover benches/harness`."""

import contextlib
import io
import math
import re
import unittest
from functools import partial

from cluster import POM, REPOSITORY
from host import BenchmarkError
from kafka_tools import producer_rate
from leader_faults import longest_pause
from one_broker import RATIOS, sustainable
from rounds import SECOND, Counters, Options, Variant, alternate, costs, warm_up
from tables import Figure, Results, Round, number, print_ratios, spread
from timed_loads import Trace

PROGRESS = "400 records sent, 80.0 records/sec (0.08 MB/sec), 9.0 ms avg latency, 30.0 ms max latency.\n"
SUMMARY = (
    "1000 records sent, 123.456789 records/sec (0.12 MB/sec), 8.00 ms avg latency, 30.00 ms max latency, 7 ms 50th, "
    "20 ms 95th, 25 ms 99th, 30 ms 99.9th.\n"
)


class ProducerTest(unittest.TestCase):
    def test_the_rate_is_that_of_the_summary(self) -> None:
        self.assertEqual(producer_rate(PROGRESS + SUMMARY, 1000), 123.456789)

    def test_a_failed_run_gives_no_rate(self) -> None:
        for output, records, reason in (
            (f"org.apache.kafka.common.errors.TimeoutException: Expiring 9 record(s)\n{SUMMARY}", 1000, "Expiring"),
            (f"{PROGRESS}[network] ERROR Sender - Uncaught error\n{SUMMARY}", 1000, "Uncaught"),
            (PROGRESS, 400, "no summary"),
            (SUMMARY, 1001, "sent 1000 of 1001"),
        ):
            with self.subTest(reason):
                self.assertRaisesRegex(BenchmarkError, reason, producer_rate, output, records)

    def test_kafka_is_the_release_of_the_conformance_tests(self) -> None:
        poms = POM, REPOSITORY / "tests/java/kafka/pom.xml"
        ours, theirs = (set(re.findall(r"kafka[-_].*</artifactId>\s*<version>(.*)<", pom.read_text())) for pom in poms)
        self.assertEqual((ours, len(ours)), (theirs, 1))


class Rounds(unittest.TestCase):
    def test_the_brokers_cpu_excludes_the_jit(self) -> None:
        before = Counters(time=0, idle=0, brokers=0, brokers_jit=0, clients=0, clients_jit=0, device_bytes=500)
        after = Counters(10 * SECOND, 2 * SECOND, 6 * SECOND, SECOND, 11 * SECOND, 2 * SECOND, device_bytes=1100 * 10**6 + 500)
        expected = {Figure.CPU: 5, Figure.JIT: 15, Figure.OTHERS: 5, Figure.DEVICE_BYTES: 1100}
        self.assertEqual(costs(before, after, records=10**6, cpus=2), expected)

    def test_a_rate_counts_only_as_far_as_the_volume_sustains_it(self) -> None:
        for rate, counted in ((90_000, 20_000), (10_000, 10_000)):
            self.assertEqual(sustainable({Figure.RATE: rate, Figure.DEVICE_BYTES: 2000}, 40)[Figure.RATE], counted)

    def test_systems_take_turns_to_go_first(self) -> None:
        order: list[str] = []

        def measure(system: str) -> Round:
            order.append(system)
            return {}

        with contextlib.redirect_stderr(io.StringIO()):
            alternate(3, [Variant("case", system, partial(measure, system)) for system in "ab"])
        self.assertEqual("".join(order), "abbaab")

    def test_the_warm_up_ends_when_the_jit_is_quiet(self) -> None:
        options = Options([], with_kafka=True, is_quick=False, rounds=1, only="", directory=REPOSITORY, port=0)
        shares = iter([30, 6, 4, 1])
        with contextlib.redirect_stderr(io.StringIO()):
            warm_up(options, [Variant("case", "Kafka", lambda: {Figure.JIT: next(shares)})])
        self.assertEqual(list(shares), [1])

    def test_a_record_that_is_not_consumed_fails_the_round(self) -> None:
        self.assertRaisesRegex(BenchmarkError, "1 of 2 records were not consumed", Trace([1, 2], [3, 4], [5, 0]).verify)

    def test_latencies_leave_out_the_ramp(self) -> None:
        sent = [second * SECOND for second in range(1, 12)]
        done = [sent[0] + SECOND // 2, *(at + 2_000_000 for at in sent[1:])]
        self.assertEqual(Trace(sent, done, done).figures()[Figure.ACK_P99], 2)

    def test_a_pause_that_outlasts_the_fault_is_infinite(self) -> None:
        fault = range(10 * SECOND, 20 * SECOND)
        self.assertEqual(longest_pause([at * SECOND for at in (9, 11, 17, 19)], fault), 6)
        self.assertEqual(longest_pause([at * SECOND for at in (9, 11, 25)], fault), math.inf)


class Tables(unittest.TestCase):
    def test_numbers_have_three_significant_digits(self) -> None:
        self.assertEqual([number(each) for each in (123_456, 9.996, 0.5, 0)], ["123,000", "10.0", "0.500", "0"])
        self.assertEqual(spread([300, 100, 150]), "150 (100 to 300)")

    def test_each_ratio_divides_the_medians_of_its_two_systems(self) -> None:
        rates = {"Tidemark, fsync": (1, 60, 70), "Tidemark, no fsync": (99,), "Kafka, fsync": (20,), "Kafka, no fsync": (100,)}
        results: Results = {"case": {system: [{Figure.RATE: it} for it in rounds] for system, rounds in rates.items()}}
        with contextlib.redirect_stdout(io.StringIO()) as output:
            print_ratios(results, RATIOS, [Figure.RATE])
        self.assertEqual(
            output.getvalue().splitlines()[3:],
            ["| case | Both fsync | 3.00 |", "| case | Neither does | 0.99 |", "| case | Defaults: only Tidemark does | 0.60 |"],
        )
