"""What a scenario is given: a directory, the programs under test, and child processes that end with it."""

import contextlib
import itertools
import subprocess
from dataclasses import dataclass
from pathlib import Path

from clusters import Kafka, Tidemark
from processes import PATIENCE_S, await_output, running
from third_party import ROOT, class_path

PAGE = ROOT / "docs/operations/migrating-from-kafka.md"


@dataclass
class Child:
    process: subprocess.Popen[bytes]
    log: Path

    def send(self, line: str) -> None:
        assert self.process.stdin
        self.process.stdin.write(f"{line}\n".encode())
        self.process.stdin.flush()

    def lines(self, first_word: str) -> list[list[str]]:
        """The other words of the lines that begin with this one."""
        return [words[1:] for words in map(str.split, self.log.read_text().splitlines()) if words[:1] == [first_word]]

    def await_output(self, text: str, count: int = 1) -> None:
        await_output(self.process, self.log, text, count)

    def stop(self) -> None:
        self.process.terminate()
        self.process.wait(PATIENCE_S)


@dataclass
class Rig:
    directory: Path
    programs: Path
    # The programs of the release before these, and of the oldest that the manual names as a source.
    previous: Path | None
    oldest_source: Path | None
    stack: contextlib.ExitStack

    def start(self, name: str, command: list[str]) -> Child:
        log = next(it for number in itertools.count(1) if not (it := self.directory / f"{name}-{number}.log").exists())
        return Child(self.stack.enter_context(running(command, log, {})), log)

    def kafka(self, nodes: tuple[int, ...] = (1,)) -> Kafka:
        return Kafka(self.directory, class_path("kafka"), self.stack, nodes)

    def tidemark(self) -> Tidemark:
        return Tidemark(self.directory, self.programs, self.stack)

    def mirror(self, kafka: Kafka) -> Tidemark:
        """A secured cluster that mirrors Kafka with its ACLs, and on which the user `shop` can log in."""
        tidemark = self.tidemark()
        tidemark.add_source("kafka.properties", kafka.java_settings("mirror").read_text())
        tidemark.cli("mirror", "start", "kafka", "--access")
        tidemark.add_user("shop")
        return tidemark
