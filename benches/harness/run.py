#!/usr/bin/env python3
"""Runs benchmarks, and prints their results as Markdown tables. benches/README.md describes the methods."""

import argparse
import os
import sys
from collections.abc import Callable
from pathlib import Path

try:
    from confluent_kafka import KafkaException
except ImportError:
    sys.exit("error: the benchmarks need librdkafka; run `pip install confluent-kafka`")

import cut_pause
import features
import growth
import jetstream
import leader_faults
import mirror
import one_broker
import recovery
import timed_loads
from cluster import REPOSITORY, Tidemark
from host import BenchmarkError, describe_host, exit_on_signals, run_tool
from rounds import Options

SCENARIOS: dict[str, Callable[[Options], None]] = {
    "one-broker": one_broker.compare,
    "limited-volume": one_broker.limited_volume,
    "nats": jetstream.compare,
    "three-nodes": timed_loads.three_nodes,
    "latency": timed_loads.latency,
    "quiet-topic": timed_loads.quiet_topic,
    "failover": leader_faults.failover,
    "half-alive": leader_faults.half_alive,
    "recovery": recovery.restart,
    "mirror": mirror.lag,
    "cut-pause": cut_pause.measure,
    "growth": growth.check,
    "features": features.table,
}


def programs(text: str) -> Path:
    if not all(os.access(Path(text, name), os.X_OK) for name in ("tidemarkd", "tidemark")):
        raise argparse.ArgumentTypeError(f"{text} lacks tidemarkd or tidemark; `cargo build --release` builds them")
    return Path(text).resolve()


def parse_arguments() -> argparse.Namespace:
    scenarios = "".join(f"\n  {name:16}{scenario.__doc__}" for name, scenario in SCENARIOS.items())
    parser = argparse.ArgumentParser(
        description=__doc__, epilog=f"scenarios:{scenarios}", formatter_class=argparse.RawDescriptionHelpFormatter
    )
    option = parser.add_argument
    option("scenario", choices=SCENARIOS, metavar="SCENARIO")
    option("--programs", type=programs, default=str(REPOSITORY / "target/release"), metavar="DIR", help="[target/release]")
    option("--baseline", type=programs, metavar="DIR", help="also measure the programs of another build")
    option("--without-kafka", action="store_true", help="do not measure Kafka's brokers")
    option("--only", default="", metavar="TEXT", help="measure only the cases whose title contains this")
    option("--rounds", type=int, help="rounds of each case [3, or 1 with --quick]")
    option("--quick", action="store_true", help="only check that the scenario runs: tiny loads, and no warm-up")
    option("--dir", type=Path, default=REPOSITORY / "target", help="where the brokers store their data [target]")
    option("--port", type=int, default=19092, help="first of 19 ports on 127.0.0.1 [%(default)s]")
    arguments = parser.parse_args()
    if arguments.rounds is not None and arguments.rounds < 1:
        parser.error("--rounds must be at least 1")
    if not 0 < arguments.port <= 65536 - 19:
        parser.error("--port must be between 1 and 65517")
    return arguments


def main() -> None:
    arguments = parse_arguments()
    directories = {"Tidemark": arguments.programs, "Baseline": arguments.baseline}
    options = Options(
        builds=[Tidemark(name, directory) for name, directory in directories.items() if directory],
        with_kafka=not arguments.without_kafka,
        is_quick=arguments.quick,
        rounds=arguments.rounds or (1 if arguments.quick else 3),
        only=arguments.only,
        directory=arguments.dir.resolve(),
        port=arguments.port,
    )
    exit_on_signals()
    # gRPC's fork handlers crash the child that is about to become a broker.
    os.environ["GRPC_ENABLE_FORK_SUPPORT"] = "0"
    try:
        options.directory.mkdir(parents=True, exist_ok=True)
        print(f"Host: {describe_host()}")
        for build in options.builds:
            print(f"{build.name}: {run_tool([build.programs / 'tidemarkd', '--version'])}", flush=True)
        SCENARIOS[arguments.scenario](options)
    except (BenchmarkError, KafkaException, OSError) as error:
        sys.exit(f"error: {error}")


if __name__ == "__main__":
    main()
