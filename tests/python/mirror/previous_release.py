"""Upgrades a standby from the previous release in each phase of a mirror, and mixes the commands of both releases.

    previous_release.py PROGRAMS PREVIOUS_PROGRAMS [SCENARIO...]

It needs tests/python/bucket on the module path.
"""

import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from processes import PATIENCE_S, environment, wait_until
from standby_state import Cluster


@contextmanager
def commands_of(cluster: Cluster, programs: Path) -> Iterator[None]:
    """Runs the commands of another release than the broker's."""
    own, cluster.programs = cluster.programs, programs
    yield
    cluster.programs = own


def upgrade(cluster: Cluster, programs: Path) -> None:
    cluster.kill()
    cluster.programs = programs
    cluster.start()


def await_values(cluster: Cluster, *values: str) -> None:
    wait_until(f"{values} on {cluster.name}", lambda: cluster.call("consume orders -e").stdout.split() == list(values))


def may_write(cluster: Cluster, user: str) -> bool:
    return cluster.call(f"user can {user} write orders --token").stdout.startswith("yes")


def assert_serves(cluster: Cluster, *values: str) -> None:
    cluster.run("produce orders --value last")
    await_values(cluster, *values, "last")
    assert cluster.run("consume orders --group billing -n 1").split() == ["two"]


def start_standby(east: Cluster, west: Cluster) -> None:
    east.run("topic create orders -p 1")
    east.run("produce orders", "one\ntwo\n")
    east.run("group seek billing orders --to 1 --yes")
    for user in ("shop", "eve"):
        east.run(f"user grant {user} --token --produce orders")
    west.run("mirror start east --access")
    await_values(west, "one", "two")
    wait_until("the offsets and ACLs", lambda: "billing" in west.run("group list -o name") and may_write(west, "eve"))


def fence(east: Cluster, west: Cluster) -> None:
    for user in ("shop", "eve"):
        east.run(f"user revoke {user} --token --produce orders")
    wait_until("the fence", lambda: not may_write(west, "shop") and not may_write(west, "eve"))


def while_copying(east: Cluster, west: Cluster, programs: Path) -> None:
    """No new blocker stops a stored mirror, or keeps either command from changing its options."""
    start_standby(east, west)
    upgrade(west, programs)
    east.run("produce orders --value three")
    await_values(west, "one", "two", "three")
    west.run("mirror alter east --throttle 10MB")
    with commands_of(west, east.programs):
        west.run("mirror alter east --unset throttle")
    west.run("mirror promote east")
    assert_serves(west, "one", "two", "three")


def after_a_fence(east: Cluster, west: Cluster, programs: Path) -> None:
    """No mix of command and broker gives a user its writes back unasked."""
    start_standby(east, west)
    fence(east, west)
    with commands_of(west, programs):
        west.run("mirror promote east --timeout 10s", code=4)
    upgrade(west, programs)
    with commands_of(west, east.programs):
        west.says("mirror promote east --timeout 10s", "--restore-writes", 4)
    west.says("mirror promote east", "--restore-writes", 4)
    west.run("mirror promote east --restore-writes shop")
    assert may_write(west, "shop") and not may_write(west, "eve")
    assert_serves(west, "one", "two")


def during_an_adoption(east: Cluster, west: Cluster, programs: Path) -> None:
    """The new command begins a fail-back on the old broker, which is upgraded while its topic is diverged."""
    start_standby(east, west)
    west.run("mirror promote east")
    east.run("produce orders --value lost")
    west.run("produce orders --value three")
    west.run("user revoke eve --token --produce orders")
    with commands_of(east, programs):
        east.says("mirror failback west --yes", "--export-dir", 4)
    upgrade(east, programs)
    east.says("mirror failback west --yes --export-dir lost", "--keep-local-access", 4)
    (file,) = (east.directory / "lost").iterdir()
    east.run(f"topic import {file} lost")
    assert east.run("consume lost -e").split() == ["lost"]
    east.run("user revoke eve --token --produce orders")
    east.run("mirror failback west --yes")
    assert may_write(east, "shop") and not may_write(east, "eve")
    assert_serves(east, "one", "two", "three")


def while_promoting(east: Cluster, west: Cluster, programs: Path) -> None:
    """`--new-cluster` leaves every copy in the phase `Promoting`."""
    start_standby(east, west)
    west.kill()
    flags = [f"--{name}={value}" for name, value in west.flags.items()]
    command = [str(west.programs / "tidemarkd"), *flags, "--new-cluster=drill"]
    subprocess.run(command, cwd=west.directory, env=environment({}), check=True, capture_output=True, timeout=PATIENCE_S)
    upgrade(west, programs)
    wait_until("the end of the promotion", lambda: "no mirrors" in west.call("mirror status").stdout)
    assert_serves(west, "one", "two")


def after_a_promotion(east: Cluster, west: Cluster, programs: Path) -> None:
    """The source still runs the release that has promoted it."""
    start_standby(east, west)
    west.run("mirror promote east")
    west.run("produce orders --value three")
    upgrade(east, programs)
    east.run("mirror failback west --yes --allow-open")
    east.says("mirror failback west --yes", "nothing is left to do")
    assert_serves(east, "one", "two", "three")


def after_a_promotion_below_level_5(east: Cluster, west: Cluster, programs: Path) -> None:
    """Such a promotion has left no record."""
    start_standby(east, west)
    west.run("mirror promote east")
    east.run("produce orders --value lost")
    west.run("produce orders --value three")
    for cluster in (east, west):
        upgrade(cluster, programs)
    east.says("mirror failback west --yes --allow-open", "`tidemark mirror start west --adopt`", 4)
    east.run("mirror start west --adopt --allow-open")
    east.run("mirror failback west --yes --export-dir lost")
    assert_serves(east, "one", "two", "three")


SCENARIOS = (
    while_copying,
    after_a_fence,
    during_an_adoption,
    while_promoting,
    after_a_promotion,
    after_a_promotion_below_level_5,
)


def main() -> None:
    programs, previous = (Path(it).resolve() for it in sys.argv[1:3])
    by_name = {it.__name__: it for it in SCENARIOS}
    for scenario in [by_name[name] for name in sys.argv[3:]] or SCENARIOS:
        with tempfile.TemporaryDirectory() as directory:
            east, west = (Cluster(it, Path(directory), previous, is_secured=False) for it in ("east", "west"))
            if scenario is after_a_promotion_below_level_5:
                west.flags["initial-feature-level"] = "4"
            with east.stack, west.stack:
                east.start()
                west.start()
                scenario(east, west, programs)
        print(f"{scenario.__name__}: ok", flush=True)


if __name__ == "__main__":
    main()
