"""Every copy of a log loses an abort marker, and nothing aborted may be committed: `lost_marker.py PROGRAMS [SCENARIO...]`.

It needs root and `confluent-kafka`, and `tests/python/bucket` in `PYTHONPATH`."""

import contextlib
import json
import re
import struct
import sys
import time
import uuid
import zlib
from collections.abc import Callable, Sequence
from pathlib import Path

from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition
from local_cluster import Cluster, Node, enter_namespaces
from processes import PATIENCE_S, scenario_directory, wait_until


def done(cluster: Cluster, *arguments: str) -> str:
    result = cluster.cli(*arguments)
    assert result.returncode == 0, (arguments, result.stdout, result.stderr)
    return result.stdout


def report(cluster: Cluster, pattern: str) -> re.Match[str]:
    """Waits until `cluster health` says this."""
    deadline = time.monotonic() + PATIENCE_S
    while True:
        text = " ".join(cluster.cli("cluster", "health", "--wait=1s").stdout.split())
        if found := re.search(pattern, text):
            return found
        assert time.monotonic() < deadline, text


def stored_report(cluster: Cluster) -> Path:
    path = cluster.nodes[0].data / report(cluster, "let it commit by deleting the file `(.*?)`")[1]
    while not path.exists():
        report(cluster, "may have lost its abort marker")
    return path


def batch_positions(segment: Path) -> list[int]:
    data, at, found = segment.read_bytes(), 0, []
    while at + 12 <= len(data) and (length := struct.unpack_from(">I", data, at + 8)[0]):
        found.append(at)
        at += 12 + length
    return found


def id_of(cluster: Cluster, topic: str) -> str:
    return str(json.loads(done(cluster, "topic", "describe", topic, "--output=json"))["topics"][0]["id"])


def lose_checkpoints_of(node: Node, topic: str, topic_id: str) -> None:
    """Leaves one topic's logs as a lost `checkpoint` file does. Deleting that would also fence all producers."""
    path, key = node.data / "checkpoint", uuid.UUID(topic_id).bytes
    content = path.read_bytes()[:-4]
    assert key in content
    content = content.replace(key, key[::-1])
    path.write_bytes(content + struct.pack(">I", zlib.crc32(content)))
    (node.data / "clean").unlink()
    for segment in node.data.glob(f"topics/{topic}/*/*.log"):
        segment.with_name("checkpoint-lost").touch()


def lose_last_batches(cluster: Cluster, topic: str, count: int) -> None:
    """Restarts node 1 without the topic's checkpoints, and without the end of its longest log."""
    node, topic_id = cluster.nodes[0], id_of(cluster, topic)
    node.stop()
    lose_checkpoints_of(node, topic, topic_id)
    cut(max(node.data.glob(f"topics/{topic}/*/*.log"), key=lambda it: len(batch_positions(it))), -count)
    node.start()
    report(cluster, "may have lost its abort marker")


def cut(segment: Path, batch: int) -> None:
    data, at = segment.read_bytes(), batch_positions(segment)[batch]
    segment.write_bytes(data[:at] + bytes(len(data) - at))


def lose_checkpoints(cluster: Cluster, topic: str = "orders", orders_cut_at: Sequence[int] = ()) -> None:
    """Restarts all nodes without the topic's checkpoints, and each without the batches from its number on."""
    topic_id = id_of(cluster, topic)
    for node in cluster.nodes:
        node.stop()
    for node, batch in zip(cluster.nodes, orders_cut_at, strict=False):
        cut(next(node.data.glob("topics/orders/0/*.log")), batch)
    for node in cluster.nodes:
        lose_checkpoints_of(node, topic, topic_id)
        node.start()
    report(cluster, "may lack its newest records")
    deadline = time.monotonic() + PATIENCE_S
    while any(any(node.data.rglob("checkpoint-lost")) or not any(node.data.rglob("incomplete")) for node in cluster.nodes):
        assert time.monotonic() < deadline


