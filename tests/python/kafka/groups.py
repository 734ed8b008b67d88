"""Members of groups come, are killed and leave: `python3 groups.py BOOTSTRAP`. Prints `ok` when nothing was lost."""

import json
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, Callable

from common import equal
from confluent_kafka import Consumer, Producer, TopicPartition, libversion
from confluent_kafka.admin import AdminClient, NewTopic

BOOTSTRAP = {"bootstrap.servers": sys.argv[1]}
PARTITIONS = 6
PATIENCE = 30  # seconds
CLASSIC = {"session.timeout.ms": 6000, "heartbeat.interval.ms": 500}
PROTOCOLS: dict[str, dict[str, Any]] = {
    "range": {**CLASSIC, "partition.assignment.strategy": "range"},
    "cooperative": {**CLASSIC, "partition.assignment.strategy": "cooperative-sticky"},
}
if libversion()[1] >= 0x020C0000:
    # KIP-848, for which librdkafka was not ready before.
    PROTOCOLS["server"] = {"group.protocol": "consumer"}

admin = AdminClient(BOOTSTRAP)
changed = threading.Condition()


def wait(condition: Callable[[], bool], members: list["Member"]) -> None:
    with changed:
        happened = changed.wait_for(condition, PATIENCE)
    assert happened, [(member.config, member.holds, len(member.read), member.refused) for member in members]


class Member:
    def __init__(self, topic: str, config: dict[str, Any]) -> None:
        self.config = json.dumps({**BOOTSTRAP, **config})
        self.holds: set[int] = set()
        self.read: list[int] = []
        self.changes = 0
        self.refused: list[str] = []
        command = [sys.executable, "-B", str(Path(__file__).with_name("member.py")), topic, topic, self.config]
        self.process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        threading.Thread(target=self.listen, daemon=True).start()

    def listen(self) -> None:
        for line in self.process.stdout:
            word, *rest = line.split()
            with changed:
                if word == "holds":
                    self.holds = set(map(int, rest))
                    self.changes += 1
                elif word == "read":
                    self.read += map(int, rest)
                else:
                    self.refused += rest
                changed.notify_all()

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()

    def leave(self) -> None:
        self.process.stdin.close()
        equal(self.process.wait(PATIENCE), 0)


def produce(topic: str, values: range) -> None:
    producer = Producer({**BOOTSTRAP, "enable.idempotence": True})
    for value in values:
        producer.produce(topic, str(value), partition=value % PARTITIONS)
    equal(producer.flush(PATIENCE), 0)


def create(topic: str) -> None:
    admin.create_topics([NewTopic(topic, PARTITIONS, 1)])[topic].result(PATIENCE)


def shared(members: list[Member]) -> bool:
    """Whether all members have the same number of partitions, and no partition has two members."""
    share = PARTITIONS // len(members)
    return all(len(one.holds) == share for one in members) and len(set().union(*(one.holds for one in members))) == PARTITIONS


def a_killed_member_loses_nothing(name: str) -> None:
    create(name)
    produce(name, range(600))
    first = Member(name, PROTOCOLS[name])
    wait(lambda: shared([first]), [first])
    members = [first, Member(name, PROTOCOLS[name]), Member(name, PROTOCOLS[name])]
    wait(lambda: shared(members), members)
    produce(name, range(600, 1200))
    members[1].kill()
    produce(name, range(1200, 1800))
    alive = [members[0], members[2]]
    wait(lambda: shared(alive), alive)
    wait(lambda: len({value for member in members for value in member.read}) == 1800, members)
    for member in alive:
        member.leave()
    consumer = Consumer({**BOOTSTRAP, "group.id": name})
    committed = consumer.committed([TopicPartition(name, index) for index in range(PARTITIONS)], PATIENCE)
    equal([one.offset for one in committed], [300] * PARTITIONS)
    consumer.close()


def a_static_member_comes_back_unnoticed(name: str) -> None:
    create(name)
    config = {**PROTOCOLS["range"], "session.timeout.ms": 30_000}
    members = [Member(name, {**config, "group.instance.id": instance}) for instance in ("a", "b")]
    wait(lambda: shared(members), members)
    held, changes = members[0].holds, members[1].changes
    members[0].kill()
    back = Member(name, {**config, "group.instance.id": "a"})
    wait(lambda: bool(back.holds), [back, members[1]])
    equal((back.holds, members[1].changes), (held, changes))
    back.leave()
    members[1].leave()


def a_group_changes_its_protocol_while_it_runs(name: str, classic: str) -> None:
    """Its members are replaced one by one: by those of the new protocol, then by classic ones again."""
    create(name)
    produce(name, range(600))
    members = [Member(name, PROTOCOLS[classic])]
    wait(lambda: shared(members), members)
    # From the second generation on, members say what they had before, and librdkafka's leader repeats it.
    members.append(Member(name, PROTOCOLS[classic]))
    wait(lambda: shared(members), members)
    everybody, written = [*members], 600
    for protocol in ("server", "server", classic, classic):
        members.append(Member(name, PROTOCOLS[protocol]))
        everybody.append(members[-1])
        wait(lambda: shared(members), members)
        produce(name, range(written, written + 300))
        written += 300
        members.pop(0).leave()
        wait(lambda: shared(members), members)
    wait(lambda: len({value for member in everybody for value in member.read}) == written, everybody)
    for member in members:
        member.leave()


def a_replaced_topic_is_revoked_before_it_is_assigned(name: str) -> None:
    """librdkafka compares assignments by name, so it would otherwise keep its position in the old topic."""
    create(name)
    member = Member(name, PROTOCOLS["server"])
    for _ in range(3):
        wait(lambda: shared([member]), [member])
        changes = member.changes
        admin.delete_topics([name])[name].result(PATIENCE)
        create(name)
        wait(lambda: member.changes >= changes + 2, [member])
    member.leave()


with ThreadPoolExecutor() as pool:
    started = [pool.submit(a_killed_member_loses_nothing, name) for name in PROTOCOLS]
    started.append(pool.submit(a_static_member_comes_back_unnoticed, "static"))
    if "server" in PROTOCOLS:
        started.append(pool.submit(a_replaced_topic_is_revoked_before_it_is_assigned, "replaced"))
        for classic in ("range", "cooperative"):
            started.append(pool.submit(a_group_changes_its_protocol_while_it_runs, f"from-{classic}", classic))
    for one in started:
        one.result()
print("ok")
