"""Kafka Streams and a queue on three secured nodes are destroyed and restored, and neither skips any work.

Before the loss the store refuses their results, so the backup has offsets, trims and acknowledgements that are ahead of those.
"""

import contextlib
import itertools
import json
import re
import secrets
import shutil
import subprocess
import time
from collections import Counter
from collections.abc import Iterator
from typing import Any

from confluent_kafka import OFFSET_BEGINNING, Producer, TopicPartition
from disaster import log_in
from doubles import Response, error
from ledger import Record, consuming, read_to_end
from processes import PATIENCE_S, running, wait_until
from site_rig import Cluster, Site

LAG_S = 2
PARTITIONS = 3
REPARTITIONED = "pipeline-counted-repartition"
# The offsets of the jobs. Those in `LATE` are rejected after the last dead letter has reached the bucket.
DELAYED, DONE, DEAD, LATE, PENDING = range(20), range(20, 80), range(80, 90), range(90, 95), range(95, 135)
# Outlasts the loss and the restore.
DELAY_MS = 90_000


def records(cluster: Cluster, topic: str, partitions: int) -> list[Record]:
    with consuming(cluster) as consumer:
        consumer.assign([TopicPartition(topic, partition, OFFSET_BEGINNING) for partition in range(partitions)])
        return list(itertools.chain(*read_to_end(consumer, partitions)))


def results(cluster: Cluster) -> set[int]:
    return {int(record.key or b"") for record in records(cluster, "output", PARTITIONS)}


def trimmed(cluster: Cluster) -> int:
    with consuming(cluster) as consumer:
        places = [TopicPartition(REPARTITIONED, partition) for partition in range(PARTITIONS)]
        return sum(int(consumer.get_watermark_offsets(place, PATIENCE_S)[0]) for place in places)


@contextlib.contextmanager
def java(site: Site, log: str, scenario: str, *words: str) -> Iterator[subprocess.Popen[bytes]]:
    """It logs in with what was saved before the loss."""
    login = site.directory / "shop-shop/java.properties"
    with running([*site.java, scenario, login, *words], site.directory / f"{log}.out", {}) as process:
        yield process


def describe(cluster: Cluster, kind: str, name: str) -> Any:
    return json.loads(cluster.cli(kind, "describe", name, "-o", "json"))


def unfinished(cluster: Cluster) -> dict[str, int]:
    """The number of jobs in each state."""
    return dict(describe(cluster, "group", "mailer")["queue"]["records"])


def work(cluster: Cluster, jobs: range, exit_code: int) -> None:
    cluster.cli("consume", "jobs", "--queue", "mailer", "-n", str(len(jobs)), "--exec", f"exit {exit_code}")


def fill_queue(cluster: Cluster) -> int:
    """Returns when the delayed jobs are due."""
    cluster.create_topic("jobs")
    cluster.cli("group", "alter", "mailer", "--dead-letters", "jobs.dead", "--delay-header")
    producer, due_ms = Producer({**cluster.client, "enable.idempotence": True}), int(time.time() * 1000) + DELAY_MS
    for jobs, exit_code in [(DELAYED, None), (DONE, 0), (DEAD, 65), (LATE, None), (PENDING, None)]:
        for job in jobs:
            producer.produce("jobs", str(job), headers={"tidemark-deliver-at": str(due_ms)} if job in DELAYED else {})
        assert producer.flush(PATIENCE_S) == 0
        if exit_code is not None:
            work(cluster, jobs, exit_code)
    producer.close()
    wait_until("the dead letters", lambda: len(records(cluster, "jobs.dead", 1)) == len(DEAD))
    return due_ms


