"""Runs scenarios for `leader_racks` and continuous balancing, with real brokers. Prints `ok` at the end.

    PYTHONPATH=tests/python/bucket:tests/python/gateway python3 tests/python/placement/placement_suite.py target/debug new_broker

It needs `confluent-kafka`. `cargo test placement::` installs it and runs all that need no previous release.
"""

import argparse
import faulthandler
import json
import statistics
import sys
import time
from pathlib import Path
from typing import Any

from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource, ResourceType
from nodes import Site
from processes import PATIENCE_S, scenario_directory, wait_until
from racked import Load, Racked, cluster

DEADLINE_S = 900
RECORD_BYTES = 4096
TRAFFIC = "tidemark_rack_traffic_bytes_total"


def await_leader(nodes: Racked, topic: str, leader: int) -> None:
    wait_until(f"broker {leader} to lead {topic}", lambda: all(it["leader"] == leader for it in nodes.partitions(topic)))


def preferred_rack(site: Site, _: argparse.Namespace) -> None:
    with cluster(site, "abc", leader_balance_interval="1s", broker_session_timeout="3s") as nodes:
        nodes.cli("cluster", "defaults", "--set", "leader_racks=b,c", "--yes")
        nodes.create_topic("orders", partitions=6)
        assert [it["replicas"] for it in nodes.partitions("orders")] == [[2, 3, 1]] * 6
        load = Load(nodes.librdkafka(""), "orders", 6, 100)
        load.fill(600)
        assert nodes.metric(TRAFFIC, traffic="replication", source_rack="b", destination_rack="a") >= 60_000
        with load.running(100):
            nodes.kill(2)
            await_leader(nodes, "orders", 3)
            nodes.start(2)
            await_leader(nodes, "orders", 2)
        load.verify(**{"client.rack": "nowhere"})
        assert nodes.metric(TRAFFIC, traffic="consume", source_rack="b", destination_rack="other") >= 60_000

        nodes.create_topic("own", partitions=3)
        entry = ConfigEntry("leader_racks", "a", incremental_operation=AlterConfigOpType.SET)
        admin = AdminClient(nodes.librdkafka(""))
        change = ConfigResource(ResourceType.TOPIC, "own", incremental_configs=[entry])
        for done in admin.incremental_alter_configs([change]).values():
            done.result(PATIENCE_S)
        await_leader(nodes, "own", 1)
        for described in admin.describe_configs([ConfigResource(ResourceType.TOPIC, "own")]).values():
            assert described.result(PATIENCE_S)["leader_racks"].value == "a"

        assert b"no broker" in nodes.run("topic", "alter", "own", "--set", "leader_racks=d,a").stderr
        wait_until("a note on the rack", lambda: b"no broker has that" in nodes.run("cluster", "health").stdout)


def restored(site: Site, _: argparse.Namespace) -> None:
    (site.directory / "bucket").mkdir()
    bucket = {"bucket_url": (site.directory / "bucket").as_uri(), "bucket_lag": "200ms"}
    with site.nodes("lost", 1, False, rack="a", **bucket) as source:
        source.create_topic("orders", "leader_racks=a,b")
        source.cli("produce", "orders", stdin="one\n")
        lost = json.loads(source.cli("cluster", "info", "-o", "json"))["cluster_id"]
        source.cli("bucket", "status", "--sync")
    for rack, is_kept in (("b", True), ("elsewhere", False)):
        with site.nodes(rack, 1, False, rack=rack, **bucket) as target:
            done = target.run("cluster", "restore", lost, "--yes")
            assert done.returncode == 0 and (b"without leader_racks" in done.stdout + done.stderr) != is_kept, done
            assert ("a,b" in target.cli("topic", "describe", "orders", "-o", "json")) == is_kept


def await_state(nodes: Racked, *states: str) -> Any:
    deadline = time.monotonic() + DEADLINE_S / 2
    while (status := nodes.ask("cluster", "balancer"))["state"] not in states:
        assert time.monotonic() < deadline, status
        time.sleep(0.5)
    return status


