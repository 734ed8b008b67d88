#!/usr/bin/env python3
"""Builds the manual as a searchable site, with its generated references and with the files that its pages link to."""

import argparse
import html
import posixpath
import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

sys.dont_write_bytecode = True
from command_pages import reference  # noqa: E402

try:
    from protocol_pages import MESSAGES, Reference
    from wire_types import Protocol
except ModuleNotFoundError as error:
    sys.exit(f"{error}: install it with `pip install -r docs/book/requirements.txt`")

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[1]
OUTPUT = ROOT / "target/book"
# search.js replaces a part of this version's search.
MDBOOK = "0.5.2"
CONTENTS = "docs/SUMMARY.md"
# Browsers show these as they are. Other files get the suffix `.txt`, or they would be downloaded.
VIEWABLE = (".png", ".svg", ".json")
# Code is matched too, so that what looks like a link in it is left alone.
CODE_OR_LINK = re.compile(r"```.*?```|`[^`]*`|\]\((?!\w+:)(?P<path>[^)#\s]+)(?P<anchor>#[^)\s]*)?\)", re.DOTALL)


class Source:
    """The directory that mdBook reads: `docs/`, and under `repository/` the other files that links lead to."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        # The place of each file that was added, by its path in the repository.
        self.places: dict[str, str] = {}

    def add(self, path: str) -> str:
        """Adds a file or directory of the repository with all that it links to, and returns its place."""
        if path not in self.places:
            place = self.places[path] = place_of(path)
            if (ROOT / path).is_dir():
                self.write(place, self.listing(path).encode())
            elif path.endswith(".md"):
                self.write(place, self.page(path).encode())
            else:
                self.write(place, (ROOT / path).read_bytes())
        return self.places[path]

    def write(self, place: str, content: bytes) -> None:
        (self.directory / place).parent.mkdir(parents=True, exist_ok=True)
        (self.directory / place).write_bytes(content)

    def link(self, origin: str, target: str) -> str:
        return posixpath.relpath(self.add(target), posixpath.dirname(self.places[origin]) or ".")

    def page(self, path: str) -> str:
        def relink(match: re.Match[str]) -> str:
            if not match["path"]:
                return match[0]
            target = posixpath.normpath(posixpath.join(posixpath.dirname(path), match["path"]))
            if target.startswith(("..", "/")) or not (ROOT / target).exists():
                sys.exit(f"{path}: the link to {match['path']} leads to no file of the repository")
            return f"]({self.link(path, target)}{match['anchor'] or ''})"

        return CODE_OR_LINK.sub(relink, (ROOT / path).read_text())

    def listing(self, path: str) -> str:
        files = subprocess.check_output(["git", "ls-files", "-z", "--", path], cwd=ROOT, text=True).split("\0")[:-1]
        if not files:
            sys.exit(f"a page links to the directory {path}, in which Git tracks no file")
        links = {posixpath.relpath(file, path): re.sub(r"\.md$", ".html", self.link(path, file)) for file in files}
        items = "".join(f'<li><a href="{html.escape(link)}">{html.escape(name)}</a>\n' for name, link in links.items())
        title = html.escape(path)
        return f'<!DOCTYPE html>\n<meta charset="utf-8">\n<title>{title}</title>\n<h1>{title}</h1>\n<ul>\n{items}</ul>\n'


def place_of(path: str) -> str:
    if path == CONTENTS:
        return "contents.md"
    place = path.removeprefix("docs/") if path.startswith("docs/") else f"repository/{path}"
    if (ROOT / path).is_dir():
        return f"{place}/files.html"
    if path.endswith(".md"):
        return re.sub(r"\bREADME\.md$", "index.md", place)
    return place if path.endswith(VIEWABLE) else f"{place}.txt"


def add_protocol(source: Source) -> None:
    """Writes the page of messages, and replaces the markers in the protocol's pages with their tables."""
    protocol = Reference(Protocol(ROOT))
    source.write(MESSAGES, protocol.messages().encode())
    for page in ("docs/protocol.md", "docs/node-protocol.md"):
        place = source.add(page)
        source.write(place, protocol.with_tables((source.directory / place).read_text()).encode())


def prepare(source: Source, binaries: Path) -> None:
    """Writes all pages, and a table of contents that also has those which the repository's does not list."""
    contents = (source.directory / source.add(CONTENTS)).read_text()
    commands = parent = "- [Commands](commands.md)\n"
    assert parent in contents, f"{CONTENTS} lacks {parent}"
    for title, page in reference(binaries).items():
        place = f"commands/{title.replace(' ', '-')}.md"
        source.write(place, page.encode())
        commands += f"  - [{title}]({place})\n"
    add_protocol(source)
    protocol = "- [Native protocol](protocol.md)\n"
    assert protocol in contents, f"{CONTENTS} lacks {protocol}"
    contents = contents.replace(protocol, f"{protocol}  - [Protocol messages]({MESSAGES})\n")
    others = sorted(path for path, place in source.places.items() if place.endswith(".md") and f"]({place})" not in contents)
    appendix = "".join(f"- [{path}]({source.places[path]})\n" for path in others)
    source.write("SUMMARY.md", f"{contents.replace(parent, commands)}\n# From the repository\n\n{appendix}".encode())


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binaries", nargs="?", type=Path, default=ROOT / "target/release", help="default: target/release")
    binaries = parser.parse_args().binaries.resolve()
    for program in ("tidemark", "tidemarkd"):
        if not (binaries / program).is_file():
            sys.exit(f"{binaries} has no {program}: run `cargo build --release`, or name the directory with the binaries")
    if not shutil.which("mdbook") or subprocess.check_output(["mdbook", "--version"], text=True).split()[-1] != f"v{MDBOOK}":
        sys.exit(f"mdBook {MDBOOK} is not on PATH: install it with `micromamba install -c conda-forge mdbook={MDBOOK}`")
    with tempfile.TemporaryDirectory() as book:
        for name in ("book.toml", "book.css", "search.js"):
            shutil.copy(HERE / name, book)
        prepare(Source(Path(book, "src")), binaries)
        built = subprocess.run(["mdbook", "build", "--dest-dir", OUTPUT], cwd=book, stderr=subprocess.PIPE, text=True)
    # A warning means that text is lost, such as a word in angle brackets that is taken for HTML.
    if built.returncode != 0 or "WARN" in built.stderr:
        sys.exit(built.stderr)
    print(OUTPUT / "index.html")


if __name__ == "__main__":
    main()
