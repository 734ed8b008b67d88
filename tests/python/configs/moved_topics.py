"""Topics that move to a cluster with other defaults keep their records and their effective settings."""

import json
import time

from config_calls import await_audit, await_setting, days, defaults, setting, values
from nodes import Nodes, Site
from processes import wait_until

# Under these, a topic would refuse the records, or keep none of them.
HOSTILE = "cleanup_policy=compact,delete,retention_bytes=1,max_batch_bytes=1KiB,message_timestamp_before_max_ms=1"
LINES = "".join(f"{number:04000}\n" for number in range(20))


def fill(source: Nodes) -> None:
    defaults(source, "--set", "retention_ms=30d")
    source.create_topic("inheriting")
    source.create_topic("own", "retention_ms=30d")
    for topic in ("inheriting", "own"):
        source.cli("produce", topic, stdin=LINES)


def check(target: Nodes, topic: str, retention_source: str) -> None:
    await_setting(target, topic, "retention_ms", days(30), retention_source)
    expected = {"cleanup_policy": "delete", "retention_bytes": "unlimited", "max_batch_bytes": str(1 << 20)}
    found = {name: setting(target, topic, name)[0] for name in expected}
    assert found == expected, found
    is_intact = target.cli("consume", topic, "--exit-at-end") == LINES
    assert is_intact


def restored(site: Site) -> None:
    (site.directory / "bucket").mkdir()
    bucket = {"bucket_url": (site.directory / "bucket").as_uri(), "bucket_lag": "200ms"}
    with site.nodes("lost", 1, False, **bucket) as source:
        fill(source)
        lost = json.loads(source.cli("cluster", "info", "-o", "json"))["cluster_id"]
        source.cli("bucket", "status", "--sync")
        source.cli("topic", "delete", "inheriting", "--yes")
        defaults(source, "--set", "retention_ms=1h", "--yes")
        source.cli("topic", "restore", "inheriting")
        check(source, "inheriting", "topic")
        defaults(source, "--set", "retention_ms=30d")
        source.cli("topic", "alter", "inheriting", "--unset", "retention_ms", "--yes")
        source.cli("bucket", "status", "--sync")
        before_mistake = str(int(time.time() * 1000))
        defaults(source, "--set", "segment_ms=1s")
        source.cli("bucket", "status", "--sync")
    with site.nodes("earlier", 1, False, **bucket) as target:
        planned = target.cli("cluster", "restore", lost, "--at", before_mistake, "--dry-run", "-o", "json")
        target.cli("cluster", "restore", lost, "--at", before_mistake, "--yes")
        assert values(target) == {"retention_ms": (days(30), "dynamic")}
        assert f"retention_ms={days(30)}" in planned, planned
    with site.nodes("new", 1, False, topic_defaults=HOSTILE, **bucket) as target:
        target.cli("cluster", "restore", lost, "--yes")
        assert values(target)["retention_ms"] == (days(30), "dynamic")
        await_audit(target, "retention_ms", None, days(30))
        check(target, "inheriting", "cluster")
        check(target, "own", "topic")


def mirrored(site: Site) -> None:
    def warnings() -> str:
        return json.dumps(json.loads(standby.cli("mirror", "status", "-o", "json")))

    sources = site.directory / "sources"
    sources.mkdir()
    with site.nodes("source") as source, site.nodes("standby", topic_defaults=HOSTILE, sources_dir=str(sources)) as standby:
        (sources / "east.toml").touch(mode=0o600)
        (sources / "east.toml").write_text(f'bootstrap = ["{source.brokers}"]\n')
        fill(source)
        defaults(source, "--set", "retention_bytes=1TiB", "--yes")
        standby.cli("mirror", "start", "east")
        wait_until("the defaults", lambda: values(standby).get("retention_ms") == (days(30), "mirror"))
        wait_until("the warning", lambda: "--set retention_bytes=" in warnings())
        defaults(source, "--unset", "retention_bytes")
        standby.cli("mirror", "promote", "east", "--yes")
        check(standby, "inheriting", "cluster")
        check(standby, "own", "topic")
        standby.create_topic("later")
        assert setting(standby, "later", "retention_ms") == (days(30), "cluster")


def copied(site: Site) -> None:
    with site.nodes("source") as source, site.nodes("target", topic_defaults=f"{HOSTILE},retention_ms=1") as target:
        fill(source)
        source.cli("topic", "copy", "inheriting", "copied", "--to-brokers", target.brokers)
        source.cli("topic", "export", "inheriting", "inheriting.tidemark")
        target.cli("topic", "import", "inheriting.tidemark", "imported")
        for topic in ("copied", "imported"):
            check(target, topic, "topic")