def run_until_disaster(site: Site, cluster: Cluster) -> tuple[int, set[int]]:
    """Returns how many inputs were acknowledged before a complete backup, and those that had results at the loss."""
    producer, numbers = Producer({**cluster.client, "enable.idempotence": True}), itertools.count()

    def feed() -> int:
        assert pipeline.poll() is None, "the application has failed"
        for number in itertools.islice(numbers, 30):
            producer.produce("input", str(number), partition=number % PARTITIONS)
        assert producer.flush(PATIENCE_S) == 0
        return number + 1

    # The new cluster has the same addresses. A surviving producer could create its topic there before the restore.
    with contextlib.closing(producer), java(site, "pipeline-before", "pipeline", "input", "output", "state-before") as pipeline:
        wait_until("results, and a trim", lambda: feed() and results(cluster) and trimmed(cluster))
        protected = feed()
        cluster.sync()
        held = [describe(cluster, "topic", topic)["topics"][0]["id"] for topic in ("output", "jobs.dead")]

        def refuse_results(path: str, _: bytes) -> Response | None:
            return error(503, "SlowDown") if any(topic_id in path for topic_id in held) else None

        site.proxy.on_upload = refuse_results
        work(cluster, LATE, 65)
        first_held, start = feed(), trimmed(cluster)
        wait_until("more results, and a trim", lambda: feed() and first_held in results(cluster) and trimmed(cluster) > start)
        wait_until("the rest to be copied", lambda: feed() and cluster.status().get("lag_ms", 0) > 4_000 * LAG_S)
        processed = results(cluster)
        assert unfinished(cluster)["delayed"] == len(DELAYED), "the delay has ended before the loss"
        cluster.kill(*cluster.ports)
    site.proxy.on_upload = None
    return protected, processed


def check_pipeline(site: Site, cluster: Cluster, protected: int, processed: set[int]) -> None:
    inputs, restored = {int(it.value or b"") for it in records(cluster, "input", PARTITIONS)}, results(cluster)
    assert inputs >= set(range(protected)), "the backup lacks inputs from before it was complete"
    redone = (processed & inputs) - restored
    assert redone, "the backup has all results, so nothing could be skipped"
    with java(site, "pipeline-after", "pipeline", "input", "output", "state-after") as pipeline:

        def has_all() -> bool:
            assert pipeline.poll() is None, "the application has failed"
            return results(cluster) >= inputs

        wait_until("a result for every input", has_all)
    repeated = sum(count > 1 for count in Counter(it.key for it in records(cluster, "output", PARTITIONS)).values())
    print(f"Streams: none of {len(inputs)} inputs skipped; {len(redone)} lost results made again, {repeated} inputs have several")


def check_queue(site: Site, cluster: Cluster, due_ms: int) -> None:
    def delivered() -> dict[int, float]:
        """When each job was first delivered."""
        lines = re.findall(r"^got (\d+) 0 (.*)\n", (site.directory / "worker.out").read_text(), re.MULTILINE)
        return {int(offset): int(at_us) / 1000 for at_us, offsets in reversed(lines) for offset in offsets.split()}

    def await_delivery(*jobs: range) -> None:
        wait_until(f"the jobs {jobs}", lambda: delivered().keys() >= set(itertools.chain(*jobs)))

    assert [int(letter.value or b"") for letter in records(cluster, "jobs.dead", 1)] == list(DEAD)
    # Java's share consumer would start at the end if the group were new.
    with java(site, "worker", "worker", "jobs", "mailer"):
        await_delivery(LATE, PENDING)
        assert delivered().keys().isdisjoint(DEAD), "dead jobs were delivered without a redrive"
        cluster.cli("group", "redrive", "mailer", "--yes")
        await_delivery(DEAD, DELAYED)
        wait_until("all jobs to be finished", lambda: not any(unfinished(cluster).values()))
    assert delivered().keys().isdisjoint(DONE), "jobs were repeated that had been finished before the cut"
    assert min(delivered()[job] for job in DELAYED) >= due_ms, "delayed jobs were delivered early"
    print(f"queue: all {len(delivered())} pending, delayed and dead jobs delivered, and none of the {len(DONE)} finished ones")


def applications(site: Site) -> None:
    key, key_file = secrets.token_hex(32), site.directory / "bucket.key"
    key_file.write_text(key)
    site.secrets.append(key.encode())
    with site.cluster("shop", nodes=3, lag=f"{LAG_S}s", is_secured=True, bucket_key_file=str(key_file)) as cluster:
        log_in(site, cluster, "--admin")
        for topic in ("input", "output"):
            cluster.create_topic(topic, partitions=PARTITIONS)
        due_ms = fill_queue(cluster)
        protected, processed = run_until_disaster(site, cluster)
        for node in cluster.ports:
            shutil.rmtree(cluster.data_dir(node))
        cluster.start(*cluster.ports)
        print(cluster.restore())
        check_pipeline(site, cluster, protected, processed)
        check_queue(site, cluster, due_ms)
        cluster.sync()
