#!/usr/bin/env python3
"""Splits the end-to-end latency of `versus` into steps, by the times of system calls. All arguments go to `versus`.

Only for x86-64, whose numbers of system calls it has, and for the broker and the floors.
"""

import platform
import re
import statistics
import sys
from collections import defaultdict

from turns import print_table, record

RECEIVE, PWRITE, WRITEV = {0, 45}, {18, 296}, {20}
STEPS = [
    "the producer sends; the server wakes and receives",
    "the server's code, until it writes",
    "the write",
    "the server sends; the consumer wakes and receives",
]
# A column is the mean of the batches between these quantiles.
COLUMNS = {"p50": (0.45, 0.55), "p99": (0.985, 0.995), "p99.9": (0.9985, 0.9995)}
CALL = re.compile(r"\s*(\d+)\s+([\d.]+):\s+raw_syscalls:sys_(?:enter|exit): NR (\d+) (?:= (-?\d+))?")


def calls(lines):
    """Time, process, number and result of each call. The result is `None` where it begins."""
    for found in filter(None, map(CALL.match, lines)):
        yield float(found[2]), int(found[1]), int(found[3]), found[4] and int(found[4])


def steps(turn):
    """The microseconds of each step, for each batch that was sent after the one before it had arrived."""
    batch_bytes, servers = turn["batch_bytes"], turn["pids"]
    load = statistics.mode(pid for _, pid, number, _ in turn["events"] if number in WRITEV and pid not in servers)
    times, on_the_way_bytes = [], 0
    for seconds, pid, number, result in turn["events"]:
        # Fetches and acknowledgements are much shorter.
        has_batch = number in RECEIVE and (result or 0) >= batch_bytes // 4
        if pid == load and number in WRITEV and result is None:
            times = times or ([seconds] if on_the_way_bytes <= 0 else [])
            on_the_way_bytes = max(on_the_way_bytes, 0) + batch_bytes
        elif pid in servers and times:
            ends_step = [has_batch, number in PWRITE and result is None, number in PWRITE, False]
            if ends_step[len(times) - 1]:
                times.append(seconds)
        elif pid == load and has_batch:
            on_the_way_bytes -= result
            if len(times) == len(STEPS):
                yield [(end - start) * 1e6 for start, end in zip(times, [*times[1:], seconds])]
            times = []


def main():
    if platform.machine() != "x86_64":
        sys.exit("this script knows the system calls of x86-64 only")
    events = [word for edge in ["enter", "exit"] for word in [f"--event=raw_syscalls:sys_{edge}", "--exclude-perf"]]
    loads = defaultdict(lambda: defaultdict(list))
    for turn in record([*events, "--mmap-pages=4096"], "trace:pid,time,event,trace", sys.argv[1:], calls):
        if turn["load"].startswith("end to end") and turn["side"] in ["broker", "as Kafka", "floor", "Kafka floor"]:
            loads[turn["load"]][turn["side"]].extend(steps(turn))
    for load, sides in loads.items():
        columns = {}
        for side, batches in sides.items():
            batches.sort(key=sum)
            for quantile, (low, high) in COLUMNS.items():
                around = batches[int(len(batches) * low) : int(len(batches) * high) + 1]
                means = [f"{statistics.mean(step):.0f}" for step in zip(*around)]
                columns[f"{side}: {quantile}"] = {**dict(zip(STEPS, means)), "batches": str(len(around))}
        print_table(f"{load}: µs", [*STEPS, "batches"], columns)


if __name__ == "__main__":
    main()
