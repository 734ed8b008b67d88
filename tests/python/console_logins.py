"""The ways into the console of a secured node: the browser's trust store, its password prompt, a client certificate, and a proxy.

    PYTHONPATH=tests/python/bucket:tests/python/gateway python3 tests/python/console_logins.py target/debug

It needs the packages of `gateway/requirements.txt`, `certutil` and `pk12util` of NSS, OpenSSL and HAProxy.
Prints `ok` at the end.
"""

import contextlib
import json
import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from console import PATIENCE_MS, QUIET, browser_path, launch
from console_topics import UNKNOWN, click, console_page, console_url
from nodes import PASSWORD, Nodes, Site
from playwright.sync_api import Error, Page, Playwright, expect, sync_playwright
from processes import HOST, await_port, reserve_port, running, scenario_directory

PROXY = """
defaults
    mode http
    timeout connect 60s
    timeout client 60s
    timeout server 60s
    retries 0
listen console
    bind {host}:{port} ssl crt {directory}/proxy.pem
    option forwardfor
    http-request deny unless {{ path_beg /tidemark/ }}
    http-request replace-path /tidemark(/.*) \\1
    server node {upstream} ssl verify required ca-file {directory}/shop/ca.pem
"""


def run(directory: Path, command: str) -> None:
    done = subprocess.run(command.split(), cwd=directory, capture_output=True, text=True)
    assert done.returncode == 0, f"{command}: {done.stdout}{done.stderr}"


def make_certificates(directory: Path) -> None:
    """A CA for clients, a certificate that it has signed for `CN=ann`, and one for the proxy."""
    new = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2"
    run(directory, f"{new} -subj /CN=clients -keyout clients.key -out clients.crt")
    leaf = "-addext basicConstraints=CA:FALSE -addext extendedKeyUsage=clientAuth"
    run(directory, f"{new} -subj /CN=ann -CA clients.crt -CAkey clients.key {leaf} -keyout ann.key -out ann.crt")
    run(directory, "openssl pkcs12 -export -in ann.crt -inkey ann.key -passout pass:ann -out ann.p12")
    run(directory, f"{new} -subj /CN=proxy -keyout proxy.pem.key -out proxy.pem")


@contextlib.contextmanager
def own_browser(playwright: Playwright, nodes: Nodes, name: str, has_certificate: bool = False) -> Iterator[Page]:
    """A browser whose user has imported the `ca.pem` that `user create --save` wrote, and maybe a client certificate."""
    directory = nodes.site.directory
    store = f"{name}/.pki/nssdb"
    (directory / store).mkdir(parents=True)
    run(directory, f"certutil -d sql:{store} -N --empty-password")
    run(directory, f"certutil -d sql:{store} -A -t C,, -n tidemark -i shop/ca.pem")
    profile = directory / name / "profile"
    if has_certificate:
        run(directory, f"pk12util -d sql:{store} -i ann.p12 -W ann")
        # This stands for the user's choice in the browser's dialog.
        choice: dict[str, Any] = {f"{console_url(nodes).rstrip('/')},*": {"setting": {"filters": [{}]}}}
        (profile / "Default").mkdir(parents=True)
        preferences = {"profile": {"content_settings": {"exceptions": {"auto_select_certificate": choice}}}}
        (profile / "Default/Preferences").write_text(json.dumps(preferences))
    home = {**os.environ, "HOME": str(directory / name)}
    with playwright.chromium.launch_persistent_context(
        profile, executable_path=browser_path(), args=QUIET, env=home, base_url=console_url(nodes)
    ) as context:
        context.set_default_timeout(PATIENCE_MS)
        yield context.pages[0]


def answer_prompts(page: Page, logins: list[tuple[str, str]]) -> None:
    """Takes one of the logins each time that the browser asks its user for a password, and cancels if none is left."""
    tools = page.context.new_cdp_session(page)

    def answer(event: dict[str, Any]) -> None:
        response = {"response": "CancelAuth"}
        if logins:
            user, password = logins.pop(0)
            response = {"response": "ProvideCredentials", "username": user, "password": password}
        tools.send("Fetch.continueWithAuth", {"requestId": event["requestId"], "authChallengeResponse": response})

    def resume(event: dict[str, Any]) -> None:
        # A navigation cancels the requests of the page that it leaves.
        with contextlib.suppress(Error):
            tools.send("Fetch.continueRequest", {"requestId": event["requestId"]})

    tools.on("Fetch.authRequired", answer)
    tools.on("Fetch.requestPaused", resume)
    tools.send("Fetch.enable", {"handleAuthRequests": True})


