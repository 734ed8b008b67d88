"""Compares the crates' public API with that of each release: `python3 tests/python/api.py [RELEASE...]`, in the repository.

Prints each difference that can keep a program from compiling, and then exits with 1. Only the first release has tolerated
differences, in `tests/data/api-differences.txt`. Apart from those, the hidden enum `api::Api` may gain variants. It reads rustdoc's
JSON, and compares types by their last names. It does not look at the bounds of generics."""

import argparse
import io
import json
import os
import re
import shutil
import subprocess
import sys
import tarfile
from pathlib import Path

FIRST_RELEASE = "87e1a3f"
RELEASES = (FIRST_RELEASE, "710ffec4", "f786c966", "ae804fde")
TEST_CRATES = ("tests", "benches", "checker", "sim", "tidy")
ROOT = Path(__file__).resolve().parents[2]
WORK = ROOT / "target/api"
KNOWN = ROOT / "tests/data/api-differences.txt"
# Traits that no program on stable Rust can name.
UNSTABLE_TRAITS = ("Freeze", "UnsafeUnpin", "StructuralPartialEq")
# The key under which a type lists what a program must name to build, match or implement it.
PARTS = " parts"
# The table of native APIs is exhaustive so that the broker must handle each new one. Other programs use `message::Api`.
MAY_GROW = ("tidemark_protocol::api::Api", "tidemark_client::protocol::api::Api")
# Every release has these. If one is not found, rustdoc's output was not understood, and a comparison would find no difference.
LANDMARKS = ("tidemark_client::Client", "tidemark_client::Client::connect", "tidemark_protocol::ErrorCode")


def documented(source: Path) -> dict[str, dict]:
    """Rustdoc's description of each crate that users get."""
    flags = "-Zunstable-options --output-format json --document-hidden-items"
    # The trees share their dependencies. Cargo would also take the crates of one tree for those of another.
    build = WORK / "build"
    for fingerprint in build.glob("debug/.fingerprint/tidemark*"):
        shutil.rmtree(fingerprint)
    settings = {"CARGO_TARGET_DIR": str(build), "RUSTC_BOOTSTRAP": "1", "RUSTDOCFLAGS": flags}
    command = "cargo doc --no-deps --lib --workspace"
    command += "".join(f" --exclude tidemark-{name}" for name in TEST_CRATES)
    if source.name == FIRST_RELEASE:
        # It optimizes all dependencies, also those that only run while it is documented.
        command += ' --config profile.dev.package."*".opt-level=0'
    subprocess.run(command.split(), cwd=source, env={**os.environ, **settings}, check=True)
    crates = {}
    for file in (build / "doc").glob("*.json"):
        crates[file.stem] = json.loads(file.read_text())
        file.unlink()
    return crates


def text(of) -> str:
    """A type as text that does not depend on where it was defined."""
    if isinstance(of, list):
        return ",".join(map(text, of))
    if not isinstance(of, dict):
        return str(of)
    if "path" in of and "id" in of:
        return of["path"].split("::")[-1] + (text(of["args"]) if of["args"] else "")
    return "(" + " ".join(f"{key}:{text(value)}" for key, value in of.items() if value) + ")"


