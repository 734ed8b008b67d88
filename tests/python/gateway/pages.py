"""A real browser: `EventSource` from an allowed origin, and nothing from any other."""

import contextlib
import functools
import http.server
import json
import shutil
import threading
from collections.abc import Iterator

from nodes import Site, events
from playwright.sync_api import sync_playwright
from processes import HOST, PATIENCE_S

LISTEN = """url => {
    window.values = [];
    window.source = new EventSource(url);
    source.onmessage = event => values.push(JSON.parse(event.data).value);
}"""
# Requests that need no preflight.
WRITE = """url => Promise.allSettled([
    fetch(`${url}/v1/topics/feed`, {method: "POST", mode: "no-cors", body: "forged"}),
    fetch(`${url}/subjects/s/versions`, {method: "POST", mode: "no-cors", body: JSON.stringify({schema: '"int"'})}),
])"""


class Quiet(http.server.SimpleHTTPRequestHandler):
    def log_message(self, *_: object) -> None:
        pass


@contextlib.contextmanager
def origin(site: Site) -> Iterator[str]:
    with http.server.ThreadingHTTPServer((HOST, 0), functools.partial(Quiet, directory=str(site.directory))) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield f"http://{HOST}:{server.server_port}"
        server.shutdown()


def browser(site: Site) -> None:
    with origin(site) as own, origin(site) as foreign, sync_playwright() as playwright:
        chromium = playwright.chromium.launch(executable_path=shutil.which("chromium"), args=["--no-proxy-server"])
        context = chromium.new_context(ignore_https_errors=True)
        context.set_default_timeout(PATIENCE_S * 1000)
        for is_secured in (False, True):
            with site.nodes(f"browser-{is_secured}", is_secured=is_secured, api_origins=own) as nodes:
                nodes.create_topic("feed")
                if is_secured:
                    nodes.cli("user", "grant", "ANONYMOUS", "--produce", "*", "--consume", "feed")
                nodes.cli("produce", "feed", stdin="one\ntwo")
                page, stream = context.new_page(), f"{nodes.url()}/v1/topics/feed/records"
                page.goto(foreign)
                page.evaluate(WRITE, nodes.url())
                page.evaluate(LISTEN, stream)
                page.wait_for_function("source.readyState == EventSource.CLOSED")
                assert page.evaluate("values") == [] and nodes.http("GET", "/subjects").json() == []
                assert nodes.http("GET", "/v1/topics/feed/records", host="rebound.example").status == 403

                page.goto(own)
                page.evaluate(LISTEN, stream)
                page.wait_for_function("values.length >= 2")
                nodes.kill(1)
                nodes.start(1)
                page.evaluate(WRITE.replace("forged", "three"), nodes.url())
                page.wait_for_function("values.length >= 3")
                assert page.evaluate("values") == ["one", "two", "three"]
                page.close()


def starting(site: Site) -> None:
    """A browser gives up after any status but 200, so a node that is not ready must send its refusal as an event."""
    with site.nodes("starting", count=3) as nodes:
        nodes.create_topic("feed")
        nodes.cli("produce", "feed", stdin="one")
        path, accept = "/v1/topics/feed/records", "text/event-stream"
        with nodes.open("GET", path, accept=accept) as response:
            last_id = next(events(response))["id"]
        nodes.kill(1, 2, 3)
        nodes.start(1, until="listening")
        assert nodes.http("GET", path, accept=accept).status == 503
        with nodes.open("GET", path, accept=accept, last_event_id=last_id) as response:
            assert [(it["event"], json.loads(it["data"])["retriable"]) for it in events(response)] == [("failure", True)]
