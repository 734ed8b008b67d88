"""Kafka's tools for streams groups, their settings and their feature. The output is recorded and compared with Kafka's."""

from application import Application, Rig, await_no_problems
from systems import Right
from transcript import normalize

GROUPS = "kafka-streams-groups"
VIEWS = ["", "--offsets --verbose", "--members", "--members --verbose", "--state", "--state --verbose", "--topology"]
# For each group setting, a value that Kafka accepts and values that it rejects.
SETTINGS = {
    "streams.session.timeout.ms": ["50000", "0", "soon"],
    "streams.heartbeat.interval.ms": ["6000", "0", "55000"],
    "streams.num.standby.replicas": ["2", "-1", "3"],
    "streams.initial.rebalance.delay.ms": ["1500", "-1"],
    "streams.assignment.interval.ms": ["2000", "-2"],
    "streams.assignor.name": ["sticky", "unknown"],
    "streams.assignor.offload.enable": ["false", "perhaps"],
    "streams.rack.aware.assignment.tags": ["zone"],
    "streams.task.offset.interval.ms": ["30000", "0"],
    "streams.num.warmup.replicas": ["1", "-1"],
    "streams.acceptable.recovery.lag": ["500", "-1"],
}


def await_commits(application: Application) -> None:
    def lagging() -> list[str]:
        lines = normalize(application.rig.tool(f"{GROUPS} --describe --group {application.name}"))
        return [line for line in lines if "OFFSET-LAG=" in line and not line.endswith("OFFSET-LAG=0")]

    await_no_problems(lagging)


def record_listings(rig: Rig, step: str) -> None:
    """Other scenarios have groups in the same cluster."""
    for options in ("", "--state", "--state Stable", "--state Empty,NotReady"):
        rig.record(step, f"{GROUPS} --list {options}".strip(), only="report|Exception")
    for options in ("", "--streams", "--consumer", "--group-type streams", "--protocol streams"):
        rig.record(step, f"kafka-groups --list {options}".strip(), only="report|Exception")
    rig.record(step, "kafka-consumer-groups --list", only="report|Exception")


def record_views(rig: Rig, step: str, group: str = "report") -> None:
    for view in VIEWS:
        rig.record(step, f"{GROUPS} --describe --group {group} {view}".strip())


def record_offsets(rig: Rig, step: str) -> None:
    """`--describe` shows no offsets of an empty group."""
    rig.record(step, f"{GROUPS} --reset-offsets --group report --all-input-topics --to-current --dry-run")


def while_running(rig: Rig, application: Application) -> None:
    record_listings(rig, "running")
    record_views(rig, "running")
    for line in (
        f"{GROUPS} --reset-offsets --group report --all-input-topics --to-earliest --execute",
        f"{GROUPS} --delete-offsets --group report --input-topic report.orders",
        f"{GROUPS} --delete-offsets --group report --input-topic report.joined",
        f"{GROUPS} --delete --group report",
        "kafka-consumer-groups --describe --group report",
        "kafka-consumer-groups --delete --group report",
        "kafka-share-groups --describe --group report",
    ):
        rig.record("running", line)
    rig.transcript.record("internal topics", *application.internal_topics())
    rig.record("as the application's user", f"{GROUPS} --describe --group report --state", application.login)
    viewer = rig.system.add_user("viewer")
    for step, right in {
        "with another group": Right("DESCRIBE", "GROUP", "another"),
        "with the group": Right("DESCRIBE", "GROUP", "report"),
        "with the internal topics too": Right("DESCRIBE", "TOPIC", "report-"),
        "with all topics": Right("DESCRIBE", "TOPIC", "*"),
    }.items():
        rig.system.grant("viewer", [right])
        rig.system.await_metadata()
        rig.record(step, f"{GROUPS} --describe --group report --state", viewer)
        rig.record(step, f"{GROUPS} --list", viewer, only="report|Exception")


def while_stopped(rig: Rig, application: Application) -> None:
    record_listings(rig, "stopped")
    record_views(rig, "stopped")
    reset = f"{GROUPS} --reset-offsets --group report"
    for line in (
        f"{reset} --all-input-topics --to-earliest --dry-run",
        f"{reset} --input-topic report.orders --shift-by -5 --execute",
        f"{reset} --input-topic report.orders:1 --to-offset 3 --execute",
        f"{reset} --input-topic report.joined --to-earliest --execute",
        f"{reset} --input-topic report.orders --to-datetime 2001-01-01T00:00:00.000 --dry-run --export",
        f"{GROUPS} --delete-offsets --group report --input-topic report.orders:0",
        f"{reset} --all-input-topics --to-latest --execute --delete-internal-topic report-regions-changelog",
        f"{GROUPS} --delete-offsets --group report --all-input-topics",
    ):
        rig.record("stopped", line)
        record_offsets(rig, f"after `{line}`")
    record_topics(rig, application, "after deleting one", 2)


def record_topics(rig: Rig, application: Application, step: str, count: int) -> None:
    rig.system.await_metadata()
    topics = application.internal_topics()
    assert len(topics) == count, topics
    rig.transcript.record(f"internal topics {step}", *topics)


def groups(rig: Rig) -> None:
    application = Application(rig, "report")
    # Without transaction markers, the offsets are the same in every run.
    settings = {"processing.guarantee": "at_least_once"}
    application.start(settings=settings)
    application.process(100)
    await_commits(application)
    while_running(rig, application)
    application.stop()
    application.await_state("Empty", 0)
    while_stopped(rig, application)
    # The application starts from the beginning, and its internal topics are created again.
    line = f"{GROUPS} --reset-offsets --group report --all-input-topics --to-earliest --execute --delete-all-internal-topics"
    rig.record("stopped", line)
    record_topics(rig, application, "after deleting all", 0)
    rig.transcript.record("after the reset", application.outcome(application.start(settings=settings)))
    application.stop()
    application.await_state("Empty", 0)
    record_topics(rig, application, "after a restart", 3)
    rig.record("stopped", f"{GROUPS} --delete --group report --delete-all-internal-topics")
    record_topics(rig, application, "after deleting the group", 0)
    for line in ("--describe", "--delete", "--delete-offsets --input-topic report.orders"):
        rig.record("deleted", f"{GROUPS} {line} --group report")
    rig.record("deleted", "kafka-groups --list", only="report|Exception")


def settings(rig: Rig) -> None:
    configs = "kafka-configs --group tuned"

    rig.record("defaults", f"{configs} --describe --all", only=r"^streams\.")
    for name, (valid, *invalid) in SETTINGS.items():
        for value in (valid, *invalid):
            rig.record("set", f"{configs} --alter --add-config {name}={value}")
    rig.record("set", f"{configs} --alter --add-config streams.unknown=1")
    rig.system.await_metadata()
    rig.record("changed", f"{configs} --describe", only=r"^streams\.")
    rig.record("delete", f"{configs} --alter --delete-config streams.num.standby.replicas")
    rig.system.await_metadata()
    rig.record("deleted", f"{configs} --describe --all", only=r"^streams\.num\.standby")
    rig.record("features", "kafka-features describe", only=r"streams\.version")
    for level in (1, 2):
        rig.record("features", f"kafka-features upgrade --feature streams.version={level} --dry-run")
    rig.record("features", "kafka-features disable --feature streams.version --dry-run")
