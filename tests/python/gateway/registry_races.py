"""Requests that read the registry in several steps, while other clients change it."""

import contextlib
import json
import select
import socket
import socketserver
import threading
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from nodes import Nodes, Site
from processes import HOST

KEPT = [f"kept{it:02}" for it in range(20)]
ROUNDS = 10
PAGE_VERSIONS = 2000


def schema(name: str, field: str = "id", stage: str = "final", references: Sequence[str] = ()) -> dict[str, Any]:
    """Those of the same name are compatible with each other."""
    return {
        "schema": json.dumps({"type": "record", "name": name, "fields": [{"name": field, "type": "long", "default": 0}]}),
        "metadata": {"properties": {"stage": stage}},
        "references": [{"name": it, "subject": it, "version": 1} for it in references],
    }


def register(nodes: Nodes, subject: str, body: dict[str, Any]) -> None:
    nodes.http("POST", f"/subjects/{subject}/versions", body).json()


@contextlib.contextmanager
def repeatedly(change: Callable[[int], None]) -> Iterator[None]:
    """Calls `change` with 0, 1, 2 and so on in another thread."""
    stop = threading.Event()

    def repeat() -> int:
        count = 0
        while not stop.is_set():
            change(count)
            count += 1
        return count

    with ThreadPoolExecutor() as pool:
        writer = pool.submit(repeat)
        try:
            yield
        finally:
            stop.set()
        assert writer.result() > 0, "the registry did not change"


def export(nodes: Nodes) -> list[dict[str, Any]]:
    versions: list[dict[str, Any]] = json.loads(nodes.cli("schema", "export"))["versions"]
    referenced = {it["subject"] for version in versions for it in version.get("references", [])}
    missing = referenced - {it["subject"] for it in versions}
    assert not missing, f"the export references {missing}, but lacks them"
    return versions


def deletions(site: Site) -> None:
    """`orders` gets versions that are deleted permanently, together with a subject that they reference."""

    def change(count: int) -> None:
        part = f"part{count}"
        register(nodes, part, schema(part))
        register(nodes, "orders", schema("orders", part, "draft", [*KEPT, part]))
        version = nodes.http("GET", "/subjects/orders/versions").json()[-1]
        for query in ("", "?permanent=true"):
            for path in (f"orders/versions/{version}", part):
                nodes.http("DELETE", f"/subjects/{path}{query}").json()

    def lasting(versions: list[dict[str, Any]]) -> list[str]:
        return sorted({it["subject"] for it in versions if not it["subject"].startswith("part")})

    every, check = [*KEPT, "orders"], "/compatibility/subjects/orders/versions?verbose=true"
    with site.nodes("deletions") as nodes:
        for subject in every:
            register(nodes, subject, schema(subject))
        with repeatedly(change):
            for _ in range(ROUNDS):
                assert lasting(export(nodes)) == every
                assert lasting(nodes.http("GET", "/schemas?deleted=true&latestOnly=true&offset=1").json()) == every[1:]
            for _ in range(ROUNDS * 10):
                resolved = nodes.http("GET", "/schemas?deleted=true&subjectPrefix=orders&format=resolved").json()
                assert lasting(resolved) == ["orders"]
                assert nodes.http("GET", "/subjects/orders/metadata?key=stage&value=final&deleted=true").json()["version"] == 1
                verdict = nodes.http("POST", check, schema("orders", "new")).json()
                assert verdict["is_compatible"], verdict


def paged_export(site: Site) -> None:
    """After the first page of the list, a version is added to it, and one that references it to the second."""
    has_changed = threading.Event()

    class Relay(socketserver.BaseRequestHandler):
        def handle(self) -> None:
            with socket.create_connection((HOST, nodes.ports[1])) as broker, contextlib.suppress(ConnectionError):
                peers = {broker: self.request, self.request: broker}
                while data := (sender := select.select(list(peers), [], [])[0][0]).recv(1 << 16):
                    if b"kept0" in data and b"kept1" in data and not has_changed.is_set():
                        has_changed.set()
                        register(nodes, "a", schema("part"))
                        register(nodes, "z", schema("whole", references=["a"]))
                    peers[sender].sendall(data)

    with socketserver.ThreadingTCPServer((HOST, 0), Relay) as relay:
        address = f"{HOST}:{relay.server_address[1]}"
        with site.nodes("paged", advertised_address=address) as nodes:
            threading.Thread(target=relay.serve_forever, daemon=True).start()
            nodes.stack.callback(relay.shutdown)
            nodes.variables["TIDEMARK_BROKERS"] = address
            for index in range(PAGE_VERSIONS + 1):
                register(nodes, f"kept{index}", schema("kept"))
            assert len(export(nodes)) == PAGE_VERSIONS + 3


def hidden_reference(site: Site) -> None:
    """A referenced version that ACLs hide is not a race, so the export finishes as a partial success."""
    with site.nodes("hidden", is_secured=True) as nodes:
        nodes.create_user("admin", "--admin")
        nodes.create_user("reader", "--consume", "orders", "--group", "reader")
        for topic, references in (("secret", []), ("orders", ["secret-value"])):
            nodes.create_topic(topic)
            nodes.http("POST", f"/subjects/{topic}-value/versions", schema(topic, references=references), user="admin").json()
        for user in ("admin", "reader"):
            done = nodes.run("--login", f"{user}/tidemark.toml", "schema", "export", TIDEMARK_SECURITY_DIR="")
            assert done.returncode == (7 if user == "reader" else 0), done
            assert (b'version 1 of "secret-value"' in done.stderr) == (user == "reader"), done
