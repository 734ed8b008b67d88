"""The marker, and the logs in pytest's report. This file also runs on the oldest supported Python."""

import subprocess
import sys
from pathlib import Path

import pytest
from tidemark import Cluster

pytestmark = pytest.mark.tidemark(settings={"default_partitions": 2, "rack": "from-the-module"})

FAILING_TESTS = """
import pytest, tidemark as package

VERBOSE = {"log_level": "info"}

@pytest.fixture(scope="session")
def shared():
    with package.start(settings=VERBOSE) as cluster:
        yield cluster

@pytest.mark.tidemark(settings=VERBOSE)
def test_fixtures(tidemark, shared):
    assert False

def test_block():
    with package.start(settings=VERBOSE):
        assert False
"""


@pytest.mark.tidemark(nodes=2, settings={"default_partitions": 5})
def test_markers_are_merged(tidemark: Cluster) -> None:
    tidemark.cli("topic", "create", "orders")
    assert len(tidemark.nodes) == 2
    assert len(tidemark.cli("partition", "list", "orders", "--output", "name").splitlines()) == 5
    assert "from-the-module" in tidemark.cli("broker", "list", "--output", "json")


def test_failures_show_the_logs(tmp_path: Path) -> None:
    (tmp_path / "test_failing.py").write_text(FAILING_TESTS)
    report = subprocess.run([sys.executable, "-m", "pytest"], cwd=tmp_path, capture_output=True, text=True).stdout
    assert "2 failed" in report
    for title in ("Captured log of tidemark", "Captured log of shared", "Captured stderr call"):
        assert "INFO" in report.partition(title)[2].splitlines()[1], report
