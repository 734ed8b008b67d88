"""Three secured nodes under load are killed, wiped and restored."""

import base64
import hashlib
import hmac
import json
import shutil
import socket
import ssl
import struct
import subprocess
import sys
import time
from pathlib import Path
from typing import Any

import shop_load
from confluent_kafka import Producer, TopicPartition
from ledger import Record, consuming, exchange, read, read_to_end
from processes import HOST, PATIENCE_S, running, wait_until
from shop_load import ABORTED, GROUP, PARTITIONS, TRANSACTIONAL_ID
from site_rig import Cluster, Site

LAG_S = 2
COMPACTED = ("cleanup_policy=compact", "min.cleanable.dirty.ratio=0.1", "segment.ms=2000")
TIERED = ("remote.storage.enable=true", "local.retention.ms=2000", "segment.ms=2000")
TOPICS = {"orders": TIERED, "profiles": COMPACTED, "payments": TIERED, "balances": COMPACTED}
SASL_HANDSHAKE, SASL_AUTHENTICATE = 17, 36

Event = dict[str, Any]
Topics = dict[str, list[list[Record]]]


def log_in(site: Site, cluster: Cluster, *grants: str) -> None:
    """Creates the user `shop`, as whom all clients then connect."""
    saved = site.directory / f"{cluster.name}-shop"
    cluster.cli("user", "create", "shop", *grants, "--save", str(saved))
    cluster.client = dict(line.split("=", 1) for line in (saved / "librdkafka.conf").read_text().splitlines())
    cluster.client["log_level"] = "2"
    site.secrets.append(cluster.client["sasl.password"].encode())


def scram_keys(cluster: Cluster) -> list[bytes]:
    """The user's verifier, computed from its password and from the salt that a login begins with."""
    mechanism = cluster.client["sasl.mechanism"].encode()
    context = ssl.create_default_context(cafile=cluster.client["ssl.ca.location"])
    with context.wrap_socket(socket.create_connection((HOST, cluster.ports[1][0]), PATIENCE_S), server_hostname=HOST) as line:
        first = b"n,,n=shop,r=nonce0of0the0tests"
        exchange(line, SASL_HANDSHAKE, 1, struct.pack(">h", len(mechanism)) + mechanism)
        response = exchange(line, SASL_AUTHENTICATE, 0, struct.pack(">i", len(first)) + first)
    salt, iterations = response.split(b",s=")[1].split(b",i=")
    digest = "sha" + mechanism[-3:].decode()
    salted = hashlib.pbkdf2_hmac(digest, cluster.client["sasl.password"].encode(), base64.b64decode(salt), int(iterations))
    keys = [hashlib.new(digest, hmac.digest(salted, b"Client Key", digest)).digest(), hmac.digest(salted, b"Server Key", digest)]
    files = [path for path in cluster.data_dir(1).rglob("*") if path.is_file()]
    assert any(keys[0] in path.read_bytes() for path in files), "this is not the verifier that the node has stored"
    return keys


def encodings(key: bytes) -> list[bytes]:
    numbers = [separator.join(map(str, key)).encode() for separator in (",", ", ")]
    return [key, key.hex().encode(), base64.b64encode(key).rstrip(b"="), *numbers]


class History:
    """The events that the load has printed."""

    def __init__(self, load: subprocess.Popen[bytes], path: Path) -> None:
        self.load, self.path, self.position = load, path, 0
        self.events: list[Event] = []

    def update(self) -> None:
        with self.path.open("rb") as file:
            file.seek(self.position)
            whole, newline, _ = file.read().rpartition(b"\n")
        self.position += len(whole + newline)
        self.events += [json.loads(line) for line in whole.splitlines() if line.startswith(b"{")]

    def await_progress(self, with_commits: bool) -> None:
        """Waits for new records in all partitions."""
        self.update()
        known, sources = len(self.events), (len(TOPICS) + with_commits) * PARTITIONS
        kinds = ("record", "commit") if with_commits else ("record",)

        def has_progressed() -> bool:
            assert self.load.poll() is None, "the load has failed"
            self.update()
            return len({(it.get("topic"), it["partition"]) for it in self.events[known:] if it["kind"] in kinds}) == sources

        wait_until("the load to progress", has_progressed)


def run_until_disaster(site: Site, old: Cluster) -> tuple[list[Event], float, float]:
    """Returns the events, the last recovery point that was reported, and the time of the disaster."""
    command = [sys.executable, "-B", shop_load.__file__, json.dumps(old.client)]
    with running(command, site.directory / "load.out", {}) as load:
        history = History(load, site.directory / "load.out")
        history.await_progress(with_commits=True)
        old.kill(1)
        history.await_progress(with_commits=False)
        old.start(1)
        history.await_progress(with_commits=True)
        # On a busy machine, the mock store serves only a few requests per second, and an offload needs many.
        wait_until("an offload", lambda: old.metric("tidemark_bucket_offloaded_bytes_total"), 2 * PATIENCE_S)
        wait_until("a compaction", lambda: old.metric("tidemark_compaction_bytes_total"))
        wanted_ms = time.time() * 1000

        def recovery_point() -> float | None:
            status = old.status()
            reported, cut_ms = status.get("recovery_point_ms"), status.get("cut_ms")
            return float(reported) if reported and cut_ms and min(reported, cut_ms) > wanted_ms else None

        point_ms = wait_until("the recovery point and the cut to advance", recovery_point, 2 * PATIENCE_S)
        assert load.poll() is None, "the load has failed"
        disaster_ms = time.time() * 1000
        old.kill(*old.ports)
    history.update()
    return history.events, point_ms, disaster_ms


