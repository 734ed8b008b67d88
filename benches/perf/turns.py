"""Runs `versus` under `perf record`, and sorts the events by the turn in which they happened."""

import bisect
import json
import subprocess
import sys
import tempfile
from pathlib import Path

VERSUS = Path(__file__).resolve().parents[2] / "target/release/versus"


def record(events, fields, versus_arguments, parse):
    """Returns the turns as `versus --turns` writes them, each with its `events` in the order of time.

    `parse` makes events of the lines of `perf script --fields`. The first item of an event is its time in seconds.
    """
    if not VERSUS.exists():
        sys.exit(f"{VERSUS} is missing; build it with `cargo build --release --workspace`")
    with tempfile.TemporaryDirectory() as folder:
        data, noted = f"{folder}/perf.data", Path(folder, "turns.json")
        perf = ["perf", "record", "--quiet", "--all-cpus", "--clockid=monotonic", "--output", data, *events]
        # The table of `versus` has the cost of `perf` in it, so it does not go with the results.
        subprocess.run([*perf, VERSUS, "--turns", noted, *versus_arguments], check=True, stdout=sys.stderr)
        turns = [{**turn, "events": []} for turn in json.loads(noted.read_text())]
        starts = [turn["seconds"]["start"] for turn in turns]
        script = ["perf", "script", "--ns", "--input", data, "--fields", fields]
        with subprocess.Popen(script, stdout=subprocess.PIPE, text=True, errors="replace") as lines:
            for event in parse(lines.stdout):
                place = bisect.bisect(starts, event[0]) - 1
                if place >= 0 and event[0] < turns[place]["seconds"]["end"]:
                    turns[place]["events"].append(event)
        if lines.returncode:
            sys.exit("`perf script` failed")
    return turns


def print_table(title, rows, columns):
    """Prints Markdown. `columns` has for each name a cell for each row."""
    print(f"\n| {title} | {' | '.join(columns)} |\n|---|{'--:|' * len(columns)}")
    for row in rows:
        print(f"| {row} | {' | '.join(column[row] for column in columns.values())} |")
