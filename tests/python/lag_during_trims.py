"""Measures the lag of a group that is behind the log start while that moves: `lag_during_trims.py PROGRAMS`.

`tests/python/bucket` and `tests/python/gateway` must be in `PYTHONPATH`."""

import sys
from pathlib import Path

from nodes import Nodes, Site
from processes import HOST, scenario_directory
from tidemark_client import Client, Record, result

DELETE_RECORDS, DESCRIBE_LAG = 5, 38
PARTITIONS, RECORDS = 16, 80
TIMEOUT_MS = 30_000


def measure_during_trims(nodes: Nodes, reader: Client, trimmer: Client) -> None:
    topic = reader.create_topic("orders", PARTITIONS).id
    for partition in range(PARTITIONS):
        reader.produce(topic, partition, [Record(value=b"order")] * RECORDS)
    nodes.cli("group", "seek", "billing", "orders", "--to", "start", "--yes")
    for before in range(1, RECORDS):
        trim = trimmer.send(DELETE_RECORDS, [TIMEOUT_MS, [[[topic, it], before] for it in range(PARTITIONS)]])
        for request in [reader.send(DESCRIBE_LAG, ["billing", TIMEOUT_MS]) for _ in range(30)]:
            [partitions], _ = reader.answer(request)
            lags = [result(lag) for _, _, _, lag, *_ in partitions]
            assert [log_start + records for log_start, _, records, *_ in lags] == [RECORDS] * PARTITIONS
        assert trimmer.answer(trim)[0] == [[{"Ok": before}] * PARTITIONS]


def main() -> None:
    with scenario_directory() as directory, Site(Path(sys.argv[1]).resolve(), directory, jars="").nodes("lag") as nodes:
        with Client(HOST, nodes.ports[1]) as reader, Client(HOST, nodes.ports[1]) as trimmer:
            measure_during_trims(nodes, reader, trimmer)
    print("ok")


if __name__ == "__main__":
    main()