def new_broker(site: Site, arguments: argparse.Namespace) -> None:
    partitions = 48
    with cluster(site, is_secured=True, leader_balance_interval="2s") as nodes:
        nodes.create_user("shop", "--produce", "*", "--consume", "*", "--group", "*")
        nodes.create_topic("orders", partitions=partitions)
        assert nodes.ask("cluster", "balancer")["state"] == "off"
        security = nodes.variables.pop("TIDEMARK_SECURITY_DIR")
        refused = nodes.cli("cluster", "balancer", "--on", "--ca", str(nodes.ca), "--login", "shop/tidemark.toml", fails=True)
        nodes.variables["TIDEMARK_SECURITY_DIR"] = security
        assert "no ACL allows user shop" in refused, refused
        assert nodes.ask("cluster", "balancer")["state"] == "off"
        load = Load(nodes.librdkafka("shop"), "orders", partitions, RECORD_BYTES)
        load.fill((arguments.mib << 20) // RECORD_BYTES)
        with load.running(arguments.rate):
            nodes.cli("cluster", "balancer", "--on", "--interval", "500ms")
            full = await_state(nodes, "balanced", "limited")["brokers"][0]["full_percent"]
            assert full < 90, f"no move may fill a disk that is {full}% full; set TMPDIR to another one"
            began = time.monotonic()
            time.sleep(arguments.baseline)
            joined = time.monotonic()
            nodes.start(4)
            wait_until("a plan", lambda: "of the mean disk use" in nodes.cli("partition", "balance", "--dry-run"))
            await_state(nodes, "moving")
            moving = time.monotonic()
            status = await_state(nodes, "balanced", "limited")
            moved = time.monotonic()
            time.sleep(3)
        load.verify()
        assert len(nodes.ask("cluster", "balancer")["moves"]) == len(status["moves"]), "it stays still"
        copies = [it for it in status["moves"] if it["kind"] == "replica"]
        assert copies and all(it["status"] == "moved" and it["reason"] for it in copies), copies
        assert nodes.metric("tidemark_balancer_moves_total") >= len(copies)
        wait_until("the audit log", lambda: "partition.balance" in nodes.cli("audit"))
        sizes = [it["log_bytes"] for it in status["brokers"]]
        before, during = (
            statistics.median(took for at, took in load.latencies if start <= at < end) * 1000
            for start, end in ((began, joined), (moving, moved))
        )
        print(nodes.cli("cluster", "balancer"), file=sys.stderr)
        print(f"{len(copies)} replicas moved in {moved - moving:.0f} s; {load.sent} records, none lost")
        print(f"largest disk use / mean: {max(sizes) / statistics.mean(sizes):.3f} (bytes of logs: {sizes})")
        print(f"median produce latency during / before: {during / before:.2f} ({during:.2f} ms / {before:.2f} ms)")
        assert len(sizes) == len(nodes.ports) and max(sizes) <= 1.1 * statistics.mean(sizes), sizes


def mixed(site: Site, _: argparse.Namespace) -> None:
    """Balancing and `leader_racks` work as soon as the first node of a cluster at feature level 3 is upgraded."""
    assert site.previous, "this scenario needs --previous"
    with cluster(site, "abc", old=(1, 2, 3), initial_feature_level="3", leader_balance_interval="1s") as nodes:
        nodes.create_topic("orders", partitions=6)
        for node, rack in zip((1, 2, 3), "bca", strict=True):
            nodes.kill(node)
            nodes.old = nodes.old[1:]
            nodes.start(node)
            nodes.leader("orders")
            nodes.cli("cluster", "balancer", "--on", "--interval", "200ms")
            nodes.cli("topic", "alter", "orders", "--set", f"leader_racks={rack}")
            await_leader(nodes, "orders", nodes.racks.index(rack) + 1)
            await_state(nodes, "balanced", "limited")


SCENARIOS = {it.__name__: it for it in (preferred_rack, restored, new_broker, mixed)}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("programs", type=Path, help="the directory with tidemark and tidemarkd")
    parser.add_argument("scenarios", choices=SCENARIOS, nargs="+")
    parser.add_argument("--previous", type=Path, help="the programs of the previous release, for `mixed`")
    parser.add_argument("--mib", type=int, default=32, help="the size of the topic before the new broker joins")
    parser.add_argument("--rate", type=int, default=50, help="records of 4 KiB per second")
    parser.add_argument("--baseline", type=float, default=3, help="seconds for which the latency is measured before")
    arguments = parser.parse_args()
    previous = arguments.previous and arguments.previous.resolve()
    for scenario in arguments.scenarios:
        faulthandler.dump_traceback_later(DEADLINE_S, exit=True)
        with scenario_directory() as directory:
            SCENARIOS[scenario](Site(arguments.programs.resolve(), directory, "", previous=previous), arguments)
    print("ok")


if __name__ == "__main__":
    main()
