#!/usr/bin/env python3
"""Shows what the servers of `versus` spend their processor time on. All arguments go to `versus`.

A sample in the kernel counts for its system call, one in the program for the function that it is in.
"""

import itertools
import re
import sys
from collections import Counter, defaultdict

from turns import print_table, record

SAMPLE_MICROSECONDS = 250
KERNEL = {
    "writing to the page cache, and getting its pages": "pwrite|fallocate",
    "receiving": "recv|read",
    "`sendfile`": "sendfile",
    "sending answers": "send|write",
    "the rest of the kernel: interrupts, waking threads, page faults": "",
}
PROGRAM = {
    "CRC-32C": "crc_fast",
    "checking each record": "for_append",
    "the allocator": r"malloc|_int_free|cfree|realloc|unlink_chunk|__rust_(de)?alloc|__rdl_",
    "metrics and the clock": "metrics|clock_gettime|::time::",
    "all other code: requests, rights, replica, log": "",
}


def samples(lines):
    """Time, process and kind of work of each sample. An empty line ends its stack, which begins at the innermost frame."""
    for is_sample, sample in itertools.groupby(lines, key=lambda line: bool(line.strip())):
        head, *stack = sample
        if not is_sample or not stack:
            continue
        pid, seconds = head.split()
        address, function = stack[0].split(maxsplit=1)
        if address.startswith("ffff"):
            call = re.search(r"__(?:x64|arm64)_sys_(\w+)", "".join(stack))
            name, kinds = call[1] if call else "", KERNEL
        else:
            name, kinds = function, PROGRAM
        yield float(seconds.rstrip(":")), int(pid), next(kind for kind, names in kinds.items() if re.search(names, name))


def main():
    events = ["--event=cpu-clock", f"--count={SAMPLE_MICROSECONDS * 1000}", "-g"]
    loads = defaultdict(lambda: defaultdict(Counter))
    for turn in record(events, "pid,time,ip,sym", sys.argv[1:], samples):
        counts = loads[turn["load"]][turn["side"]]
        counts["batches"] += turn["batches"]
        for _, pid, kind in turn["events"]:
            if pid in turn["pids"]:
                counts.update([kind, "all"])
    rows = [*KERNEL, *PROGRAM, "all"]
    for load, sides in loads.items():
        columns = {
            side: {row: f"{counts[row] * SAMPLE_MICROSECONDS / counts['batches']:.1f}" for row in rows}
            for side, counts in sides.items()
        }
        print_table(f"{load}: µs a batch", rows, columns)


if __name__ == "__main__":
    main()
