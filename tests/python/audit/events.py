"""Reads the audit log through `tidemark audit`."""

import json
from typing import Any

from nodes import Nodes

TOPIC = "__tidemark+audit"
PARTIAL = 7
Event = dict[str, Any]


def report(nodes: Nodes, *arguments: str) -> dict[str, Any]:
    done = nodes.run("audit", "-o", "json", *arguments)
    assert done.returncode in (0, PARTIAL), done.stderr
    found: dict[str, Any] = json.loads(done.stdout)
    assert found["complete"] == (done.returncode == 0) == (b"incomplete" not in done.stderr), done
    return found


def search(nodes: Nodes, *arguments: str) -> list[Event]:
    """The result must be complete."""
    found = report(nodes, *arguments)
    assert found["complete"], found["gaps"]
    return list(found["events"])


def changes(event: Event) -> dict[str, tuple[str | None, str | None]]:
    return {change["name"]: (change["old"], change["new"]) for change in event["changes"]}