class Api:
    """Each public path, and what is there."""

    def __init__(self, crates: dict[str, dict]) -> None:
        self.crates = crates
        self.items: dict[str, str] = {}
        # The other name under which a type is exported.
        self.aliases: dict[str, set[str]] = {}
        for name, crate in crates.items():
            self.add(crate, crate["index"][str(crate["root"])], name)

    def find(self, crate: dict, number: int) -> tuple[dict, dict] | None:
        if item := crate["index"].get(str(number)):
            return crate, item
        wanted = crate["paths"].get(str(number))
        other = wanted and self.crates.get(wanted["path"][0])
        for key, known in other["paths"].items() if other else []:
            if (known["path"], known["kind"]) == (wanted["path"], wanted["kind"]) and key in other["index"]:
                return other, other["index"][key]
        return None

    def add(self, crate: dict, item: dict, path: str) -> None:
        [(kind, inner)] = item["inner"].items()

        def children(numbers: list) -> list[dict]:
            return [crate["index"][str(number)] for number in numbers if str(number) in crate["index"]]

        def add_all(items: list[dict], separator: str = "::") -> None:
            for one in items:
                self.add(crate, one, path + separator + one["name"])

        self.items[path] = kind
        if kind == "module":
            add_all([one for one in children(inner["items"]) if one["name"]])
            for one in children(inner["items"]):
                if "use" in one["inner"]:
                    self.add_export(crate, one["inner"]["use"], path)
        elif kind in ("struct", "enum", "variant"):
            numbers, is_whole = (inner["variants"], True) if kind == "enum" else fields(inner["kind"])
            add_all(children(numbers), "::" if kind == "enum" else ".")
            if is_whole and "non_exhaustive" not in str(item["attrs"]):
                self.items[path + PARTS] = " ".join(one["name"] for one in children(numbers))
            for block in (one["inner"]["impl"] for one in children(inner.get("impls", []))):
                if not block["trait"]:
                    add_all(children(block["items"]))
                elif not (block["blanket_impl"] or block["is_negative"] or text(block["trait"]) in UNSTABLE_TRAITS):
                    self.items[f"{path} implements {text(block['trait'])}"] = "impl"
        elif kind == "trait":
            add_all(children(inner["items"]))
            required = (one for one in children(inner["items"]) if not one["inner"].get("function", {}).get("has_body"))
            self.items[path + PARTS] = " ".join(one["name"] for one in required)
        elif kind == "function":
            arguments = [argument for _name, argument in inner["sig"]["inputs"]]
            self.items[path] = text([inner["header"]["is_async"], *arguments, inner["sig"]["output"]])
        elif kind == "struct_field":
            self.items[path] = text(inner)
        elif kind in ("constant", "assoc_const", "type_alias"):
            self.items[path] = text(inner["type"])

    def add_export(self, crate: dict, export: dict, module: str) -> None:
        path = module if export["is_glob"] else f"{module}::{export['name']}"
        if found := self.find(crate, export["id"]):
            self.aliases.setdefault(export["name"], set()).add(found[1]["name"])
            self.add(*found, path)
        else:
            self.items.setdefault(path, "of another project")

    def is_same(self, then: str, now: str) -> bool:
        """Whether two types differ only by names that this API has aliases for."""
        words = [re.split(r"\b", one) for one in (then, now)]
        return len(words[0]) == len(words[1]) and all(a == b or b in self.aliases.get(a, ()) for a, b in zip(*words))


def fields(kind: str | dict) -> tuple[list, bool]:
    """The public fields of a struct or variant, and whether they are all."""
    if isinstance(kind, str):
        return [], True
    [content] = kind.values()
    return (content, None not in content) if isinstance(content, list) else (content["fields"], not content["has_stripped_fields"])


def differences(then: Api, now: Api):
    gone: list[str] = []
    for path, was in sorted(then.items.items()):
        if any(re.match(re.escape(outer) + r"\W", path) for outer in gone):
            continue
        if path not in now.items and not path.endswith(PARTS):
            gone.append(path)
            yield f"gone: {path}"
        elif path.endswith(PARTS):
            if path not in now.items and was:
                yield f"closed: {path.removesuffix(PARTS)}"
            elif path.removesuffix(PARTS) in MAY_GROW:
                continue
            elif added := [part for part in now.items.get(path, "").split() if part not in was.split()]:
                yield f"added: {path.removesuffix(PARTS)}: {' '.join(added)}"
        elif not now.is_same(was, now.items[path]):
            yield f"changed: {path}"


def is_compatible(release: str, now: Api) -> bool:
    """Compares the API with that of a release, and prints the result."""
    archive = subprocess.run(["git", "archive", release], cwd=ROOT, check=True, capture_output=True).stdout
    with tarfile.open(fileobj=io.BytesIO(archive)) as files:
        files.extractall(WORK / release, filter="data")
    then = Api(documented(WORK / release))
    if missing := [path for path in LANDMARKS if path not in then.items]:
        sys.exit(f"the documentation of {release} lacks {', '.join(missing)}, so it cannot be compared")
    known = KNOWN.read_text().splitlines() if release == FIRST_RELEASE else []
    # A type that several modules export counts once.
    found = {re.sub(r"(?<=::)([a-z_]+::)+(?=[A-Z])", "", line) for line in differences(then, now)}
    unknown = sorted(found.difference(known))
    print(f"{len(then.items)} items of {release} compared; new differences: {len(unknown)}", *unknown, sep="\n")
    return not unknown


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("releases", nargs="*", help=f"some of: {', '.join(RELEASES)} [default: all]")
    releases = parser.parse_args().releases or RELEASES
    if unknown := [release for release in releases if release not in RELEASES]:
        parser.error(f"unknown releases: {', '.join(unknown)}; the releases are: {', '.join(RELEASES)}")
    now = Api(documented(ROOT))
    incompatible = [release for release in releases if not is_compatible(release, now)]
    return 1 if incompatible else 0


if __name__ == "__main__":
    sys.exit(main())
