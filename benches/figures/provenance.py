"""Establishes which commit and machine a result comes from."""

import hashlib
import platform
import re
import subprocess
from pathlib import Path

from host import describe_host, run_tool
from launch import PRODUCT, REPOSITORY
from saved import FiguresError, Origin, Run

# A change to these files cannot change a result, other than through a command that the page shows.
NEUTRAL = ("*.md", "docs", ".ci", ".github", "benches/figures")
# All that a standalone section uses of the checkout.
STANDALONE_FILES = ("benches/stock", "tests/java/kafka")
# `.ci/long mutants` prints this line before it tests the mutants.
MUTANTS_HEADER = re.compile(r"=== mutants of (\S+) on (\S+): (.+)")


def changed_files(*commits: str, within: tuple[str, ...] = (".",)) -> list[str]:
    """Between two commits, or between one and the working tree."""
    command = ["git", "diff", "--name-only", *commits, "--", *within, *(f":!{pattern}" for pattern in NEUTRAL)]
    done = subprocess.run(command, cwd=REPOSITORY, capture_output=True, text=True, check=False)
    if done.returncode:
        raise FiguresError(f"this repository does not have the commit {' or '.join(commits)}: {done.stderr.strip()}")
    return done.stdout.splitlines()


def describe_origin(programs: Path, quick: bool, standalone: bool = False) -> Origin:
    """The commit is the one that the binaries name. The benchmarks in the checkout must be of that commit, too.

    For standalone sections, it is enough that the repository has that commit, and that their benchmark is committed.
    """
    printed = [run_tool([programs / name, "--version"]) for name in PRODUCT]
    version, _, commit = printed[0].removeprefix("tidemarkd ").removesuffix(")").partition(" (")
    if not quick:
        if not re.fullmatch(r"[0-9a-f]{7,40}", commit) or printed[1] != f"tidemark {version} ({commit})":
            raise FiguresError(f"the binaries do not name one commit ({'; '.join(printed)}); build both from a clean checkout")
        if (changed := changed_files(commit)) and not standalone:
            raise FiguresError(f"the binaries are of {commit}, but {changed[0]} has changed; rebuild, or check out that commit")
        if standalone and (changed := changed_files("HEAD", within=STANDALONE_FILES)):
            raise FiguresError(f"{changed[0]} has uncommitted changes; commit them, so that the figures can be repeated")
    checksums = {name: hashlib.sha256((programs / name).read_bytes()).hexdigest() for name in PRODUCT}
    file_system = run_tool(["findmnt", "--noheadings", "--output=FSTYPE", "-T", programs]).split()[-1]
    return Origin(commit or "unknown", version, checksums, f"{describe_host()}, {file_system}", platform.node(), quick)


def saved_mutants_run(log: Path, origin: Origin) -> Run:
    """Takes the part about mutants from the output of `.ci/long mutants`."""
    text = log.read_text(errors="replace")
    headers = list(MUTANTS_HEADER.finditer(text))
    if not headers:
        raise FiguresError(f"{log} has no line `=== mutants of COMMIT on HOST: COMMAND`; save the output of `.ci/long mutants`")
    commit, hostname, command = headers[-1].groups()
    if not origin.quick:
        if not re.fullmatch(r"[0-9a-f]{40}", commit) or changed_files(commit, origin.commit):
            raise FiguresError(f"{log} is of commit {commit}, but the binaries are of {origin.commit}; test the mutants again")
        if hostname != origin.hostname:
            raise FiguresError(f"{log} is from {hostname}, but this machine is {origin.hostname}; test the mutants here")
    # The output of later suites may follow the summary.
    results = re.split(r"(?<=\d found\n)", text[headers[-1].end() :], maxsplit=1)[0]
    return Run(command.strip(), 0, results)


def check_all_mutants_tested(tested: set[str]) -> None:
    patches = "".join(path.read_text() for path in (REPOSITORY / "tests/mutants").glob("*.patch"))
    if missing := set(re.findall(r'is_put_back\("([^"]+)"', patches)) - tested:
        raise FiguresError(f"{len(missing)} mutants were not tested, such as {min(missing)}; run `cargo sim --bugs` for all")