def accept(nodes: Sequence[Node]) -> None:
    """Accepts their incomplete logs, which decides no transaction."""
    for node in nodes:
        for marker in list(node.data.rglob("incomplete")):
            marker.unlink(missing_ok=True)


def abort_as_reported(cluster: Cluster, partition: str) -> None:
    done(cluster, *report(cluster, f"{partition}: the open transaction .*?`tidemark (txn hanging .*?)`")[1].split(), "--yes")


def producer(cluster: Cluster, name: str = "bank") -> Producer:
    settings = {"transactional.id": name, "transaction.timeout.ms": 600_000, "reconnect.backoff.max.ms": 500}
    made = Producer({**cluster.client, **settings})
    made.init_transactions(PATIENCE_S)
    return made


def begin(writer: Producer, value: str) -> None:
    writer.begin_transaction()
    writer.produce("orders", value, partition=0)
    writer.flush(PATIENCE_S)


def write_and_abort(cluster: Cluster) -> Producer:
    writer = producer(cluster)
    begin(writer, "first")
    writer.commit_transaction(PATIENCE_S)
    begin(writer, "aborted")
    writer.abort_transaction(PATIENCE_S)
    assert committed(cluster) == ["first"]
    return writer


def committed(cluster: Cluster) -> list[str]:
    """Waits until all records are decided."""

    def end(isolation: str) -> int:
        with contextlib.closing(Consumer({**cluster.client, "group.id": "ends", "isolation.level": isolation})) as consumer:
            return int(consumer.get_watermark_offsets(TopicPartition("orders", 0), PATIENCE_S)[1])

    wait_until("the last stable offset", lambda: end("read_committed") == end("read_uncommitted"))
    return done(cluster, "consume", "orders", "--read-committed", "--exit-at-end").split()


def commit_after_refusals(writer: Producer, value: str) -> None:
    for _ in range(3):
        try:
            begin(writer, value)
            writer.commit_transaction(PATIENCE_S)
            return
        except KafkaException as error:
            assert error.args[0].txn_requires_abort(), error
            writer.abort_transaction(PATIENCE_S)
    raise AssertionError("the producer is still refused")


def a_restarted_producer_ends_it(cluster: Cluster) -> None:
    write_and_abort(cluster)
    lose_last_batches(cluster, "orders", 1)
    commit_after_refusals(producer(cluster), "next")
    assert committed(cluster) == ["first", "next"]


def lose_the_checkpoint_file(cluster: Cluster, lost_batches: int) -> None:
    node = cluster.nodes[0]
    node.stop()
    (node.data / "checkpoint").unlink()
    cut(next(node.data.glob("topics/orders/0/*.log")), -lost_batches)
    node.start()


def a_coordinator_without_its_checkpoint_refuses_the_commit(cluster: Cluster) -> None:
    writer = write_and_abort(cluster)
    begin(writer, "lost")
    lose_the_checkpoint_file(cluster, lost_batches=2)
    try:
        writer.commit_transaction(PATIENCE_S)
    except KafkaException as error:
        assert error.args[0].fatal(), error
    else:
        raise AssertionError("the producer is not fenced")
    assert re.search("ERROR.*aborting an open transaction.*transactional_id=.bank", cluster.nodes[0].output())
    commit_after_refusals(producer(cluster), "next")
    assert committed(cluster) == ["first", "next"]


def a_producer_with_a_new_id_leaves_it_to_the_operator(cluster: Cluster) -> None:
    write_and_abort(cluster)
    lose_the_checkpoint_file(cluster, lost_batches=1)
    commit_after_refusals(producer(cluster), "next")
    abort_as_reported(cluster, "orders/0")
    assert committed(cluster) == ["first", "next"]


