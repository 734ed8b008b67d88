#!/usr/bin/env python3
"""Starts three Kafka brokers on loopback, and runs a command with `--kafka ADDRESS` appended.

It is meant for `pauses`, which kills the brokers and starts new ones. Those are stopped at the end, too.
"""

import argparse
import subprocess
import sys
import tempfile
from pathlib import Path

from cluster import NODES, REPOSITORY, Kafka, address, kafka_classpath, running_cluster
from host import BenchmarkError, exit_on_signals, kill_session


def run_beside_kafka(options: argparse.Namespace) -> int:
    with tempfile.TemporaryDirectory(dir=options.dir) as directory:
        with running_cluster(Kafka(kafka_classpath()), Path(directory) / "kafka", options.port, []):
            command = [*options.command, "--kafka", address(options.port, NODES[0])]
            with subprocess.Popen(command, start_new_session=True) as process:
                try:
                    return process.wait()
                finally:
                    kill_session(process.pid)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter)
    parser.add_argument("--dir", type=Path, default=REPOSITORY / "target", help="where the brokers store their data")
    parser.add_argument("--port", type=int, default=19092, help="first of six ports on 127.0.0.1")
    parser.add_argument("command", nargs=argparse.PARSER, help="the program and its arguments")
    options = parser.parse_args()
    exit_on_signals()
    try:
        return run_beside_kafka(options)
    except (BenchmarkError, OSError) as error:
        sys.exit(f"error: {error}")


if __name__ == "__main__":
    sys.exit(main())
