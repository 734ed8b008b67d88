"""The administration of topics in the console, in a real browser, and the attempts of another site to do the same.

    PYTHONPATH=tests/python/bucket:tests/python/gateway python3 tests/python/console_topics.py target/debug

It needs the packages of `gateway/requirements.txt`. Screenshots go to SHOTS, if that is set. Prints `ok` at the end.
"""

import contextlib
import functools
import json
import re
import signal
import sys
import tempfile
import threading
from collections.abc import Iterator
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

from console import PATIENCE_MS, check_view, launch
from nodes import PASSWORD, Nodes, Site, basic
from playwright.sync_api import Browser, Locator, Page, Route, expect, sync_playwright
from processes import HOST, reserve_port, wait_until

MARKUP = "<img src=x onerror=document.title='gone'>"
UNKNOWN = "The outcome is unknown"


@contextlib.contextmanager
def console_page(browser: Browser, url: str, user: str = "") -> Iterator[Page]:
    login = {"username": user, "password": PASSWORD} if user else None
    complaints: list[str] = []
    with browser.new_context(base_url=url, ignore_https_errors=True, http_credentials=login) as context:
        context.set_default_timeout(PATIENCE_MS)
        page = context.new_page()
        page.on("pageerror", lambda error: complaints.append(str(error)))
        # This includes markup that the content security policy had to block.
        page.on("console", lambda line: complaints.append(line.text) if line.type in ("error", "warning") else None)
        yield page
    # The browser also reports each refusal and lost response.
    unexpected = [text for text in complaints if "Failed to load resource" not in text]
    assert not unexpected, unexpected


def console_url(nodes: Nodes) -> str:
    """That of node 1, from its banner."""
    address = re.search(r"metrics and health +https?://([^/\s]+)", (nodes.site.directory / f"{nodes.name}-1.log").read_text())
    assert address, "the banner has the console's address"
    return f"{'https' if nodes.is_secured else 'http'}://{address[1]}/"


def look(page: Page, name: str) -> None:
    for width, scheme in ((390, "dark"), (1280, "light")):
        page.set_viewport_size({"width": width, "height": 900})
        page.emulate_media(color_scheme=scheme)
        check_view(page, f"{width}-{scheme}-{name}")
        assert page.evaluate("[...document.querySelectorAll('dialog')].every((it) => it.scrollWidth <= it.clientWidth)"), name


def click(within: Page | Locator, name: str) -> None:
    within.get_by_role("button", name=name, exact=True).click()


def open_dialog(page: Page, topic: str, button: str) -> Locator:
    page.goto("about:blank")
    page.goto(f"#/topics/{topic}/details")
    click(page, button)
    return page.get_by_role("dialog")


def add_setting(dialog: Locator, name: str, value: str) -> None:
    click(dialog, "Add a setting")
    dialog.get_by_label("Name of the setting").last.fill(name)
    dialog.get_by_label(f"Value of {name}").fill(value)


def delete(dialog: Locator, topic: str) -> None:
    dialog.get_by_label("Type the topic's name").fill(topic)
    click(dialog, "Delete topic")


def topics(nodes: Nodes) -> list[str]:
    return [it["name"] for it in json.loads(nodes.cli("topic", "list", "-o", "json"))["topics"]]


def described(page: Page, topic: str) -> Any:
    return page.request.get(f"console/api/topic?name={topic}").json()


def own_settings(page: Page, topic: str) -> dict[str, str]:
    return {it["name"]: it["value"] for it in described(page, topic)["settings"] if it["source"] == "topic"}


