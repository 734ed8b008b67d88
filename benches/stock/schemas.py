"""Measures the cost of schema validation, and gRPC streams beside the native client, on one broker.

    PYTHONPATH=tests/python/bucket:tests/python/gateway python3 benches/stock/schemas.py target/release

It needs the packages of `tests/python/gateway/requirements.txt`. Each figure is the median of the rounds.
"""

import argparse
import itertools
import statistics
import subprocess
import tempfile
import time
from collections import defaultdict
from collections.abc import Callable
from functools import partial
from pathlib import Path

import grpc
import stubs
from nodes import Nodes, Site
from processes import environment

# An Avro string of 1,017 bytes, after the prefix for schema 1.
VALUE = b"\0\0\0\0\1\xf2\x0f" + b"x" * 1017
REQUEST_RECORDS = 256


def cpu_seconds(nodes: Nodes) -> float:
    threads = Path(f"/proc/{nodes.processes[1].pid}/task").glob("*/schedstat")
    return sum(int(it.read_text().split()[0]) for it in threads) / 1e9


def natively(nodes: Nodes, *arguments: str) -> None:
    command = [str(nodes.site.programs / "tidemark"), *arguments]
    subprocess.run(command, env=environment(nodes.variables), stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL, check=True)


def produce(api: stubs.Stubs, channel: grpc.Channel, records: int) -> None:
    """The messages stay encoded, so that Python's speed does not count."""
    request = api.write("grpc", *[VALUE] * REQUEST_RECORDS).SerializeToString()
    responses = channel.stream_stream("/tidemark.v1.Records/ProduceStream")(itertools.repeat(request, records // REQUEST_RECORDS))
    assert sum(1 for _ in responses) == records // REQUEST_RECORDS


def subscribe(api: stubs.Stubs, records: int) -> None:
    for event in api.records.Subscribe(api.pb.SubscribeRequest(topics=["off"])):
        records -= len(event.records.records)
        if records <= 0:
            return


def measure(nodes: Nodes, mib: int, rounds: int) -> None:
    records, file = mib * 1024, nodes.site.directory / "records"
    file.write_bytes((VALUE + b"\n") * records)
    results: dict[str, list[tuple[float, float]]] = defaultdict(list)
    with stubs.connect(nodes) as api, grpc.insecure_channel(nodes.address(), [("grpc.enable_http_proxy", 0)]) as channel:
        cases: dict[str, Callable[[], None]] = {}
        for mode in ("off", "id", "full"):
            cases[f"native produce, {mode}"] = partial(natively, nodes, "produce", mode, str(file), "--compression", "none")
            nodes.http("POST", f"/subjects/{mode}-value/versions", {"schema": '"string"'}).json()
        cases["gRPC produce"] = partial(produce, api, channel, records)
        cases["native consume"] = partial(natively, nodes, "consume", "off", "-e")
        cases["gRPC consume"] = partial(subscribe, api, records)
        writes, reads = list(cases)[:-2], list(cases)[-2:]
        for _ in range(rounds):
            # The first one pays for the deletion of the last round's topics.
            writes.append(writes.pop(0))
            for topic, mode in {"off": "off", "id": "id", "full": "full", "grpc": "off"}.items():
                nodes.create_topic(topic, f"value_schema={mode}", partitions=4)
            for name in writes + reads:
                began, used = time.monotonic(), cpu_seconds(nodes)
                cases[name]()
                results[name].append((mib / (time.monotonic() - began), (cpu_seconds(nodes) - used) / records * 1e6))
            nodes.cli("topic", "delete", "off", "id", "full", "grpc", "--yes")
    for name, figures in results.items():
        speed, cpu = (statistics.median(it) for it in zip(*figures, strict=True))
        print(f"{name:22} {speed:6.0f} MiB/s {cpu:6.2f} µs of broker CPU per record")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("programs", type=Path, help="the directory with tidemark and tidemarkd")
    parser.add_argument("--mib", type=int, default=128)
    parser.add_argument("--rounds", type=int, default=8)
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory() as directory:
        site = Site(arguments.programs.resolve(), Path(directory), "")
        with site.nodes("without", api="false") as without, site.nodes("with") as nodes:
            print(f"idle: {nodes.memory_mib('RssAnon'):.1f} MiB, and {without.memory_mib('RssAnon'):.1f} MiB with api=false")
            measure(nodes, arguments.mib, arguments.rounds)


if __name__ == "__main__":
    main()
