"""Kafka's own performance tests."""

import re

from cluster import KAFKA_SCRIPT_JVM, Cluster, Topic, java
from host import BenchmarkError, run_tool

# The heap is that of kafka-producer-perf-test.sh. The locale fixes the format of the numbers that the tools print.
TOOL_JVM = ("-Xmx512M", *KAFKA_SCRIPT_JVM, "-Duser.language=en", "-Duser.country=US")
TOOL_TIMEOUT = 600
# Only the producer's last line has percentiles. Its progress lines start in the same way.
PRODUCER_SUMMARY = re.compile(r"^(\d+) records sent, (\d+(?:\.\d+)?) records/sec .* ms 50th,", re.MULTILINE)
# A tool exits with 0 after a failed send, for which it prints the exception.
TOOL_ERROR = re.compile(r"^(?:\S*(?:Exception|Error)\b|\[[^]]*\] ERROR ).*", re.MULTILINE)


def run_test(tool: str, cluster: Cluster, topic: Topic, records: int, *flags: object) -> str:
    command = ["timeout", "--foreground", str(TOOL_TIMEOUT), *java(*TOOL_JVM), f"org.apache.kafka.tools.{tool}"]
    command += ["--bootstrap-server", cluster.bootstrap, "--topic", topic.name, "--num-records", str(records)]
    return run_tool([*command, *map(str, flags)])


def producer_rate(output: str, records: int) -> float:
    """Refuses a run that did not send every record without an error."""
    if error := TOOL_ERROR.search(output):
        raise BenchmarkError(f"the producer test reported an error: {error[0]}")
    summary = PRODUCER_SUMMARY.search(output)
    if not summary:
        raise BenchmarkError(f"the producer test printed no summary:\n{output[-2000:]}")
    if int(summary[1]) != records:
        raise BenchmarkError(f"the producer test sent {summary[1]} of {records} records")
    return float(summary[2])


def produce(cluster: Cluster, topic: Topic, records: int, *flags: object) -> float:
    """Sends as fast as possible, and returns the records per second."""
    return producer_rate(run_test("ProducerPerformance", cluster, topic, records, "--throughput", -1, *flags), records)


def consume(tool: str, cluster: Cluster, topic: Topic, records: int, *flags: object) -> None:
    output = run_test(tool, cluster, topic, records, "--timeout", TOOL_TIMEOUT * 1000, *flags)
    rows = [line.split(", ") for line in output.splitlines() if re.match(r"start\.time|\d{4}-", line)]
    if len(rows) < 2 or int(dict(zip(rows[0], rows[-1], strict=False))["data.consumed.in.nMsg"]) < records:
        raise BenchmarkError(f"{tool} did not consume all records:\n{output[-2000:]}")
