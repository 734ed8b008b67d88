"""Makes the pages of the command reference from the programs' own `--help`."""

import re
import subprocess
import sys
from pathlib import Path


def reference(binaries: Path) -> dict[str, str]:
    """The Markdown of each page by its title: one for each program, and one for each command of `tidemark`."""
    tool = binaries / "tidemark"
    overview = help_of(tool)
    pages = {"tidemarkd": program_page(binaries / "tidemarkd"), "tidemark": program_page(tool)}
    if not (commands := subcommands(overview)):
        sys.exit(f"`{tool} --help` lists no commands")
    for command in commands:
        pages[f"tidemark {command}"] = sections(tool, [command])
    return pages


def help_of(program: Path, *command: str) -> str:
    # Without an environment, the help has no colours, no values of variables, and always the same width.
    return subprocess.run([program, *command, "--help"], env={}, check=True, stdout=subprocess.PIPE, text=True).stdout


def subcommands(text: str) -> list[str]:
    listing = text.partition("\nCommands:\n")[2].partition("\n\n")[0]
    return [name for name in re.findall(r"^  (\S+)", listing, re.MULTILINE) if name != "help"]


def program_page(program: Path) -> str:
    """Each heading of the help, such as `Options:`, becomes a section."""
    introduction, *parts = re.split(r"^([A-Z][\w ]{,30}):\n", help_of(program), flags=re.MULTILINE)
    rest = (f"## {heading}\n\n{block(text)}" for heading, text in zip(parts[::2], parts[1::2], strict=True))
    return f"# {program.name}\n\n{block(introduction)}{''.join(rest)}"


def sections(tool: Path, command: list[str]) -> str:
    """A section for this command, and one for each command below it. The global options are replaced by a link."""
    text = help_of(tool, *command)
    own = re.sub(r"^Global options:\n(?:(?: .*)?\n)*", "", text, flags=re.MULTILINE)
    section = f"{'#' * len(command)} tidemark {' '.join(command)}\n\n{block(own)}"
    if len(command) == 1:
        section += "The [global options](tidemark.md#global-options) apply too.\n\n"
    return section + "".join(sections(tool, [*command, name]) for name in subcommands(text))


def block(text: str) -> str:
    return f"```text\n{text.rstrip()}\n```\n\n"
