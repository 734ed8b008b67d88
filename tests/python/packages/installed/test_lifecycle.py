"""Starting, controlling and stopping clusters. This file also runs on the oldest supported Python."""

import os
import signal
import socket
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any
from urllib.request import urlopen

import pytest
from tidemark import Cluster, TidemarkError, start


def is_gone(cluster: Cluster) -> bool:
    return not any(os.path.exists(path) for path in [cluster.data_dir, *(f"/proc/{node.pid}" for node in cluster.nodes)])


def supervisor_of(cluster: Cluster) -> int:
    return int(Path(f"/proc/{cluster.nodes[0].pid}/stat").read_text().rpartition(")")[2].split()[1])


@pytest.fixture
def script(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A file to write a substitute for `tidemarkd` to."""
    for name in ("tidemarkd", "tidemark"):
        (tmp_path / name).touch(0o755)
    monkeypatch.setenv("TIDEMARK_BINARIES", str(tmp_path))
    return tmp_path / "tidemarkd"


def test_stop_removes_everything_once() -> None:
    descriptors = os.listdir("/proc/self/fd")
    with start(3) as cluster:
        assert cluster.bootstrap_servers == ",".join(node.address for node in cluster.nodes)
        assert not is_gone(cluster)
        cluster.stop()
        assert is_gone(cluster) and not any(node.running for node in cluster.nodes)
    assert len(os.listdir("/proc/self/fd")) <= len(descriptors)
    with pytest.raises(TidemarkError, match="is stopped"):
        cluster.kill(1)
    with pytest.raises(TidemarkError, match="is stopped"):
        cluster.cli("topic", "list")


def test_a_paused_node_is_silent_until_it_is_resumed(tidemark_cluster: Cluster) -> None:
    paused = tidemark_cluster.pause(1)
    assert paused.paused and paused.running and tidemark_cluster.nodes[0] == paused
    with pytest.raises((TimeoutError, socket.timeout)):
        urlopen(f"{paused.url}/subjects", timeout=0.5)
    assert urlopen(f"{tidemark_cluster.schema_registry_url}/subjects", timeout=60).read() == b"[]"
    assert not tidemark_cluster.resume(paused).paused
    assert urlopen(f"{paused.url}/subjects", timeout=60).read() == b"[]"
    assert tidemark_cluster.pause_leader().paused
    tidemark_cluster.stop()
    assert is_gone(tidemark_cluster) and not any(node.paused for node in tidemark_cluster.nodes)


def test_kafka_settings_are_applied_or_named() -> None:
    with socket.socket() as reserved:
        reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        reserved.bind(("127.0.0.1", 0))
        port = reserved.getsockname()[1]
        with start(ports=[port], kafka_settings={"num.partitions": 4, "delete.topic.enable": True, "log.dir": "x"}) as cluster:
            assert cluster.bootstrap_servers == f"127.0.0.1:{port}"
            assert '"partitions": 4' in cluster.cli("topic", "create", "orders", "--output", "json")
            assert list(cluster.ignored_settings) == ["log.dir"] and "`log.dir`" in cluster.logs


def test_a_restarted_node_has_its_address_and_data(tidemark: Cluster) -> None:
    tidemark.cli("topic", "create", "orders")
    tidemark.cli("produce", "orders", input="Größe\n")
    [before] = tidemark.nodes
    assert not tidemark.kill(before).running and not tidemark.nodes[0].running
    after = tidemark.restart(before.id)
    assert after.running and after.address == before.address and after.pid != before.pid
    assert tidemark.cli("consume", "orders", "--offset", 0, "-e") == "Größe\n"


@pytest.mark.tidemark(nodes=2)
def test_mistakes_leave_the_cluster_usable(tidemark: Cluster) -> None:
    for topic in ("missing", "", "orders 1", "orders\nkill 1"):
        with pytest.raises(TidemarkError, match="missing|not a topic name"):
            tidemark.kill_leader(topic)
    with pytest.raises(TidemarkError, match="`kill 7` failed"):
        tidemark.kill(7)
    with pytest.raises(TidemarkError, match="(?s)exited with code.*replica"):
        tidemark.cli("topic", "create", "orders", "--replication-factor", 3)
    with pytest.raises(TidemarkError, match="each argument by itself"):
        tidemark.cli(["topic", "list"])  # type: ignore[arg-type]
    with pytest.raises(TidemarkError, match="at least 3 nodes"):
        tidemark.kill_leader()
    assert not tidemark.kill(2).running


@pytest.mark.parametrize("timeout", [None, float("inf")])
def test_the_timeout_can_be_unlimited(timeout: Any) -> None:
    with start(timeout=timeout) as cluster:
        cluster.cli("topic", "create", "orders")
        cluster.cli("produce", "orders", input=b"bytes")
        assert cluster.cli("consume", "orders", "--offset", 0, "-e") == "bytes\n"


@pytest.mark.tidemark(secure=True)
def test_the_cli_ignores_the_callers_variables(tidemark_cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("TIDEMARK_LOGIN", "production.toml")
    tidemark_cluster.cli("topic", "create", "orders")
    tidemark_cluster.restart(tidemark_cluster.kill_leader("orders"))
    assert tidemark_cluster.cli("topic", "list", "--output", "name") == "orders\n"
    assert tidemark_cluster.schema_registry_url.startswith("https://")


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"settings": {"default_partition": 3}}, "default.partitions"),
        ({"nodes": 0}, "--nodes"),
        ({"kafka_settings": {"listeners": "SASL_SSL://localhost:0"}}, "`secure`"),
    ],
)
def test_a_failed_start_says_why(options: dict[str, Any], message: str) -> None:
    with pytest.raises(TidemarkError, match=f"(?s)exited with code 2.*{message}"):
        start(**options)


def test_missing_and_broken_programs_are_named(script: Path) -> None:
    with pytest.raises(TidemarkError, match=f"cannot run {script}"):
        start()
    script.unlink()
    with pytest.raises(TidemarkError, match="TIDEMARK_BINARIES is .* has no program `tidemarkd`"):
        start()


def test_a_start_that_hangs_times_out_with_all_its_logs(script: Path) -> None:
    script.write_text(f"#!{sys.executable}\nimport os, sys\nprint('x' * 1000000, os.getpid(), file=sys.stderr)\ninput()")
    with pytest.raises(TidemarkError, match="the start took more than 3 s") as failure:
        start(timeout=3)
    *_, filler, pid = str(failure.value).split()
    assert len(filler) == 1_000_000 and not os.path.exists(f"/proc/{pid}")


def test_an_interrupted_start_stops_the_process(script: Path) -> None:
    pid = script.with_name("pid")
    # The pause lets the parent return from creating the process.
    script.write_text(
        f"#!{sys.executable}\nimport os, pathlib, time\npathlib.Path({str(pid)!r}).write_text(str(os.getpid()))\n"
        f"time.sleep(0.5)\nos.kill(os.getppid(), {signal.SIGINT:d})\ninput()"
    )
    previous = signal.signal(signal.SIGINT, signal.default_int_handler)
    with pytest.raises(KeyboardInterrupt):
        start()
    signal.signal(signal.SIGINT, previous)
    assert not os.path.exists(f"/proc/{pid.read_text()}")


def test_a_late_response_is_not_taken_for_the_next() -> None:
    with start(timeout=5) as cluster:
        supervisor = supervisor_of(cluster)
        os.kill(supervisor, signal.SIGSTOP)
        with pytest.raises(TidemarkError, match="`kill 1` took more than 5 s"):
            cluster.kill(1)
        os.kill(supervisor, signal.SIGCONT)
        assert cluster.restart(1).running


def test_a_dead_supervisor_is_reported() -> None:
    cluster = start()
    os.kill(supervisor_of(cluster), signal.SIGKILL)
    with pytest.raises(TidemarkError, match="exited with code -9"):
        cluster.kill(1)
    with pytest.raises(TidemarkError, match="exited with code -9"):
        cluster.stop()
    cluster.stop()


def test_a_cluster_outlives_its_thread_and_serves_many() -> None:
    with ThreadPoolExecutor() as starter:
        cluster = starter.submit(start, 3).result()
    with cluster, ThreadPoolExecutor(3) as threads:
        cluster.cli("topic", "create", "orders")
        assert [node.id for node in threads.map(cluster.kill, [1, 2, 3])] == [1, 2, 3]
        for stopped in [threads.submit(cluster.stop) for _ in range(3)]:
            stopped.result()
            assert is_gone(cluster)


def test_stop_ends_the_request_of_another_thread(tidemark_cluster: Cluster) -> None:
    """A node cannot become ready while the others are frozen."""
    tidemark_cluster.kill(1)
    for node in tidemark_cluster.nodes[1:]:
        os.kill(node.pid, signal.SIGSTOP)
    stopper = threading.Timer(0.5, tidemark_cluster.stop)
    stopper.start()
    with pytest.raises(TidemarkError, match="exited|stop"):
        tidemark_cluster.restart(1)
    stopper.join()
    assert is_gone(tidemark_cluster)


def test_forked_children_neither_stop_nor_keep_a_cluster() -> None:
    """The first child exits normally. The second holds the pipes while its parent exits without `stop()`."""
    program = """if True:
        import os, sys, tidemark
        cluster = tidemark.start()
        if os.fork() == 0:
            with cluster:
                cluster.cli("topic", "create", "orders")
            sys.exit()
        assert os.wait()[1] == 0
        cluster.restart(cluster.kill_leader("orders"))
        if os.fork() == 0:
            sys.stdin.read()
        else:
            print(cluster.data_dir)
    """
    with subprocess.Popen([sys.executable, "-c", program], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as parent:
        assert parent.wait(120) == 0 and parent.stdout
        directory = parent.stdout.readline().strip()
        assert "tidemark-dev-" in directory and not os.path.exists(directory)
