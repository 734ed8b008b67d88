"""The fixtures `tidemark` and `tidemark_cluster`. pytest loads this module through an entry point."""

from __future__ import annotations

from collections.abc import Generator, Iterator
from typing import Any

import pytest

from ._cluster import Cluster, start


@pytest.fixture
def tidemark(request: pytest.FixtureRequest) -> Iterator[Cluster]:
    """A Kafka-compatible broker with a schema registry, for this test alone."""
    with _start_as_marked(request.node, nodes=1) as cluster:
        yield cluster


@pytest.fixture
def tidemark_cluster(request: pytest.FixtureRequest) -> Iterator[Cluster]:
    """A Kafka-compatible cluster of three nodes, for this test alone."""
    with _start_as_marked(request.node, nodes=3) as cluster:
        yield cluster


def pytest_configure(config: pytest.Config) -> None:
    marker = "tidemark(nodes, secure, settings, kafka_settings, ports, timeout)"
    config.addinivalue_line("markers", f"{marker}: options of the Tidemark fixtures.")


@pytest.hookimpl(hookwrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, Any, None]:
    """Adds to a failure the logs of every cluster that is a fixture of the test, including the user's own fixtures."""
    report = (yield).get_result()
    if report.failed:
        for name, value in (getattr(item, "funcargs", None) or {}).items():
            if isinstance(value, Cluster) and (logs := value.logs):
                report.sections.append((f"Captured log of {name}", logs))


def _start_as_marked(test: pytest.Item, **options: Any) -> Cluster:
    """A test's marker overrides that of its class or module, option by option and setting by setting."""
    __tracebackhide__ = True
    for marker in reversed(list(test.iter_markers("tidemark"))):
        if marker.args:
            raise TypeError("the marker `tidemark` takes only keywords, as in `tidemark(nodes=3)`")
        merged = {name: {**options.get(name, {}), **(marker.kwargs.get(name) or {})} for name in ("settings", "kafka_settings")}
        options = {**options, **marker.kwargs, **merged}
    return start(**options)
