"""Builds the programs that the commands need, and runs the commands."""

import contextlib
import json
import os
import re
import shlex
import shutil
import subprocess
import sys
import time
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from pathlib import Path

from host import cpu_count, idle_time, kill_session, tail
from plan import RELEASE, REPORT, RUST_TEST, Command, Section
from saved import FiguresError, Run, Runs

REPOSITORY = Path(__file__).resolve().parents[2]
PRODUCT = ("tidemarkd", "tidemark")
TEST_EXECUTABLE = re.compile(rf"{RUST_TEST} (\w+) --")
PYTHON_PACKAGES = ("confluent-kafka==2.16.2", "grpcio-tools==1.86.1")
IDLE_SHARE = 0.9
IDLE_WAIT_SECONDS = 120
# How long an interrupted command may take to remove its processes and files.
CLEANUP_SECONDS = 60


def cargo_build(*arguments: str) -> dict[str, Path]:
    """Returns the executables by name."""
    command = ["cargo", *arguments, "--message-format=json-render-diagnostics"]
    done = subprocess.run(command, cwd=REPOSITORY, stdout=subprocess.PIPE, text=True, check=False)
    if done.returncode:
        raise FiguresError(f"`{shlex.join(command)}` failed")
    messages = map(json.loads, done.stdout.splitlines())
    return {message["target"]["name"]: Path(message["executable"]) for message in messages if message.get("executable")}


def benchmark_programs(commands: Iterable[Command]) -> list[str]:
    return sorted({name for each in commands for name in (*re.findall(rf"{RELEASE}/(\S+)", each.shown), *each.helpers)})


def await_idle() -> None:
    deadline = time.monotonic() + IDLE_WAIT_SECONDS
    while time.monotonic() < deadline:
        began, idle = time.monotonic_ns(), idle_time()
        time.sleep(1)
        if idle_time() - idle >= IDLE_SHARE * cpu_count() * (time.monotonic_ns() - began):
            return
    raise FiguresError("other processes are using the CPUs; stop them, and run the command again to resume")


@dataclass(frozen=True)
class Started:
    command: Command
    process: subprocess.Popen[bytes]
    began: float
    log: Path
    scratch: Path

    def result(self) -> Run:
        if self.process.returncode:
            summary = f"`{self.command.shown}` exited with code {self.process.returncode}"
            raise FiguresError(f"{summary}. The end of {self.log}:\n{tail(self.log)}")
        report = json.loads(path.read_text()) if (path := self.scratch / REPORT).exists() else None
        return Run(self.command.shown, time.monotonic() - self.began, self.log.read_text(errors="replace"), report)


class Launcher:
    """Holds copies of all programs in one directory, because the benchmarks run the `tidemarkd` that is beside them."""

    def __init__(self, directory: Path) -> None:
        self.programs, self.packages, self.scratch = directory / "programs", directory / "python", directory / "scratch"
        self.programs.mkdir(exist_ok=True)

    def add(self, name: str, source: Path) -> None:
        if not source.is_file():
            raise FiguresError(f"{source} does not exist; build it, or correct the path")
        (self.programs / name).unlink(missing_ok=True)
        shutil.copy(source, self.programs / name)

    def add_product(self, binaries: Path | None) -> None:
        built = {name: binaries / name for name in PRODUCT} if binaries else cargo_build("build", "--release")
        for name in PRODUCT:
            self.add(name, built[name])

    def add_tools(self, commands: list[Command], benchmarks: Path | None, system_tests: Path | None) -> None:
        """Builds what these commands need, unless its path is given."""
        if names := benchmark_programs(commands):
            build = ["build", "--release", "--workspace", *(f"--bin={name}" for name in names)]
            built = {name: benchmarks / name for name in names} if benchmarks else cargo_build(*build)
            for name in names:
                self.add(name, built[name])
        for name in sorted({name for command in commands for name in TEST_EXECUTABLE.findall(command.shown)}):
            given = system_tests if name == "system" else None
            self.add(name, given or cargo_build("test", "--no-run", "-p", "tidemark-tests", "--test", name)[name])
        installed = self.packages / "+".join(PYTHON_PACKAGES)
        if any(".py" in command.shown for command in commands) and not installed.exists():
            pip = [sys.executable, "-m", "pip", "install", "--quiet", "--upgrade", "--only-binary=:all:"]
            if subprocess.run([*pip, "--target", self.packages, *PYTHON_PACKAGES], check=False).returncode:
                raise FiguresError(f"pip cannot install {' and '.join(PYTHON_PACKAGES)}")
            installed.touch()

    def translate(self, command: Command, scratch: Path) -> tuple[list[str], dict[str, str]]:
        """The arguments and environment with which a command uses the copied programs and its scratch directory."""
        variables = {name: value for name, value in os.environ.items() if not name.startswith("TIDEMARK_")}
        variables |= {"TMPDIR": str(scratch), "PYTHONPATH": ""}
        line = TEST_EXECUTABLE.sub(rf"{RELEASE}/\1 --nocapture", f"{command.shown} {command.hidden}")
        line = line.replace(RELEASE, "{programs}")
        words = [word.format(programs=self.programs, scratch=scratch) for word in shlex.split(line)]
        while "=" in words[0]:
            name, _, value = words.pop(0).partition("=")
            variables[name] = value
        variables["PYTHONPATH"] = ":".join(filter(None, [variables["PYTHONPATH"], str(self.packages)]))
        if RUST_TEST in command.shown:
            # The tests would build programs that are older than the source. They must fail instead.
            variables["CARGO"] = "false"
        if words[0] == "python3":
            words.pop(0)
        return [sys.executable, "-B", *words] if words[0].endswith(".py") else words, variables

    @contextlib.contextmanager
    def started(self, command: Command, log: Path) -> Iterator[Started]:
        scratch = self.scratch / log.stem
        shutil.rmtree(scratch, ignore_errors=True)
        scratch.mkdir(parents=True)
        words, variables = self.translate(command, scratch)
        with log.open("wb") as file:
            process = subprocess.Popen(
                words, cwd=REPOSITORY, env=variables, stdin=subprocess.DEVNULL, stdout=file, stderr=file, start_new_session=True
            )
        try:
            yield Started(command, process, time.monotonic(), log, scratch)
        finally:
            process.terminate()
            with contextlib.suppress(subprocess.TimeoutExpired):
                process.wait(CLEANUP_SECONDS)
            kill_session(process.pid)
            process.wait()
            shutil.rmtree(scratch, ignore_errors=True)

    def run(self, name: str, section: Section, logs: Path) -> Runs:
        runs: Runs = {}
        for keys in [list(section.commands)] if section.concurrent else [[key] for key in section.commands]:
            os.sync()
            with contextlib.ExitStack() as stack:
                running = {
                    key: stack.enter_context(self.started(section.commands[key], logs / f"{name}-{key}.log")) for key in keys
                }
                while running:
                    time.sleep(0.5)
                    for key in [key for key, each in running.items() if each.process.poll() is not None]:
                        runs[key] = running.pop(key).result()
        return {key: runs[key] for key in section.commands}
