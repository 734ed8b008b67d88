"""Runs the programs that the deployment tests drive."""

import json
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any

if not __debug__:
    raise SystemExit("the checks are assertions, which -O and PYTHONOPTIMIZE turn off")

REPOSITORY = Path(__file__).resolve().parents[3]
CHART = REPOSITORY / "deploy/helm/tidemark"
VERSION = (CHART / "Chart.yaml").read_text().partition("\nappVersion: ")[2].split()[0]
PATIENCE_S = 180


class CommandFailed(Exception):
    """Its text has the command and everything that it printed."""


def run(*command: str | Path, stdin: str = "") -> str:
    done = subprocess.run(command, input=stdin, capture_output=True, text=True, timeout=2 * PATIENCE_S)
    if done.returncode != 0:
        raise CommandFailed(f"`{' '.join(map(str, command))}` exited with {done.returncode}:\n{done.stdout}{done.stderr}")
    return done.stdout


def failure_of(action: Callable[[], object]) -> str:
    try:
        action()
    except CommandFailed as failure:
        return str(failure)
    raise AssertionError("a command that should have failed succeeded")


def wait_until(what: str, condition: Callable[[], object]) -> None:
    """A command that fails counts as a condition that is not met yet."""
    deadline, reason = time.monotonic() + PATIENCE_S, ""
    while time.monotonic() < deadline:
        try:
            if condition():
                return
        except CommandFailed as failure:
            reason = str(failure)
        time.sleep(1)
    raise AssertionError(f"timed out waiting for {what}\n{reason}")


def helm(*arguments: str, values: Mapping[str, Any], chart: Path = CHART) -> str:
    return run("helm", *arguments, chart, "--values", "-", stdin=json.dumps(values))


@contextmanager
def released_chart() -> Iterator[Path]:
    """The chart of the release f786c966."""
    with tempfile.TemporaryDirectory() as directory:
        run("git", "-C", REPOSITORY, "archive", f"--output={directory}/deploy.tar", "f786c966", "deploy")
        run("tar", "-C", directory, "-xf", f"{directory}/deploy.tar")
        yield Path(directory, CHART.relative_to(REPOSITORY))