def the_commit_of_a_lost_transaction_waits(cluster: Cluster) -> None:
    writer = write_and_abort(cluster)
    begin(writer, "lost")
    lose_last_batches(cluster, "orders", 2)
    writer.commit_transaction(PATIENCE_S)
    # Neither accepting the loss nor a restart lets the commit pass.
    stored_report(cluster)
    node = cluster.nodes[0]
    node.stop()
    for marker in list(node.data.rglob("*incomplete")):
        marker.unlink()
    node.start()
    abort_as_reported(cluster, "orders/0")
    # The sequence numbers of the old producer are ahead of the log.
    commit_after_refusals(producer(cluster), "next")
    assert committed(cluster) == ["first", "next"]


def an_intact_transaction_commits_once_it_is_released(cluster: Cluster) -> None:
    writer = write_and_abort(cluster)
    begin(writer, "intact")
    done(cluster, "produce", "orders", "--value=lost")
    lose_last_batches(cluster, "orders", 1)
    writer.commit_transaction(PATIENCE_S)
    stored_report(cluster).unlink()
    assert committed(cluster) == ["first", "intact"]


def a_move_takes_the_doubt_along(cluster: Cluster) -> None:
    writer = write_and_abort(cluster)
    begin(writer, "lost")
    lose_last_batches(cluster, "orders", 2)
    done(cluster, "partition", "move", "orders", "--to=2", "--yes")
    report(cluster, "was incomplete when it was moved")
    cluster.nodes[1].stop()
    cluster.nodes[1].start()
    writer.commit_transaction(PATIENCE_S)
    abort_as_reported(cluster, "broker 2: orders/0")
    assert committed(cluster) == ["first"]


def aborted_offsets_stay_aborted(cluster: Cluster) -> None:
    done(cluster, "topic", "create", "input", "--partitions=2")
    group = Consumer({**cluster.client, "group.id": "billing"})

    def send(writer: Producer, partition: int, offset: int) -> None:
        writer.begin_transaction()
        offsets = [TopicPartition("input", partition, offset)]
        writer.send_offsets_to_transaction(offsets, group.consumer_group_metadata(), PATIENCE_S)

    def stable() -> list[int]:
        return [it.offset for it in group.committed([TopicPartition("input", 0), TopicPartition("input", 1)], PATIENCE_S)]

    writer = producer(cluster)
    send(writer, 0, 10)
    writer.commit_transaction(PATIENCE_S)
    send(writer, 0, 90)
    writer.abort_transaction(PATIENCE_S)
    # A fetch of offsets would append a record after the abort.
    while "aborted" not in done(cluster, "txn", "list"):
        cluster.check_running()
    lose_last_batches(cluster, "__groups", 1)
    try:
        send(writer, 1, 5)
    except KafkaException as error:
        assert not error.args[0].retriable(), error
        writer = producer(cluster)
        send(writer, 1, 5)
    writer.commit_transaction(PATIENCE_S)
    assert stable() == [10, 5]
    group.close()


def replicate(cluster: Cluster) -> None:
    done(cluster, "partition", "move", "orders", "--to=1,2,3", "--yes")
    done(cluster, "topic", "alter", "orders", "--set=min_insync_replicas=2", "--yes")


def elect_uncleanly(cluster: Cluster) -> None:
    deadline = time.monotonic() + PATIENCE_S
    while cluster.cli("partition", "elect", "orders", "--unclean", "--yes", "--timeout=3s").returncode:
        assert time.monotonic() < deadline


def a_restarted_follower_knows_of_the_doubt(cluster: Cluster) -> None:
    replicate(cluster)
    writer = write_and_abort(cluster)
    begin(writer, "lost")
    lose_checkpoints(cluster, orders_cut_at=(3, 3, 3))
    accept(cluster.nodes)
    leader = cluster.nodes[int(report(cluster, r"broker (\d): orders/0: the open transaction")[1]) - 1]
    others = [node for node in cluster.nodes if node is not leader]
    for node in cluster.nodes:
        node.stop()
    for node in others:
        node.start()
    elect_uncleanly(cluster)
    leader.start()
    report(cluster, "orders/0: the open transaction")
    writer.commit_transaction(PATIENCE_S)
    abort_as_reported(cluster, "orders/0")
    commit_after_refusals(producer(cluster), "next")
    assert committed(cluster) == ["first", "next"]


