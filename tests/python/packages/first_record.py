"""Measures the time from `tidemark.start()` to the first consumed record, with confluent-kafka on default settings."""

import argparse
import itertools
import json
import statistics
import time

import tidemark
from confluent_kafka import Consumer, Producer

TARGETS_S = {1: 0.5, 3: 1.5}


def measure(nodes: int) -> dict[str, float]:
    """The seconds of each step. `produce` includes creating the topic, and `join` creating the group's coordinator."""
    times = [time.monotonic()]
    with tidemark.start(nodes) as cluster:
        times.append(time.monotonic())
        producer = Producer({"bootstrap.servers": cluster.bootstrap_servers})
        producer.produce("orders", b"first")
        assert producer.flush(30) == 0
        times.append(time.monotonic())
        consumer = Consumer({"bootstrap.servers": cluster.bootstrap_servers, "group.id": "shop", "auto.offset.reset": "earliest"})
        consumer.subscribe(["orders"], on_assign=lambda *_: times.append(time.monotonic()))
        record = consumer.poll(30)
        times.append(time.monotonic())
        assert record is not None and record.value() == b"first"
        consumer.close()
        del producer
    steps = zip(("start", "produce", "join", "fetch"), itertools.pairwise(times), strict=True)
    return {"total": times[-1] - times[0]} | {name: end - begin for name, (begin, end) in steps}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=11)
    parser.add_argument("--json", action="store_true", help="print the seconds of every round, by number of nodes")
    arguments = parser.parse_args()
    results = {nodes: [measure(nodes) for _ in range(arguments.rounds)] for nodes in TARGETS_S}
    if arguments.json:
        print(json.dumps(results))
        return
    for nodes, rounds in results.items():
        seconds = {step: [each[step] for each in rounds] for step in rounds[0]}
        verdict = "met" if statistics.median(seconds["total"]) < TARGETS_S[nodes] else "MISSED"
        print(f"nodes={nodes}: the target of {TARGETS_S[nodes]} s is {verdict}. Median and range of {len(rounds)} rounds:")
        for step, values in seconds.items():
            print(f"  {step:8} {statistics.median(values):.3f} s ({min(values):.3f} to {max(values):.3f})")


if __name__ == "__main__":
    main()
