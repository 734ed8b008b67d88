"""The code of a guide in a directory of its own: linted, built, and run with the commands that the guide shows."""

import contextlib
import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from guide_page import Command, Page
from nodes import Nodes, Site
from processes import environment, running

ROOT = Path(__file__).resolve().parents[3]
GUIDES = ROOT / "docs/guides"
TOOLS = ROOT / "target/long/guides"
TIMEOUT_S = 600
# These save CPU time at the start of a JVM.
JVM_OPTIONS = "-XX:+UseSerialGC -XX:TieredStopAtLevel=1"


@dataclass
class Program:
    process: subprocess.Popen[bytes]
    log: Path

    def lines(self) -> list[str]:
        return self.log.read_text().splitlines()

    def check_running(self) -> None:
        assert self.process.poll() is None, f"{self.log.stem} has exited with {self.process.returncode}"


class Project:
    def __init__(self, site: Site, guide: str) -> None:
        self.guide, self.directory = guide, site.directory
        self.examples = GUIDES / "examples" / guide
        self.page = Page.read(GUIDES / f"{guide}.md", self.examples)
        self.unused_sections = set(self.page.commands)
        self.variables = {
            "PATH": os.pathsep.join([str(site.programs), str(TOOLS / "python/bin"), os.environ["PATH"]]),
            "PYTHONPATH": "",
            "JAVA_TOOL_OPTIONS": JVM_OPTIONS,
        }
        shutil.copytree(self.examples, self.directory, dirs_exist_ok=True)

    def build(self) -> None:
        {"java": self.build_java, "python": self.build_python, "go": self.build_go, "nodejs": self.build_nodejs}[self.guide]()

    def build_java(self) -> None:
        """`pom.xml` makes the warnings of `-Xlint` errors. The Maven artifact has no programs here, and takes those on PATH."""
        self.tool(ROOT / "deploy/maven/build.sh", TOOLS / "maven")
        self.variables["MAVEN_OPTS"] = f"-Dmaven.repo.local={TOOLS / 'maven'}"
        self.tool("mvn", "--quiet", "--batch-mode", "package", "-DskipTests")

    def build_python(self) -> None:
        if not (TOOLS / "python").exists():
            self.tool(sys.executable, "-m", "venv", TOOLS / "python")
        self.tool("pip", "install", "--only-binary=:all:", "--requirement", "requirements.txt", "ruff==0.17.9")
        self.tool("pip", "install", "--force-reinstall", "--no-deps", ROOT / "deploy/python")
        self.tool("ruff", "check", "--no-cache", "--select", "E,F,B,I,UP", "--line-length", "130")

    def build_go(self) -> None:
        assert not (changes := self.tool("gofmt", "-d", ".")), changes
        self.tool("go", "vet", "./...")
        self.tool("go", "build", "-o", "bin/", "./...")

    def build_nodejs(self) -> None:
        # The lock file still determines the versions of the guide's dependencies.
        linter = ["eslint@10.17.0", "@eslint/js@10.0.1"]
        self.tool("npm", "install", "--ignore-scripts", "--no-audit", "--install-links", *linter, ROOT / "deploy/npm")
        shutil.copy(Path(__file__).with_name("eslint.config.cjs"), self.directory)
        self.tool("node_modules/.bin/eslint", *(file.name for file in self.examples.glob("*.mjs")))

    def tool(self, *words: str | Path) -> str:
        done = self.run(Command([str(word) for word in words], {}, ""))
        assert done.returncode == 0, f"{words} exited with {done.returncode}:\n{done.stdout[-6000:]}"
        return done.stdout

    def commands(self, section: str) -> list[Command]:
        self.unused_sections.discard(section)
        return self.page.commands[section]

    def prepare(self, section: str, nodes: Nodes) -> list[Command]:
        """Runs the section's `tidemark` commands as the administrator, applies its exports, and returns the other commands."""
        others = []
        for command in self.commands(section):
            if not command.words:
                self.variables |= command.variables
            elif command.words[0] != "tidemark":
                others.append(command)
            elif nodes.is_secured or command.words[1] != "user":
                nodes.cli(*command.words[1:], stdin=command.stdin)
        return others

    def run(self, command: Command) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            executable(command),
            input=command.stdin,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            cwd=self.directory,
            env=environment(self.variables | command.variables),
            timeout=TIMEOUT_S,
        )

    def check(self, command: Command) -> str:
        """The command must succeed, and print the lines that the guide shows."""
        done = self.run(command)
        is_as_shown = done.returncode == 0 and set(command.output) <= set(done.stdout.splitlines())
        assert is_as_shown, f"{command} exited with {done.returncode}:\n{done.stdout[-6000:]}"
        return done.stdout

    @contextlib.contextmanager
    def start(self, name: str, command: Command) -> Iterator[Program]:
        log = self.directory / f"{name}.log"
        with running(executable(command), log, self.variables | command.variables) as process:
            yield Program(process, log)


def executable(command: Command) -> list[str]:
    """`go run` would not pass `SIGKILL` and `SIGSTOP` on to its program."""
    return [f"bin/{command.words[2]}"] if command.words[:2] == ["go", "run"] else command.words
