"""Unusual applications and mistakes. Outcomes are recorded and compared with Kafka's; only the output is checked directly."""

import json

from application import Application, Instance, Refused, Rig, await_no_problems
from checks import Member
from confluent_kafka.admin import NewPartitions, NewTopic
from processes import PATIENCE_S, wait_until
from systems import OnTidemark, Right

MISSING_SOURCE_TOPICS, MISSING_INTERNAL_TOPICS = 1, 3


def record_outcome(step: str, application: Application, instance: Instance, *names: str) -> bool:
    """Records the class of the error, and which of `names` its message has. An instance that has failed is closed."""
    outcome = application.outcome(instance)
    lines = [outcome.split(":")[0], *(f"names {name}" for name in names if name in outcome)]
    application.rig.transcript.record(step, *lines, note=outcome)
    if outcome != "running":
        application.stop(instance)
    return outcome == "running"


def record_failure(step: str, application: Application, instance: Instance, *names: str) -> None:
    wait_until(f"{instance.name} to end", lambda: instance.status().state == "ERROR")
    record_outcome(step, application, instance, *names)


def record_status(step: str, application: Application, instance: Instance, code: int, name: str) -> bool:
    """Waits for a heartbeat status that names a topic. Returns whether the instance is still alive."""

    def is_reported() -> bool:
        return any(f"({code}) " in line and name in line for line in instance.logged_statuses().splitlines())

    wait_until(f"status {code} for {name}", lambda: is_reported() or instance.status().state == "ERROR")
    if not is_reported():
        return record_outcome(step, application, instance, name)
    state, members = application.describe()
    tasks = sum(len(member.active) for member in members)
    lines = f"status {code} names {name}", f"{state} with {len(members)} members and {tasks} tasks"
    application.rig.transcript.record(step, *lines, note=instance.logged_statuses())
    return True


def record_unfit(step: str, application: Application, variant: str, *names: str) -> None:
    """For topics that do not fit the topology. The response for an instance with an endpoint is built in another way."""
    record_outcome(f"{step}, with application.server", application, application.start(variant), *names)
    application.has_endpoints = False
    record_outcome(step, application, application.start(variant), *names)


def record_group(step: str, application: Application) -> None:
    application.rig.record(step, "kafka-groups --list", only=f"GROUP={application.name} ")


def missing_source(rig: Rig) -> None:
    """An instance waits two heartbeat intervals for a source topic."""
    application = Application(rig, "never", missing="customers")
    record_unfit("it stays missing", application, "plain", "never.customers")
    rig.transcript.record("internal topics without it", *application.internal_topics())
    application = Application(rig, "late", missing="customers")
    application.has_endpoints = False
    application.configure("streams.heartbeat.interval.ms=4000")
    instance = application.start()
    is_waiting = record_status("it is missing", application, instance, MISSING_SOURCE_TOPICS, "late.customers")
    if is_waiting and isinstance(rig.system, OnTidemark):
        # A note follows the JSON.
        described, _ = json.JSONDecoder().raw_decode(rig.system.tidemark.cli("group", "describe", "late", "-o", "json"))
        assert "late.customers" in described["problem"], described
        assert [member["tasks"] for member in described["members"]] == [{"active": [], "standby": []}], described
    application.create("customers")
    application.produce_customers()
    if record_outcome("it has appeared", application, instance if is_waiting else application.start()):
        application.process(50)


def copartitioning(rig: Rig) -> None:
    application = Application(rig, "uneven")
    record_unfit("sources of 3 and 4 partitions", application, "direct", "uneven.orders", "uneven.customers")
    rig.transcript.record("internal topics", *application.internal_topics())
    application = Application(rig, "narrow")
    changelog = "narrow-totals-changelog"
    application.admin.create_topics([NewTopic(changelog, 2)])[changelog].result()
    rig.system.await_metadata()
    record_unfit("a changelog with too few partitions", application, "plain", changelog)


def no_create(rig: Rig) -> None:
    """The broker creates internal topics with the rights of the application's user, not with its own."""
    application = Application(rig, "limited", without=[Right("ALL", "TOPIC", "limited-")])
    rig.system.grant("limited", [Right(it, "TOPIC", "limited-") for it in ("READ", "WRITE", "DELETE", "DESCRIBE_CONFIGS")])
    rig.system.await_metadata()
    instance = application.start()
    is_waiting = record_status("without Create", application, instance, MISSING_INTERNAL_TOPICS, "limited-totals-changelog")
    assert not application.internal_topics(), "topics were created for a user who may not create them"
    rig.system.grant("limited", [Right("CREATE", "TOPIC", "limited-")])
    if record_outcome("with Create", application, instance if is_waiting else application.start()):
        application.process(50)


def no_access(rig: Rig) -> None:
    for name, right in {
        "nosource": Right("READ", "TOPIC", "nosource.customers"),
        "nointernal": Right("ALL", "TOPIC", "nointernal-"),
        "nogroup": Right("READ", "GROUP", "nogroup"),
    }.items():
        application = Application(rig, name, without=[right])
        step = f"without {' '.join(right)}"
        record_outcome(step, application, application.start())
        record_group(step, application)
        assert not application.internal_topics(), f"topics were created {step}"