def the_doubt_outlasts_a_failed_abort_and_a_change_of_leader(cluster: Cluster) -> None:
    replicate(cluster)
    done(cluster, "topic", "alter", "orders", "--set=min_insync_replicas=3", "--yes")
    writer = write_and_abort(cluster)
    begin(writer, "lost")
    lose_checkpoints(cluster, orders_cut_at=(3, 3, 3))
    accept(cluster.nodes)
    found = report(cluster, r"broker (\d): orders/0: the open transaction .*?`tidemark (txn hanging .*?)`")
    writer.commit_transaction(PATIENCE_S)
    successor = int(found[1]) % 3 + 1
    cluster.nodes[successor - 1].stop()
    deadline = time.monotonic() + PATIENCE_S
    while "is not aborted in orders/0" not in (result := cluster.cli(*found[2].split(), "--yes", "--timeout=3s")).stderr:
        assert time.monotonic() < deadline, result
    cluster.nodes[successor - 1].start()
    # Other producers do not wait for the operator.
    done(cluster, "produce", "orders", "--value=other", f"--timeout={PATIENCE_S}s")
    done(cluster, "partition", "move", "orders", f"--to={successor}", "--yes")
    abort_as_reported(cluster, f"broker {successor}: orders/0")
    assert committed(cluster) == ["first", "other"]


def an_unclean_election_commits_nothing_that_was_aborted(cluster: Cluster) -> None:
    leader, stale, _ = cluster.nodes
    writer = producer(cluster)
    begin(writer, "first")
    writer.commit_transaction(PATIENCE_S)
    begin(writer, "aborted")
    done(cluster, "partition", "move", "orders", "--to=1,2", "--yes")
    done(cluster, "topic", "alter", "orders", "--set=min_insync_replicas=1", "--yes")
    stale.stop()
    writer.abort_transaction(PATIENCE_S)
    begin(writer, "lost")
    leader.stop()
    stale.start()
    report(cluster, "no leader can be elected for orders/0")
    elect_uncleanly(cluster)
    writer.commit_transaction(PATIENCE_S)
    abort_as_reported(cluster, "broker 2: orders/0")
    assert committed(cluster) == ["first"]


def an_accepted_log_confirms_no_longer_one(cluster: Cluster) -> None:
    replicate(cluster)
    done(cluster, "topic", "alter", "orders", "--set=min_insync_replicas=3", "--yes")
    writer = write_and_abort(cluster)
    begin(writer, "lost")
    # The first log lacks the aborted transaction as a whole, and the others only its marker.
    lose_checkpoints(cluster, orders_cut_at=(2, 3, 3))
    accept(cluster.nodes[:1])
    report(cluster, "broker [23]: orders/0: the open transaction")
    accept(cluster.nodes[1:])
    writer.commit_transaction(PATIENCE_S)
    abort_as_reported(cluster, "orders/0")
    assert committed(cluster) == ["first"]


def the_target_of_a_move_is_confirmed_by_its_source(cluster: Cluster, is_accepted: bool = False) -> None:
    writer, target = producer(cluster), cluster.nodes[1]
    writer.begin_transaction()
    for _ in range(40):
        writer.produce("orders", "x" * 100_000, partition=0)
        writer.flush(PATIENCE_S)
    done(cluster, "partition", "move", "orders", "--to=2", "--throttle=1MiB", "--yes", "--no-wait")
    while not any(batch_positions(it) for it in target.data.glob("topics/orders/0/*.log")):
        cluster.check_running()
    target.stop()
    (target.data / "checkpoint").unlink()
    target.start()
    if is_accepted:
        accept([target])
    done(cluster, "partition", "move", "orders", "--to=2", "--yes")
    cluster.await_health()
    writer.commit_transaction(PATIENCE_S)
    assert len(committed(cluster)) == 40


def the_accepted_target_of_a_move_is_confirmed_too(cluster: Cluster) -> None:
    the_target_of_a_move_is_confirmed_by_its_source(cluster, is_accepted=True)


