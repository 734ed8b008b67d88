"""Where Tidemark may differ from Kafka. docs/kafka.md must describe each entry."""

import re
from typing import NamedTuple


class Difference(NamedTuple):
    """In the steps whose `SCENARIO: STEP` matches `step`, Tidemark has `tidemark` where Kafka's lines match `kafka`."""

    step: str
    kafka: str
    tidemark: str
    reason: str

    def apply(self, lines: list[str]) -> list[str]:
        """Lines that become empty are dropped."""
        return [line for line in re.sub(self.kafka, self.tidemark, "\n".join(lines), flags=re.MULTILINE).splitlines() if line]


KAFKA_FAILS_WITH_ENDPOINT = "Kafka 4.4 fails to build the response for a member with an endpoint while topics do not fit."

ALLOWED = [
    Difference(
        step="it stays missing, with application.server",
        kafka="UnknownServerException",
        tidemark="MissingSourceTopicException\nnames never.customers",
        reason=KAFKA_FAILS_WITH_ENDPOINT,
    ),
    Difference(
        step="sources of 3 and 4 partitions, with application.server",
        kafka="UnknownServerException",
        tidemark="TopologyException\nnames uneven.orders\nnames uneven.customers",
        reason=KAFKA_FAILS_WITH_ENDPOINT,
    ),
    Difference(
        step="a changelog with too few partitions, with application.server",
        kafka="UnknownServerException",
        tidemark="TopologyException\nnames narrow-totals-changelog",
        reason=KAFKA_FAILS_WITH_ENDPOINT,
    ),
    Difference(
        step="kafka-features disable",
        kafka=r"exit code 0\nstreams.version can be disabled\.",
        tidemark="exit code 1\n1 out of 1 operation(s) failed.\nCan not disable streams.version",
        reason="Feature levels are fixed.",
    ),
    Difference(
        step="kafka-features describe",
        kafka="SupportedMinVersion: 0",
        tidemark="SupportedMinVersion: 1",
        reason="Feature levels are fixed.",
    ),
    Difference(
        step="changed-topology: in the empty group",
        kafka="InvalidRequestException",
        tidemark="running",
        reason="A new version of an application keeps its offsets.",
    ),
    Difference(
        step=r"streams.heartbeat.interval.ms=55000|streams.num.standby.replicas=3",
        kafka=r"(?s).+",
        tidemark="exit code 0\nCompleted updating config for group tuned.",
        reason="The bounds of the settings are wider.",
    ),
    Difference(
        step="changed: kafka-configs",
        kafka=r"(?s)interval.ms=6000(.*)replicas=2",
        tidemark=r"interval.ms=55000\1replicas=3",
        reason="The bounds of the settings are wider.",
    ),
]
