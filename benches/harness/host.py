"""Child processes, and the CPU time and memory that Linux accounts to them."""

import contextlib
import ctypes
import os
import platform
import re
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import IO

LIBC = ctypes.CDLL(None, use_errno=True)
CLONE_NEWNS, CLONE_NEWNET = 0x20000, 0x40000000
# HotSpot's JIT compiler threads. The kernel truncates thread names to 15 bytes.
JIT_THREADS = ("C1 CompilerThre", "C2 CompilerThre")
# Keeps idle compiler threads alive, so that their CPU time stays visible.
KEEP_JIT_THREADS = "-XX:-UseDynamicNumberOfCompilerThreads"
STOP_SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)


class BenchmarkError(Exception):
    """A failure that is reported to the user without a traceback."""


def environment() -> dict[str, str]:
    """Without the user's settings for Tidemark, which could name another cluster."""
    return {name: value for name, value in os.environ.items() if not name.startswith("TIDEMARK_")}


@contextlib.contextmanager
def child(command: Sequence[str | Path], log: Path, piped: bool = False) -> Iterator[subprocess.Popen[bytes]]:
    """Runs a process for the duration of the block. The kernel kills it if the benchmark itself is killed."""
    with log.open("ab") as output:
        stdout: int | IO[bytes] = subprocess.PIPE if piped else output
        process = subprocess.Popen(
            ["setpriv", "--pdeathsig", "KILL", *command],
            stdin=subprocess.PIPE if piped else subprocess.DEVNULL,
            stdout=stdout,
            stderr=output,
            bufsize=0,
            env=environment(),
            start_new_session=True,
        )
    with process:
        try:
            yield process
        finally:
            process.kill()


def unshare(namespaces: int) -> None:
    """Moves this process into new namespaces, of which one is for mounts."""
    if LIBC.unshare(namespaces):
        raise BenchmarkError("cannot create namespaces; run as root")
    run_tool(["mount", "--make-rprivate", "/"])


def exit_on_signals() -> None:
    """Makes Ctrl-C, SIGTERM and SIGHUP unwind the stack. Further signals are ignored, so that they cannot interrupt cleanup."""

    def stop(number: int, _frame: object) -> None:
        for each in STOP_SIGNALS:
            signal.signal(each, signal.SIG_IGN)
        sys.exit(128 + number)

    for number in STOP_SIGNALS:
        signal.signal(number, stop)


def run_tool(command: Sequence[str | Path]) -> str:
    """Runs a command to completion and returns its output."""
    try:
        done = subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, env=environment())
    except OSError as error:
        raise BenchmarkError(f"cannot run {command[0]}: {error.strerror}") from error
    if done.returncode:
        raise BenchmarkError(f"{command[0]} exited with code {done.returncode}:\n{done.stdout}")
    return done.stdout.strip()


def tail(log: Path) -> str:
    return "\n".join(log.read_text(errors="replace").splitlines()[-15:])


def wait_until(condition: Callable[[], bool], what: str, timeout: float = 180, interval: float = 0.1) -> None:
    deadline = time.monotonic() + timeout
    while not condition():
        if time.monotonic() > deadline:
            raise BenchmarkError(f"timed out after {timeout:.0f} s waiting for {what}")
        time.sleep(interval)


@dataclass(frozen=True)
class ProcessUsage:
    """Cumulative times of a process, in nanoseconds."""

    cpu: int
    jit: int


def process_usage(pid: int) -> ProcessUsage:
    clock = ctypes.c_int()
    if LIBC.clock_getcpuclockid(pid, ctypes.byref(clock)):
        raise BenchmarkError(f"process {pid} has exited")
    jit = 0
    for thread in Path(f"/proc/{pid}/task").iterdir():
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):  # The thread has just exited.
            if (thread / "comm").read_text().startswith(JIT_THREADS):
                jit += int((thread / "schedstat").read_text().split()[0])
    return ProcessUsage(time.clock_gettime_ns(clock.value), jit)


def anonymous_rss(pid: int) -> int:
    """In bytes."""
    found = re.search(r"RssAnon:\s+(\d+) kB", Path(f"/proc/{pid}/status").read_text())
    if not found:
        raise BenchmarkError(f"process {pid} has exited")
    return int(found[1]) * 1024


def idle_time() -> int:
    """Cumulative idle and I/O wait time of the CPUs that the benchmark may use, in nanoseconds."""
    ours = {f"cpu{number}" for number in os.sched_getaffinity(0)}
    rows = (line.split() for line in Path("/proc/stat").read_text().splitlines())
    return sum(int(row[4]) + int(row[5]) for row in rows if row[0] in ours) * 10**9 // os.sysconf("SC_CLK_TCK")


def cpu_count() -> int:
    return len(os.sched_getaffinity(0))


def describe_host() -> str:
    model = re.search(r"model name\s*: (.*)", Path("/proc/cpuinfo").read_text())
    memory = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") / 2**30
    return f"{cpu_count()} CPUs ({model[1] if model else platform.machine()}), {memory:.0f} GiB, Linux {platform.release()}"