def check_records(events: list[Event], restored: Topics, point_ms: float) -> list[Event]:
    """Returns the acknowledged records that were lost."""
    found = {(topic, at): {it.offset: it for it in some} for topic in restored for at, some in enumerate(restored[topic])}
    newest = {place: {record.key: record.offset for record in records.values()} for place, records in found.items()}
    lost = []
    for event in (event for event in events if event["kind"] == "record"):
        place, key = (event["topic"], event["partition"]), event["key"].encode()
        if record := found[place].get(event["offset"]):
            assert (record.key, record.value) == (key, event["value"] and event["value"].encode()), f"{record} is not {event}"
        elif TOPICS[event["topic"]] != COMPACTED or newest[place].get(key, -1) < event["offset"]:
            assert event["at_ms"] > point_ms, f"lost {point_ms - event['at_ms']:.0f} ms before the recovery point: {event}"
            lost.append(event)
    for place, records in found.items():
        assert not any((it.value or b"").startswith(ABORTED) for it in records.values()), f"{place} shows aborted records"
    return lost


def check_group(new: Cluster, events: list[Event], orders: list[list[Record]], cut_ms: float) -> None:
    """It repeats nothing that it had committed `bucket_lag` before the cut, and skips nothing that it had not read."""
    with consuming(new, {"group.id": GROUP}) as consumer:
        offsets = consumer.committed([TopicPartition("orders", at) for at in range(PARTITIONS)], PATIENCE_S)
        consumer.subscribe(["orders"])
        continued = read_to_end(consumer, PARTITIONS)
    for at, records in enumerate(orders):
        own = [event for event in events if event["partition"] == at]
        earlier = [event for event in own if event["kind"] == "commit" and event["at_ms"] <= cut_ms - LAG_S * 1000]
        committed = max((event["offset"] for event in earlier), default=0)
        last_read = max(it["offset"] for it in own if it["kind"] == "read")
        assert committed <= offsets[at].offset <= last_read + 1, f"{offsets[at]} is outside {committed}..{last_read}"
        assert continued[at] == [record for record in records if record.offset >= offsets[at].offset]


def check_writable(new: Cluster, restored: Topics) -> None:
    producer = Producer({**new.client, "transactional.id": TRANSACTIONAL_ID})
    producer.init_transactions(PATIENCE_S)
    producer.begin_transaction()
    for topic in TOPICS:
        producer.produce(topic, b"afterwards", b"new", partition=0)
    producer.commit_transaction(PATIENCE_S)
    for topic in TOPICS:

        def last_record(topic: str = topic) -> Record | None:
            return next((record for record in read(new, topic)[0] if record.key == b"new"), None)

        assert wait_until("the transaction's marker", last_record).offset > restored[topic][0][-1].offset


def disaster(site: Site) -> None:
    with site.cluster("old", nodes=3, lag=f"{LAG_S}s", is_secured=True) as old:
        for topic, settings in TOPICS.items():
            old.create_topic(topic, *settings, partitions=PARTITIONS)
        log_in(site, old, *(f"--{verb}={topic}" for verb in ("produce", "consume") for topic in TOPICS))
        site.secrets += [encoded for key in scram_keys(old) for encoded in encodings(key)]
        site.secrets.append((site.directory / "old-secure/cluster.pem").read_bytes().split(b"PRIVATE KEY-----")[1].split()[1])
        events, point_ms, disaster_ms = run_until_disaster(site, old)
    for node in old.ports:
        shutil.rmtree(old.data_dir(node))

    began = time.monotonic()
    with site.cluster("new", nodes=3, lag=f"{LAG_S}s", is_secured=True) as new:
        started = time.monotonic()
        cut_ms = json.loads(new.restore("--latest", "-o", "json"))["cut_ms"]
        restore_s = time.monotonic() - started
        # The ACLs are restored, and the password is not.
        log_in(site, new)
        restored = {topic: read(new, topic, PARTITIONS) for topic in TOPICS}
        total_s = time.monotonic() - began
        lost = check_records(events, restored, point_ms)
        assert any((it.value or b"").startswith(ABORTED) for it in read(new, "payments", isolation="read_uncommitted")[0])
        check_group(new, events, restored["orders"], cut_ms)
        check_writable(new, restored)
        new.sync()
        new.metric("tidemark_bucket_lag_seconds")
    reported_s = (disaster_ms - point_ms) / 1000
    actual_s = (disaster_ms - min([disaster_ms, *(event["at_ms"] for event in lost)])) / 1000
    acknowledged = sum(event["kind"] == "record" for event in events)
    print(f"recovery point with bucket_lag={LAG_S}s: reported {reported_s:.2f} s, actual {actual_s:.2f} s before the disaster")
    print(f"lost after the recovery point: {len(lost)} of {acknowledged} acknowledged records")
    print(f"restore: {restore_s:.2f} s for the command, {total_s:.2f} s from starting the nodes to having read everything")
