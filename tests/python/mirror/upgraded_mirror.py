"""A mirror that the previous release has created at feature level 3, in a cluster that is then upgraded."""

import json

from applications import PARTITIONS, TOPICS, compare, consume, load, read, write
from clusters import NODES, Tidemark, await_in_sync
from cutover import Reader, orders
from mirror_rig import Rig
from third_party import kafka_go

# Promoted by the previous release at level 3, and in a cluster of two releases.
EARLY, MIDDLE = "early", "middle"
# With these flags, leaders move only when a node is killed. They do not return to their preferred brokers minutes later, which
# would move a coordinator and so fail a commit of kafka-go. And on a busy machine, a broker that is merely slow keeps them.
STEADY_LEADERS = {"leader-balance-interval": "7d", "broker-session-timeout": "15s"}


def upgrade(rig: Rig) -> None:
    """The mirror continues and can be promoted, and no promotion delivers its control record to kafka-go."""
    assert rig.previous and rig.oldest_source, "this scenario needs --previous and --oldest-source"
    source = Tidemark(rig.directory / "source", rig.oldest_source, rig.stack, STEADY_LEADERS, is_secured=False)
    target = Tidemark(rig.directory / "target", rig.previous, rig.stack, {**STEADY_LEADERS, "initial-feature-level": "3"})
    target.add_user("shop", "--admin")
    old, new = {"bootstrap.servers": ",".join(source.brokers), "log_level": 2}, target.librdkafka("shop")
    for topic, config in {**TOPICS, EARLY: {}, MIDDLE: {}}.items():
        settings = [f"--set={name}={value}" for name, value in config.items()]
        source.cli("topic", "create", topic, "--partitions", str(PARTITIONS), *settings)
    for topic in (EARLY, MIDDLE):
        write(old, topic, orders("copied"))
    target.add_source("east.toml", f"bootstrap = {json.dumps(source.brokers)}\n")
    target.cli("mirror", "start", "east")
    target.cli("mirror", "promote", "east", "--topics", EARLY)
    write(new, EARLY, orders("own"))

    def surplus(topic: str, group: str) -> list[list[str]]:
        records = read(new, topic)
        return Reader(rig, kafka_go(), new, topic, group, len(records)).surplus(records)

    def feature_level() -> int:
        return int(json.loads(target.cli("cluster", "info", "-o", "json"))["feature_level"])

    def upgrade_node(node: int) -> None:
        with load(old):
            target.kill(node)
            target.start(node)
            await_in_sync(new)
        assert feature_level() == 5

    assert feature_level() == 3
    target.programs = rig.programs
    upgrade_node(NODES[0])
    target.cli("mirror", "promote", "east", "--topics", MIDDLE)
    write(new, MIDDLE, orders("own"))
    for node in NODES[1:]:
        upgrade_node(node)
    for topic in (EARLY, MIDDLE):
        assert not (found := surplus(topic, f"after-{topic}")), f"kafka-go has received {found}"

    with load(old):
        target.cli("cluster", "upgrade", "--yes")
    consumed = consume(old, "orders", 10)
    target.cli("mirror", "verify", "east")
    target.cli("mirror", "promote", "east")
    assert "no mirrors" in target.cli("mirror", "status")
    compare(old, new)
    with load(new):
        pass
    assert sorted(consumed + consume(new, "orders")) == read(new, "orders"), "the group has skipped or repeated records"
    assert not (found := surplus("orders", "last")), f"kafka-go has received {found}"
