"""Child processes on loopback ports, and waiting for conditions."""

import contextlib
import ctypes
import os
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path

if not __debug__:
    raise SystemExit("the checks are assertions, which -O and PYTHONOPTIMIZE turn off")

HOST = "127.0.0.1"
PATIENCE_S = 180
LOG_LINES_SHOWN = 25
PR_SET_PDEATHSIG = 1
PRCTL = ctypes.CDLL(None).prctl

_reserved: list[socket.socket] = []


def reserve_port() -> int:
    """The system gives it to no other socket, but a server with `SO_REUSEADDR` can listen there."""
    holder = socket.socket()
    holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    holder.bind((HOST, 0))
    _reserved.append(holder)
    return int(holder.getsockname()[1])


def environment(variables: Mapping[str, str]) -> dict[str, str]:
    """Without the caller's cloud accounts, proxies and profiles."""
    foreign = ("AWS_", "AZURE_", "GOOGLE_", "IDENTITY_", "TIDEMARK_")
    kept = {name: value for name, value in os.environ.items() if not name.startswith(foreign)}
    kept = {name: value for name, value in kept.items() if not name.lower().endswith("_proxy")}
    return {**kept, "XDG_CONFIG_HOME": str(Path(__file__).resolve().parents[3] / "target/no-profiles"), **variables}


def die_with_parent() -> None:
    PRCTL(PR_SET_PDEATHSIG, signal.SIGKILL)


@contextlib.contextmanager
def running(command: Sequence[str | Path], log: Path, variables: Mapping[str, str]) -> Iterator[subprocess.Popen[bytes]]:
    """Runs in the log's directory, and is killed at the end."""
    with log.open("ab") as file:
        process = subprocess.Popen(
            command,
            stdin=subprocess.PIPE,
            stdout=file,
            stderr=file,
            env=environment(variables),
            cwd=log.parent,
            preexec_fn=die_with_parent,
        )
    with process:
        try:
            yield process
        finally:
            process.kill()


def wait_until[T](what: str, condition: Callable[[], T | None], timeout_s: float = PATIENCE_S) -> T:
    """Returns the first true value."""
    deadline = time.monotonic() + timeout_s
    while not (value := condition()):
        assert time.monotonic() < deadline, f"timed out waiting for {what}"
        time.sleep(0.1)
    return value


def await_output(process: subprocess.Popen[bytes], log: Path, text: str, count: int = 1) -> None:
    def has_printed() -> bool:
        has_ended = process.poll() is not None
        found = log.read_text().count(text) >= count
        assert found or not has_ended, f"{log.name} has ended without `{text}`"
        return found

    wait_until(f"`{text}` in {log.name}", has_printed)


def await_port(process: subprocess.Popen[bytes], port: int) -> None:
    def is_listening() -> bool:
        assert process.poll() is None, f"{process.args!r} has ended"
        with socket.socket() as probe:
            return probe.connect_ex((HOST, port)) == 0

    wait_until(f"port {port}", is_listening)


@contextlib.contextmanager
def scenario_directory() -> Iterator[Path]:
    """A temporary directory. If the scenario fails, the end of each log in it is printed."""
    with tempfile.TemporaryDirectory() as directory:
        try:
            yield Path(directory)
        except BaseException:
            for log in sorted(Path(directory).glob("*.log")):
                print(f"--- {log.name}", *log.read_text().splitlines()[-LOG_LINES_SHOWN:], sep="\n", file=sys.stderr)
            raise
