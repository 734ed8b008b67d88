"""How long a consistent cut pauses the writes of three nodes with many partitions."""

import json
import urllib.request
from dataclasses import replace
from functools import partial

from cluster import NODES_MAX, Cluster, Tidemark
from confluent_kafka import Producer
from host import run_tool
from rounds import Options, Variant, alternate, running_clusters, scratch_directory
from tables import Figure, Round, percentiles, print_results

PARTITIONS = 3000
CUTS = 100
GAUGE = "tidemark_bucket_consistent_cut_pause_seconds"


def last_pause_ms(cluster: Cluster) -> float:
    controller = json.loads(run_tool(cluster.cli("cluster", "quorum", "-o", "json")))["leader"]
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with opener.open(f"http://{cluster.layout.address(controller, second=True)}/metrics") as response:
        (line,) = (line for line in response.read().decode().splitlines() if line.startswith(GAUGE))
    return float(line.split()[-1]) * 1000


def take_cuts(options: Options, build: Tidemark) -> Round:
    with (
        scratch_directory(options.directory) as bucket,
        running_clusters(options, [replace(build, settings={"bucket-url": bucket.resolve().as_uri()})], NODES_MAX) as (cluster,),
    ):
        topic = cluster.create_topic(options.scaled(PARTITIONS))
        producer = Producer({"bootstrap.servers": cluster.bootstrap, "log_level": 0})
        pauses = []
        for _ in range(options.scaled(CUTS)):
            # An idle cluster repeats its last cut without a pause.
            producer.produce(topic.name, b"record")
            producer.flush()
            run_tool(cluster.cli("bucket", "status", "--sync", "--timeout", "5m"))
            pauses.append(last_pause_ms(cluster))
        return percentiles(pauses, Figure.PAUSE_P50, Figure.PAUSE_P99)


def measure(options: Options) -> None:
    """the pause of writes for a consistent cut of the backup"""
    case = f"{options.scaled(PARTITIONS):,} partitions"
    variants = [Variant(case, build.name, partial(take_cuts, options, build)) for build in options.builds]
    print_results(alternate(options.rounds, variants), [Figure.PAUSE_P50, Figure.PAUSE_P99])