def shutdown(rig: Rig) -> None:
    """One instance responds to an exception with SHUTDOWN_APPLICATION. The request ends with the group's last member."""
    application = Application(rig, "fatal")
    # Not every thread leaves the group when its instance fails.
    application.configure("streams.session.timeout.ms=6000")
    healthy = application.start()
    application.outcome(healthy)
    failing = application.start("failing")
    application.outcome(failing)
    application.produce(100)
    record_failure("the failing instance", application, failing)
    record_failure("the other instance", application, healthy)
    application.await_state("Empty", 0)
    if record_outcome("a new instance", application, application.start()):
        application.process(50)


def switch(rig: Rig) -> None:
    """The protocol changes only while the application is stopped, and offsets and state are kept."""
    application = Application(rig, "switch")
    for number, (protocol, other) in enumerate([("classic", rig.protocol), (rig.protocol, "classic"), ("classic", "")], 1):
        step = f"run {number} with {protocol}"
        assert record_outcome(step, application, application.start(settings={"group.protocol": protocol})), step
        application.process(50)
        if other:
            instance = application.start(settings={"group.protocol": other})
            record_outcome(f"{step}, and an instance with {other}", application, instance)
            application.process(50)
        record_group(step, application)
        application.stop()


def changed_topology(rig: Rig) -> None:
    """The client always sends topology epoch 0."""
    application = Application(rig, "changed")
    application.start()
    application.process(50)
    # The classic protocol does not notice a second topology.
    if rig.protocol == "streams":
        record_outcome("beside the old topology", application, application.start("windowed"))
        application.process(50)
    application.stop()
    application.await_state("Empty", 0)
    if record_outcome("in the empty group", application, application.start("windowed")):
        application.process(50)
    application.stop()
    application.await_state("Empty", 0)
    rig.record("afterwards", "kafka-streams-groups --delete --group changed")
    record_outcome("in a new group", application, application.start("windowed"))
    rig.transcript.record("internal topics", *application.internal_topics())


def pattern(rig: Rig) -> None:
    application = Application(rig, "pattern")
    try:
        application.start("pattern")
    except Refused as error:
        rig.transcript.record("a pattern subscription", f"refused by the client: {error}")
    else:
        application.process(50)


def source_as_changelog(rig: Rig) -> None:
    """An optimized topology names a source topic as a changelog, which the user may only read."""
    application = Application(rig, "optimized")
    instance = application.start(settings={"topology.optimization": "reuse.ktable.source.topics"})
    if record_outcome("it starts", application, instance):
        application.process(50)
    rig.transcript.record("internal topics", *application.internal_topics())


def static_member(rig: Rig) -> None:
    application, record = Application(rig, "static"), rig.transcript.record

    def start(instance_id: str) -> Instance:
        return application.start(settings={"group.instance.id": instance_id})

    def tasks(members: list[Member]) -> dict[str, list[str]]:
        return {member.instance: sorted(member.active) for member in members}

    record_outcome("the first", application, start("one"))
    record_outcome("the second", application, second := start("two"))
    application.process(50)
    before = tasks(application.await_state("Stable", 2))
    record("instance IDs", *sorted(before))
    if rig.protocol == "streams":
        record_outcome("an instance ID that is in use", application, start("two"))
    application.stop(second, operation="DEFAULT")
    state, members = application.describe()
    away = [f"{member.instance} has epoch {member.epoch}" for member in members if member.epoch < 0]
    record("while it is away", *away, f"tasks are unchanged: {tasks(members) == before}", note=f"{state} with {members}")
    record_outcome("it returns", application, second := start("two"))
    application.process(50)
    record("after its return", f"tasks are unchanged: {tasks(application.await_state('Stable', 2)) == before}")
    application.stop(second)
    record("after it has left for good", *(member.instance for member in application.await_state("Stable", 1)))
    application.process(50)


def growth(rig: Rig) -> None:
    """A stateless subtopology gets more tasks. The internal topics of a stateful one no longer fit."""
    application = Application(rig, "growing")
    application.has_endpoints = False

    def grow(topic: str, count: int) -> None:
        application.admin.create_partitions([NewPartitions(topic, count)])[topic].result()
        await_no_problems(lambda: [] if partitions(topic) == count else [f"{topic} has not grown"])

    def partitions(topic: str) -> int:
        return len(application.producer.list_topics(topic, timeout=PATIENCE_S).topics[topic].partitions)

    instance = application.start(settings={"metadata.max.age.ms": 2_000})
    application.process(50)
    grow("growing.orders", 5)
    application.process(100)
    rig.transcript.record("tasks with more orders", *sorted(instance.status().active))
    grow("growing.customers", 6)
    record_failure("with more customers", application, instance)
    rig.transcript.record("internal topics", *application.internal_topics())
