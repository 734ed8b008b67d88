"""Reads the files and the commands of a guide from its Markdown."""

import re
import shlex
from dataclasses import dataclass, field
from pathlib import Path

FENCE = re.compile(r"^```(\w*)\n(.*?)^```$", re.MULTILINE | re.DOTALL)
FILE_NAME = re.compile(r"(?:#|//) ([\w/.-]+\.\w+)\n")


@dataclass
class Command:
    """A line such as `$ echo INPUT | NAME=VALUE program argument`, and the lines that follow it."""

    words: list[str]
    variables: dict[str, str]
    stdin: str
    output: list[str] = field(default_factory=list)

    @staticmethod
    def parse(line: str) -> Command:
        words, stdin = shlex.split(line), ""
        if words[0] == "echo":
            _, text, pipe, *words = words
            assert pipe == "|", line
            stdin = text + "\n"
        if words[0] == "export":
            del words[0]
        variables = {}
        while words and "=" in words[0]:
            name, value = words.pop(0).split("=", 1)
            variables[name] = value
        return Command(words, variables, stdin)


@dataclass
class Page:
    files: dict[str, str]
    # By the first word of the section's heading.
    commands: dict[str, list[Command]]

    @staticmethod
    def read(path: Path) -> Page:
        """Every code block must be a console session or name its file, so that none goes untested."""
        page = Page({}, {})
        for section in path.read_text().split("\n## "):
            for language, code in FENCE.findall(section):
                if language == "console":
                    page.commands.setdefault(section.split()[0], []).extend(parse_session(code))
                    continue
                name = FILE_NAME.match(code)
                assert name, f"{path.name}: begin this block with a comment that names its file:\n{code}"
                assert name[1] not in page.files, f"{path.name}: two blocks are named {name[1]}"
                page.files[name[1]] = code
        return page

    def extract(self, directory: Path) -> None:
        for name, code in self.files.items():
            (directory / name).parent.mkdir(parents=True, exist_ok=True)
            (directory / name).write_text(code)


def parse_session(text: str) -> list[Command]:
    commands: list[Command] = []
    for line in text.splitlines():
        if line.startswith("$ "):
            commands.append(Command.parse(line.removeprefix("$ ")))
        else:
            commands[-1].output.append(line)
    return commands
