"""Scenarios in which clients read records that are only in the bucket."""

import json

from confluent_kafka import TopicPartition
from ledger import Ledger, await_offloaded, consuming, read_to_end
from processes import PATIENCE_S, await_output, running, wait_until
from site_rig import TIERED, Cluster, Site

FROM_BUCKET = 'tidemark_read_bytes_total{tier="bucket"'


def round_trip(site: Site) -> None:
    """One broker backs up, offloads and reads from the bucket. Another one restores from it, and goes on."""
    ledger = Ledger("orders")
    site.run("tidemark", "bucket", "check", site.url)
    with site.cluster("old") as old:
        old.create_topic("orders", *TIERED)
        ledger.transact(old, 8)
        await_offloaded(old, "orders", 0)
        ledger.write(old, 200)
        ledger.check(old)
        assert old.metric(FROM_BUCKET) > 0
        # With a slow store or a nearly full disk, the first offload can end inside a segment, and so free nothing.
        wait_until("a segment to be freed", lambda: old.metric("tidemark_bucket_offloaded_bytes_total"))
        old.sync()
    site.run("tidemark", "bucket", "verify", site.url, "--deep")
    values = site.run("tidemark", "consume", "orders", "--from", site.url, "--read-committed", "-f", "%v\\n").encode().split()
    assert values == [record.value for record in ledger.records]
    with site.cluster("new") as new:
        new.restore()
        ledger.check(new)
        ledger.transact(new, 3)
        ledger.check(new)
        new.sync()
        assert new.metric('tidemark_bucket_partitions{state="copied"') > 0
        assert new.metric('tidemark_bucket_partitions{state="failing"') == 0


def kill_leader(cluster: Cluster, topic: str) -> None:
    """First brings back the node that was killed before."""
    cluster.start(*(node for node in cluster.ports if node not in cluster.processes))

    def leader() -> int | None:
        (partition,) = json.loads(cluster.cli("partition", "list", topic, "-o", "json"))["partitions"]
        return int(partition["leader"]) if len(partition["isr"]) == len(cluster.ports) else None

    cluster.kill(wait_until("all replicas to be in sync", leader))


def read_with_java(site: Site, cluster: Cluster, ledger: Ledger, kills: int) -> None:
    expected, log = site.directory / "expected", site.directory / f"java-{cluster.name}.out"
    expected.write_bytes(b"".join(b"%d %d %s\n" % (it.offset, it.timestamp, it.value) for it in ledger.records))
    with running([*site.java, "tiered", cluster.brokers, ledger.topic, expected], log, {}) as java:
        assert java.stdin
        for pause in (1, 2):
            await_output(java, log, "paused\n", pause)
            if pause <= kills:
                kill_leader(cluster, ledger.topic)
            java.stdin.write(b"\n")
            java.stdin.flush()
        assert java.wait(PATIENCE_S) == 0, "the Java consumer has failed"


def boundary(site: Site) -> None:
    """Java and librdkafka read from the bucket into the disk, while the store is slow and leaders are killed."""
    ledger = Ledger("orders")
    with site.cluster("old", nodes=3) as old:
        old.create_topic("orders", *TIERED)
        # Each round ends in other objects, because what has been offloaded is not merged again.
        for _ in range(3):
            first = ledger.records[-1].offset if ledger.records else 0
            ledger.transact(old, 9)
            await_offloaded(old, "orders", first + 500)
        old.cli("topic", "alter", "orders", "--set", "local.retention.ms=86400000")
        ledger.transact(old, 3)
        site.proxy.delay_s = 0.2
        read_with_java(site, old, ledger, kills=2)
        # Without a limit, librdkafka would have fetched everything before the leader dies.
        with consuming(old, {"queued.min.messages": 100, "fetch.queue.backoff.ms": 10}) as consumer:
            consumer.assign([TopicPartition("orders", 0, 0)])
            ledger.compare(read_to_end(consumer, 1, lambda: kill_leader(old, "orders"))[0])
        ledger.check(old)
        old.start(*(node for node in old.ports if node not in old.processes))
        old.sync()
    with site.cluster("new") as new:
        new.restore()
        ledger.transact(new, 2)
        read_with_java(site, new, ledger, kills=0)
        ledger.check(new)