def a_log_that_has_led_since_its_acceptance_confirms_no_other(cluster: Cluster) -> None:
    replicate(cluster)
    done(cluster, "topic", "alter", "orders", "--set=min_insync_replicas=3", "--yes")
    writer = write_and_abort(cluster)
    begin(writer, "lost")
    topic_id = id_of(cluster, "orders")
    lose_checkpoints(cluster, orders_cut_at=(2, 2, 3))
    *short, long = cluster.nodes
    long.stop()
    accept(short)
    deadline = time.monotonic() + PATIENCE_S
    while not (leaders := [node for node in short if not (node.data / f"damaged/{topic_id}-0.transactions").exists()]):
        assert time.monotonic() < deadline
    for node in short:
        node.kill()
    leaders[0].start()
    long.start()
    # Until both have registered again, health reports the leader from before the restart.
    deadline = time.monotonic() + PATIENCE_S
    while not (leaders[0].is_ready() and long.is_ready()):
        assert time.monotonic() < deadline
    report(cluster, "acks=all: orders/0")
    next(node for node in short if node is not leaders[0]).start()
    cluster.await_health()
    writer.commit_transaction(PATIENCE_S)
    assert committed(cluster) == ["first"]


def commits_of_offsets_wait_after_all_replicas_lost_their_checkpoints(cluster: Cluster) -> None:
    group = Consumer({**cluster.client, "group.id": "billing", "reconnect.backoff.max.ms": 500})
    group.commit(offsets=[TopicPartition("orders", 0, 10)], asynchronous=False)
    writers = [producer(cluster, name) for name in ("bank", "shop")]
    for writer in writers:
        writer.begin_transaction()
        writer.send_offsets_to_transaction([TopicPartition("orders", 0, 90)], group.consumer_group_metadata(), PATIENCE_S)
    cluster.await_health()
    lose_checkpoints(cluster, "__groups")
    accept(cluster.nodes)
    for writer in writers:
        writer.commit_transaction(PATIENCE_S)
    abort_as_reported(cluster, r"__groups/\d+")
    cluster.await_health()
    assert [it.offset for it in group.committed([TopicPartition("orders", 0)], PATIENCE_S)] == [10]
    group.close()


SCENARIOS: dict[Callable[[Cluster], None], int] = {
    a_restarted_producer_ends_it: 1,
    a_coordinator_without_its_checkpoint_refuses_the_commit: 1,
    a_producer_with_a_new_id_leaves_it_to_the_operator: 1,
    the_commit_of_a_lost_transaction_waits: 1,
    an_intact_transaction_commits_once_it_is_released: 1,
    aborted_offsets_stay_aborted: 1,
    a_move_takes_the_doubt_along: 3,
    a_restarted_follower_knows_of_the_doubt: 3,
    the_doubt_outlasts_a_failed_abort_and_a_change_of_leader: 3,
    an_unclean_election_commits_nothing_that_was_aborted: 3,
    an_accepted_log_confirms_no_longer_one: 3,
    the_target_of_a_move_is_confirmed_by_its_source: 3,
    the_accepted_target_of_a_move_is_confirmed_too: 3,
    a_log_that_has_led_since_its_acceptance_confirms_no_other: 3,
    commits_of_offsets_wait_after_all_replicas_lost_their_checkpoints: 3,
}


def main() -> None:
    enter_namespaces()
    by_name = {scenario.__name__: scenario for scenario in SCENARIOS}
    for scenario in [by_name[name] for name in sys.argv[2:] or by_name]:
        size = SCENARIOS[scenario]
        with scenario_directory() as directory, Cluster(Path(sys.argv[1]).resolve(), directory, directory, size) as cluster:
            for node in cluster.nodes:
                node.start()
            cluster.await_health()
            done(cluster, "topic", "create", "orders", "--partitions=1", "--replication-factor=1")
            done(cluster, "partition", "move", "orders", "--to=1", "--yes")
            scenario(cluster)
    print("ok")


if __name__ == "__main__":
    main()
