"""A former primary adopts the topics of its standby. Prints `ok` at the end.

    fail_back.py PROGRAMS SCENARIO

It needs confluent-kafka and tests/python/bucket on the module path.
"""

import shutil
import signal

from confluent_kafka import Producer
from processes import PATIENCE_S, wait_until
from standby_state import Cluster, main


def lost_records(east: Cluster, west: Cluster) -> None:
    """The primary has records that the standby never got, and an open transaction."""
    east.run("topic create diverged emptied open -p 1")
    west.run("mirror start east")
    producer = Producer({"bootstrap.servers": east.address, "transactional.id": "shop", "log_level": 0})
    producer.init_transactions(PATIENCE_S)
    producer.begin_transaction()
    producer.produce("open", b"undecided")
    producer.flush()
    wait_until("the open transaction", lambda: west.run("consume open -e --read-uncommitted") == "undecided\n")
    west.run("mirror promote east --force --yes")
    for topic in ("diverged", "emptied"):
        east.run(f"produce {topic}", "lost\n")
        west.run(f"produce {topic} --value first")
        west.run(f"produce {topic} --value second")
    east.run("topic trim emptied --before end --yes")

    east.says("mirror start west --adopt --yes", "open: has an open transaction here", 4)
    producer.abort_transaction(PATIENCE_S)
    east.says("mirror start west --adopt --yes --exclude open", "diverged: the source does not continue")
    wait_until("both halts", lambda: east.findings("problems").count("has stopped") == 2)
    east.says("mirror check west --exclude open", "blocks a planned promotion: diverged/0 has stopped")
    east.says("mirror promote west --dry-run", "emptied/0 has stopped", 4)
    east.says("mirror delete west --dry-run", "diverged does not follow the source")
    east.says("mirror promote west --force --dry-run", "warning: diverged/0 has stopped")


def spanning_transaction(east: Cluster, west: Cluster) -> None:
    """The standby has a transaction's records and aborts them, while the primary has committed them."""
    east.run("topic create orders -p 1")
    east.run("produce orders", "both\n")
    west.run("mirror start east")
    producer = Producer({"bootstrap.servers": east.address, "transactional.id": "shop", "log_level": 0})
    producer.init_transactions(PATIENCE_S)
    producer.begin_transaction()
    producer.produce("orders", b"paid")
    producer.flush()
    wait_until("the open transaction", lambda: west.run("consume orders -e --read-uncommitted") == "both\npaid\n")
    west.run("mirror promote east --force --yes")
    producer.commit_transaction(PATIENCE_S)
    (replaced,) = east.json(f"mirror failback west --yes --export-dir {east.directory / 'lost'}")["replaced"]
    east.run(f"topic import {replaced['file']} lost")
    assert "paid" in east.run("consume lost -e").split()


def deleted_state(east: Cluster, west: Cluster) -> None:
    """What was deleted on the promoted standby stays on the primary, and is listed in time."""
    east.run("topic create jobs -p 1")
    east.run("produce jobs", "one\n")
    east.run("consume jobs --group indexer -n 1")
    east.work("mailer", more="-n 1")
    east.register("jobs-value", "Job", {"id": "long"})
    west.run("mirror start east")
    west.run("mirror promote east")
    west.run("group delete indexer mailer --yes")
    for option in ("", "--permanent"):
        west.run(f"schema delete jobs-value --yes {option}")
    east.run("mirror start west --adopt --yes")
    wait_until("the copy", lambda: east.call("mirror promote west --dry-run").returncode == 0)
    warnings = " ".join(east.json("mirror promote west --dry-run")["warnings"])
    assert all(f'"{name}"' in warnings for name in ("indexer", "mailer", "jobs-value")), warnings


def known_problems(east: Cluster, west: Cluster) -> None:
    """A forced promotion reports what the mirror had found before its source was lost."""
    east.run("topic create orders")
    west.register("people-value", "Person", {"age": "long"})
    west.run("mirror start east --allow-id-overlap")
    east.register("orders-value", "Order", {"id": "long"})
    wait_until("the conflict", lambda: "decoded wrongly" in west.findings("problems"))
    east.kill()
    wait_until("the outage", lambda: west.findings("problems").startswith("cannot connect"))
    west.says("mirror promote east --force --yes", "decoded wrongly")


def snapshot(east: Cluster, west: Cluster) -> None:
    """The source is put back to a snapshot of its disk, with the same ids and epochs, while the copy is stalled."""
    east.run("topic create orders -p 1")
    west.run("mirror start east")
    east.kill()
    shutil.copytree(east.directory / "east", east.directory / "snapshot")
    east.start()
    east.run("produce orders --value old")
    wait_until("the copy", lambda: west.run("consume orders -e") == "old\n")
    west.process.send_signal(signal.SIGSTOP)
    east.kill()
    shutil.rmtree(east.directory / "east")
    (east.directory / "snapshot").rename(east.directory / "east")
    east.start()
    for value in ("new", "newer"):
        east.run(f"produce orders --value {value}")
    west.process.send_signal(signal.SIGCONT)
    wait_until("the halt", lambda: "has stopped" in west.findings("problems") or "newer" in west.run("consume orders -e"))
    assert west.run("consume orders -e") == "old\n"


def users(east: Cluster, west: Cluster) -> None:
    """Users and ACLs that a mirror has copied follow the source again after a promotion and an adoption."""
    east.run("topic create orders")
    east.run("user create mirror --password --admin", "password-of-the-mirror")
    for user in ("former", "leaked", "demoted"):
        east.run(f"user create {user} --password --consume orders", "the-old-password")
    east.describe_with_login()
    west.run("mirror start east --access")
    west.run("mirror promote east")
    west.run("user create local --password", "the-old-password")
    west.says("mirror start east --access --adopt --yes", 'users, which stay; delete those that it has deleted: "local"')
    east.run("user delete former --yes")
    east.run("user password leaked --password", "the-new-password")
    east.run("user revoke demoted --consume orders")
    west.run("mirror promote east --keep-local-access")
    assert west.logs_in("leaked", "the-new-password") and not west.logs_in("former", "the-old-password")
    assert west.call("user can demoted read orders").stdout.startswith("no")


if __name__ == "__main__":
    main(lost_records, spanning_transaction, deleted_state, known_problems, snapshot, users)