def create(page: Page, nodes: Nodes) -> None:
    page.goto("#/topics")
    click(page, "Create topic…")
    dialog = page.get_by_role("dialog")
    dialog.get_by_label("Name").fill(MARKUP)
    page.keyboard.press("Enter")
    expect(dialog.get_by_role("alert")).to_contain_text("<img")
    dialog.get_by_label("Name").fill("orders")
    dialog.get_by_label("Partitions").fill("2")
    dialog.get_by_label("Retention").fill("30d")
    for name, value in {"segment_ms": "1d", "max_batch_bytes": "2MiB", "leader_racks": "mars"}.items():
        add_setting(dialog, name, value)
    click(dialog, "Preview")
    expect(dialog.get_by_label("Warnings")).to_contain_text('no broker has the rack "mars"')
    assert "orders" not in topics(nodes)
    look(page, "create")
    click(dialog, "Create")
    dialog.get_by_role("link", name="orders").click()
    page.get_by_role("button", name="Delete…").wait_for()
    look(page, "actions")
    assert len(described(page, "orders")["partitions"]) == 2


def change_only_what_was_edited(page: Page, nodes: Nodes) -> None:
    dialog = open_dialog(page, "orders", "Change settings…")
    page.set_viewport_size({"width": 390, "height": 500})
    click(dialog, "Reset leader_racks")
    dialog.get_by_label("Retention", exact=True).fill("2d")
    page.keyboard.press("Enter")
    expect(dialog.get_by_text("records older than 2d are deleted")).to_be_in_viewport()
    dialog.get_by_label("Retention", exact=True).fill("1h")
    expect(dialog.get_by_label("Warnings")).to_have_count(0)
    click(dialog, "Preview")
    expect(dialog.get_by_label("Warnings")).to_contain_text("records older than 1h are deleted")
    assert own_settings(page, "orders")["retention_ms"] == "2592000000"
    look(page, "alter")
    nodes.cli("topic", "alter", "orders", "--set=segment_ms=2d", "--unset=max_batch_bytes", "--set=delete_retention_ms=5")
    click(dialog, "Apply")
    expect(dialog.get_by_role("status")).to_have_text("The settings were changed.")
    assert own_settings(page, "orders") == {"retention_ms": "3600000", "segment_ms": "172800000", "delete_retention_ms": "5"}


def add_partitions(page: Page) -> None:
    dialog = open_dialog(page, "orders", "Add partitions…")
    dialog.get_by_label("New total").fill("1")
    click(dialog, "Preview")
    expect(dialog.get_by_role("alert")).to_contain_text("partitions cannot be removed")
    dialog.get_by_label("New total").fill("5")
    click(dialog, "Preview")
    expect(dialog.get_by_label("Warnings")).to_contain_text("keyed records may go to a different partition")
    expect(dialog).to_contain_text("This affects cluster")
    look(page, "partitions")
    click(dialog, "Add partitions")
    dialog.get_by_role("status").wait_for()
    assert len(described(page, "orders")["partitions"]) == 5


def a_newer_topic_is_not_deleted(page: Page, nodes: Nodes) -> None:
    dialog = open_dialog(page, "orders", "Delete…")
    dialog.get_by_text("0 records").wait_for()
    nodes.cli("topic", "delete", "orders", "--yes")
    nodes.create_topic("orders")
    # By now the page has polled the new topic's description.
    page.get_by_text("deleted and created again").wait_for()
    delete(dialog, "orders")
    expect(dialog.get_by_role("alert")).to_contain_text("has already been deleted")
    page.keyboard.press("Escape")
    expect(page.get_by_role("button", name="Delete…")).to_be_disabled()
    assert "orders" in topics(nodes)


def a_deletion_needs_the_name(page: Page, nodes: Nodes) -> None:
    page.goto("#/topics/orders")
    page.get_by_role("button", name="Produce…").wait_for()
    nodes.cli("produce", "orders", stdin="a\nb\nc\n")
    dialog = open_dialog(page, "orders", "Delete…")
    dialog.get_by_text("3 records").wait_for()
    dialog.get_by_label("Type the topic's name").fill("order")
    expect(dialog.get_by_role("button", name="Delete topic")).to_be_disabled()
    dialog.get_by_label("Type the topic's name").fill("orders")
    look(page, "delete")
    click(dialog, "Delete topic")
    dialog.get_by_role("link", name="Show all topics").click()
    page.get_by_role("button", name="Create topic…").wait_for()
    assert "orders" not in topics(nodes)