def the_password_prompt_logs_in_until_the_user_logs_out(page: Page, nodes: Nodes) -> None:
    logins = [("shop", "wrong"), ("shop", PASSWORD), ("root", PASSWORD)]
    answer_prompts(page, logins)
    page.goto("#/topics")
    expect(page.locator(".user")).to_have_text("shop")
    a_consumer_is_offered_no_changes(page)
    assert len(logins) == 1, "one login serves all views"
    click(page, "Log out")
    expect(page.locator(".user")).to_have_text("root")
    page.get_by_role("button", name="Delete…").wait_for()
    click(page, "Log out")
    expect(page.locator("#app")).to_have_count(0)
    log = (nodes.site.directory / "secured-1.log").read_text()
    assert log.count("authentication failed") == 1, "logging out is no failed login"


def a_consumer_is_offered_no_changes(page: Page) -> None:
    buttons = page.get_by_role("main").get_by_role("button").filter(has_text="…")
    page.get_by_role("link", name="orders").wait_for()
    expect(buttons).to_have_count(0)
    page.get_by_role("link", name="orders").click()
    page.locator(".row summary").click()
    page.get_by_text("1 record, latest").wait_for()
    expect(buttons).to_have_count(0)
    page.get_by_role("link", name="Partitions and settings").click()
    page.get_by_role("heading", name="Partitions").wait_for()
    expect(buttons).to_have_count(0)


def a_client_certificate_logs_in(page: Page) -> None:
    page.goto("#/topics/orders")
    expect(page.locator(".user")).to_have_text("CN=ann")
    expect(page.locator(".row .value")).to_have_text(["first"])
    expect(page.get_by_role("button", name="Log out")).to_have_count(0)


def the_ca_must_be_trusted_and_a_proxy_works(playwright: Playwright, nodes: Nodes) -> None:
    directory = nodes.site.directory
    port = reserve_port()
    upstream = console_url(nodes).split("/")[2]
    (directory / "proxy.cfg").write_text(PROXY.format(host=HOST, port=port, directory=directory, upstream=upstream))
    with launch(playwright) as browser, running(["haproxy", "-f", "proxy.cfg"], directory / "proxy.log", {}) as proxy:
        with browser.new_page() as stranger, stranger.expect_event("requestfailed") as failed, contextlib.suppress(Error):
            stranger.goto(console_url(nodes))
        assert failed.value.failure == "net::ERR_CERT_AUTHORITY_INVALID", failed.value.failure
        await_port(proxy, port)
        with console_page(browser, f"https://{HOST}:{port}/tidemark/", "root") as page:
            page.goto("#/topics/orders")
            expect(page.locator(".user")).to_have_text("root")
            click(page, "Produce…")
            page.get_by_label("Value", exact=True).fill("through a proxy")
            click(page, "Send")
            page.get_by_text("at offset 1").wait_for()
            assert nodes.cli("consume", "orders", "-e") == "first\nthrough a proxy\n"
            nodes.kill(1)
            page.get_by_label("Value", exact=True).fill("to a dead node")
            click(page, "Send")
            expect(page.get_by_role("dialog").get_by_role("alert")).to_contain_text(UNKNOWN)
            expect(page.locator(".health")).to_have_text("unknown")


def main() -> None:
    expect.set_options(timeout=PATIENCE_MS)
    with scenario_directory() as directory, sync_playwright() as playwright:
        site = Site(Path(sys.argv[1]).resolve(), directory, "")
        make_certificates(directory)
        with site.nodes("secured", is_secured=True, console="admin", http_listen=f"{HOST}:{reserve_port()}") as nodes:
            nodes.kill(1)
            (nodes.security / "client-ca.crt").write_text((directory / "clients.crt").read_text())
            nodes.start(1)
            nodes.create_topic("orders")
            nodes.cli("produce", "orders", "--value", "first")
            nodes.cli("user", "grant", "CN=ann", "--consume", "orders")
            nodes.create_user("root", "--admin")
            nodes.create_user("shop", "--consume", "orders")
            with own_browser(playwright, nodes, "with-password") as page:
                the_password_prompt_logs_in_until_the_user_logs_out(page, nodes)
            with own_browser(playwright, nodes, "with-certificate", has_certificate=True) as page:
                a_client_certificate_logs_in(page)
            the_ca_must_be_trusted_and_a_proxy_works(playwright, nodes)
    print("ok")


if __name__ == "__main__":
    main()
