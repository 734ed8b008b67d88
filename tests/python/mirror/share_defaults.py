"""A share group of Kafka that has no settings of its own, on brokers with other defaults than Tidemark's."""

from applications import write
from clusters import Kafka, Settings
from confluent_kafka import ShareConsumer
from confluent_kafka.admin import (
    AclBinding,
    AclOperation,
    AclPermissionType,
    AdminClient,
    ConfigResource,
    ResourcePatternType,
    ResourceType,
)
from mirror_rig import Rig
from processes import PATIENCE_S, wait_until
from third_party import class_path

DEFAULTS = {"share.record.lock.duration.ms": "45000", "share.delivery.count.limit": "10"}


class WithShareDefaults(Kafka):
    def settings(self, node: int) -> Settings:
        state = {f"share.coordinator.state.topic.{it}": 1 for it in ("replication.factor", "min.isr", "num.partitions")}
        return {**super().settings(node), **state, **{f"group.{name}": value for name, value in DEFAULTS.items()}}


def share_defaults(rig: Rig) -> None:
    """The promoted group has the settings that were in effect on Kafka, once the mirror may read them."""
    kafka = WithShareDefaults(rig.directory, class_path("kafka"), rig.stack, (1,))
    kafka.create({"jobs": {}}, 1)
    worker = ShareConsumer({**kafka.administrator, "group.id": "workers"})
    worker.subscribe(["jobs"])

    def takes_a_job() -> bool:
        # The group starts at the end, so it gets only what is written after it has joined.
        write(kafka.administrator, "jobs", [(0, "job")])
        return any(not it.error() for it in worker.poll(0.5))

    wait_until("a job", takes_a_job)
    worker.commit_sync()
    worker.close()
    tidemark = rig.mirror(kafka)
    wait_until("the queue", lambda: "workers" in tidemark.cli("group", "list", "-o", "name"))
    tidemark.cli("group", "seek", "workers", "jobs", "--to", "start", "--yes")
    assert "grant the ACL `DescribeConfigs`" in tidemark.cli("mirror", "promote", "kafka", code=4)
    resource = (ResourceType.GROUP, "workers", ResourcePatternType.LITERAL)
    acl = AclBinding(*resource, "User:mirror", "*", AclOperation.DESCRIBE_CONFIGS, AclPermissionType.ALLOW)
    kafka.admin.create_acls([acl])[acl].result()
    wait_until("the ACL", lambda: "blocker:" not in tidemark.cli("mirror", "promote", "kafka", "--dry-run", code=None))
    tidemark.cli("mirror", "promote", "kafka")
    tidemark.add_user("guest", "--admin")
    admin = AdminClient(tidemark.librdkafka("guest"))
    (described,) = admin.describe_configs([ConfigResource(ResourceType.GROUP, "workers")]).values()
    settings = described.result(PATIENCE_S)
    assert {name: settings[name].value for name in DEFAULTS} == DEFAULTS