def a_lost_response_is_no_failure(page: Page, nodes: Nodes) -> None:
    def drop(route: Route) -> None:
        route.fetch()
        route.abort()

    def time_out_in_a_proxy(route: Route) -> None:
        route.fetch()
        route.fulfill(status=504, content_type="text/plain", body="upstream timed out")

    for lose in (drop, time_out_in_a_proxy):
        nodes.create_topic("lost")
        dialog = open_dialog(page, "lost", "Delete…")
        page.route("**/topic/delete", lose, times=1)
        delete(dialog, "lost")
        expect(dialog.get_by_role("alert")).to_contain_text(UNKNOWN)
        assert "lost" not in topics(nodes)


def a_timeout_is_no_failure(browser: Browser, site: Site) -> None:
    # The long timeouts keep the controller in office while the deletion waits for a majority.
    with site.nodes("three", 3, console="admin", election_timeout="5s", broker_session_timeout="1m") as nodes:
        nodes.create_topic("orders")
        with console_page(browser, console_url(nodes)) as page:
            dialog = open_dialog(page, "orders", "Delete…")
            dialog.get_by_text("0 records").wait_for()

            def pause_the_majority(route: Route) -> None:
                for node in (2, 3):
                    nodes.processes[node].send_signal(signal.SIGSTOP)
                route.continue_()

            page.route("**/topic/delete", pause_the_majority)
            delete(dialog, "orders")
            expect(dialog.get_by_role("alert")).to_contain_text(UNKNOWN)
            look(page, "unknown")


def a_mirrored_topic_is_refused(page: Page, nodes: Nodes, site: Site) -> None:
    with site.nodes("source") as source:
        source.create_topic("copied")
        (site.directory / "sources/east.properties").write_text(f"bootstrap.servers={source.brokers}\n")
        nodes.cli("mirror", "start", "east")
        wait_until("the mirror's topic", lambda: "copied" in topics(nodes))
        dialog = open_dialog(page, "copied", "Add partitions…")
        click(dialog, "Preview")
        expect(dialog.get_by_role("alert")).to_contain_text("read-only copy in mirror east")
        dialog = open_dialog(page, "copied", "Change settings…")
        add_setting(dialog, "cleanup_policy", "compact")
        click(dialog, "Preview")
        expect(dialog.get_by_role("alert")).to_contain_text("read-only copy in mirror east")


def a_denial_is_shown_and_audited(page: Page, nodes: Nodes) -> None:
    nodes.cli("user", "grant", "shop", "--allow", "delete topic orders")
    dialog = open_dialog(page, "orders", "Delete…")
    nodes.cli("user", "revoke", "shop", "--allow", "delete topic orders")
    delete(dialog, "orders")
    expect(dialog.get_by_role("alert")).to_contain_text("delete topic orders")
    expect(dialog.get_by_role("alert")).not_to_contain_text(UNKNOWN)
    assert "denied" in nodes.cli("audit", "--user", "shop", "--action", "topic.delete")


@contextlib.contextmanager
def other_site(directory: Path) -> Iterator[int]:
    """Serves an empty page, and yields its port."""
    directory.mkdir()
    (directory / "index.html").write_text("<!doctype html><body></body>")
    with ThreadingHTTPServer((HOST, 0), functools.partial(SimpleHTTPRequestHandler, directory=str(directory))) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield server.server_port
        server.shutdown()


# Resolves to the type of the response, or to `blocked`.
FETCH = """([url, options]) => fetch(url, { credentials: 'include', ...options }).then((it) => it.type, () => 'blocked')"""
# A form of plain text sends `name=value`, which is valid JSON if the equals sign falls into a string.
POST_FORM = """([action, name, value]) => {
    const form = Object.assign(document.createElement('form'), { action, method: 'post', enctype: 'text/plain' });
    form.append(Object.assign(document.createElement('input'), { name, value }));
    document.body.append(form);
    form.submit();
}"""
FRAME = """(src) => { document.body.append(Object.assign(document.createElement('iframe'), { src })); }"""


