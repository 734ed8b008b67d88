"""Requests that list versions and then read their schemas, while other clients delete versions permanently."""

import json
import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from nodes import Nodes, Site

KEPT = [f"kept-{it:02}" for it in range(30)]
# It sorts last, so its schemas are read longest after the list.
CHANGING = "temporary"
ROUNDS = 15


def schema(field: str, stage: str) -> dict[str, Any]:
    """All of these are compatible with each other."""
    text = json.dumps({"type": "record", "name": "Order", "fields": [{"name": field, "type": "long", "default": 0}]})
    return {"schema": text, "metadata": {"properties": {"stage": stage}}}


def register_and_delete(nodes: Nodes, prefix: str, stop: threading.Event) -> int:
    """Returns how many versions it has deleted."""
    count = 0
    while not stop.is_set():
        count += 1
        body = schema(f"{prefix}{count}", "draft")
        nodes.http("POST", f"/subjects/{CHANGING}/versions", body).json()
        version = nodes.http("POST", f"/subjects/{CHANGING}", body).json()["version"]
        for query in ("", "?permanent=true"):
            nodes.http("DELETE", f"/subjects/{CHANGING}/versions/{version}{query}").json()
    return count


def subjects(versions: list[dict[str, Any]]) -> list[str]:
    return sorted({it["subject"] for it in versions})


def deletions(site: Site) -> None:
    every, stop = [*KEPT, CHANGING], threading.Event()
    with site.nodes("deletions") as nodes, ThreadPoolExecutor() as pool:
        for index, subject in enumerate(every):
            nodes.http("POST", f"/subjects/{subject}/versions", schema(f"kept{index}", "final")).json()
        nodes.http("PUT", f"/config/{CHANGING}", {"compatibility": "FULL_TRANSITIVE"}).json()
        check = f"/compatibility/subjects/{CHANGING}/versions"
        reads: list[tuple[Callable[[], Any], Any]] = [
            (lambda: subjects(json.loads(nodes.cli("schema", "export"))["versions"]), every),
            (lambda: subjects(nodes.http("GET", "/schemas?deleted=true").json()), every),
            (lambda: subjects(nodes.http("GET", "/schemas?deleted=true&latestOnly=true&offset=1").json()), every[1:]),
            (lambda: nodes.http("GET", f"/subjects/{CHANGING}/metadata?key=stage&value=final&deleted=true").json()["version"], 1),
            (lambda: nodes.http("POST", check, schema("new", "draft")).json()["is_compatible"], True),
        ]
        writers = [pool.submit(register_and_delete, nodes, prefix, stop) for prefix in "ab"]
        try:
            for read, expected in reads * ROUNDS:
                assert (found := read()) == expected, f"{found} instead of {expected}"
        finally:
            stop.set()
        assert sum(it.result() for it in writers) > 0, "no version was deleted during the reads"
