"""Reads the commands of a guide from its Markdown, and compares its code with the example files."""

import re
import shlex
from dataclasses import dataclass, field
from pathlib import Path

FENCE = re.compile(r"^```(\w*)\n(.*?)^```$", re.MULTILINE | re.DOTALL)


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
    # By the first word of the section's heading.
    commands: dict[str, list[Command]]

    @staticmethod
    def read(path: Path, examples: Path) -> Page:
        """Every code block must be a console session or an excerpt of an example, so that none goes untested."""
        page = Page({})
        sources = [unindented(file.read_text(errors="replace")) for file in examples.rglob("*") if file.is_file()]
        for section in path.read_text().split("\n## "):
            for language, code in FENCE.findall(section):
                if language == "console":
                    page.commands.setdefault(section.split()[0], []).extend(parse_session(code))
                else:
                    assert any(unindented(code) in source for source in sources), f"no file in {examples} has:\n{code}"
        return page


def unindented(code: str) -> str:
    """Begins and ends with a newline, so that only whole lines match."""
    return "".join(f"\n{line.lstrip()}" for line in code.splitlines()) + "\n"


def parse_session(text: str) -> list[Command]:
    commands: list[Command] = []
    for line in text.splitlines():
        if line.startswith("$ "):
            commands.append(Command.parse(line.removeprefix("$ ")))
        else:
            commands[-1].output.append(line)
    return commands