def other_sites_change_nothing(page: Page, nodes: Nodes, url: str, port: int) -> None:
    """The browser has the console's login, if there is one, and the other site even knows the topic's id."""
    nodes.create_topic("target")
    open_dialog(page, "target", "Delete…")
    deletion = json.dumps({"topic": {"name": "target", "id": described(page, "target")["id"]}, "typed_name": "target"})
    creation = {"name": "planted", "set": ["retention_ms=1d"]}
    own_header = {"x-tidemark-console": "1"}
    plan = page.request.post("console/api/topic/create", data=creation, headers=own_header).json()
    form_fields = json.dumps(creation | {"confirmed": plan}).split("=")
    target, post = f"{url}console/api/topic/delete", {"method": "POST", "body": deletion}
    # Another port is another origin of the same site, and another host name is another site.
    for host in (HOST, "localhost"):
        with page.context.new_page() as other:
            if nodes.is_secured:
                # Browsers differ in when they attach a remembered login, so this one always does.
                other.set_extra_http_headers({"Authorization": basic("root")})
            other.goto(f"http://{host}:{port}/")
            assert other.evaluate(FETCH, [f"{url}console/api/topics", {}]) == "blocked"
            with other.expect_console_message(lambda line: "preflight" in line.text):
                assert other.evaluate(FETCH, [target, post | {"headers": own_header}]) == "blocked"
            with other.expect_response(target) as response:
                other.evaluate(FETCH, [target, post | {"mode": "no-cors", "headers": own_header}])
            assert response.value.status == 403, response.value.status
            with other.expect_console_message(lambda line: "frame-ancestors" in line.text):
                other.evaluate(FRAME, f"{url}#/topics/target/details")
            with other.expect_response("**/topic/create") as response:
                other.evaluate(POST_FORM, [f"{url}console/api/topic/create", *form_fields])
            assert response.value.status == 403, response.value.status
            other.wait_for_url("**/topic/create")
    assert "target" in topics(nodes) and "planted" not in topics(nodes)
    assert page.evaluate(FETCH, [target, post | {"headers": own_header}]) == "basic"
    assert "target" not in topics(nodes), "the same request works from the console's own page"


def main() -> None:
    expect.set_options(timeout=PATIENCE_MS)
    with tempfile.TemporaryDirectory() as directory, sync_playwright() as playwright, launch(playwright) as browser:
        site = Site(Path(sys.argv[1]).resolve(), Path(directory), "")
        sources = site.directory / "sources"
        sources.mkdir()
        with other_site(site.directory / "other") as port:
            address = f"{HOST}:{reserve_port()}"
            with site.nodes("open", http_listen=address, console="admin", sources_dir=str(sources)) as nodes:
                with console_page(browser, f"http://{address}/") as page:
                    create(page, nodes)
                    change_only_what_was_edited(page, nodes)
                    add_partitions(page)
                    a_newer_topic_is_not_deleted(page, nodes)
                    a_lost_response_is_no_failure(page, nodes)
                    a_deletion_needs_the_name(page, nodes)
                    other_sites_change_nothing(page, nodes, f"http://{address}/", port)
                    a_mirrored_topic_is_refused(page, nodes, site)
            address = f"{HOST}:{reserve_port()}"
            with site.nodes("secured", is_secured=True, http_listen=address, console="admin") as nodes:
                nodes.create_topic("orders")
                nodes.create_user("root", "--admin")
                nodes.create_user("shop", "--consume", "orders")
                with console_page(browser, f"https://{address}/", "shop") as page:
                    a_denial_is_shown_and_audited(page, nodes)
                with console_page(browser, f"https://{address}/", "root") as page:
                    other_sites_change_nothing(page, nodes, f"https://{address}/", port)
        a_timeout_is_no_failure(browser, site)
    print("ok")


if __name__ == "__main__":
    main()
