"""The console's pages for schemas, access and the audit log, in a real browser, as two users of a secured node.

    PYTHONPATH=tests/python/bucket:tests/python/gateway python3 tests/python/console_admin.py target/debug

It needs the packages of `gateway/requirements.txt`. Screenshots go to SHOTS, if that is set. Prints `ok` at the end.
"""

import json
import sys
import tempfile
from collections.abc import Iterable
from pathlib import Path
from urllib.parse import quote

from confluent_kafka.admin import AclBinding, AdminClient
from console import PATIENCE_MS, check_view, launch
from nodes import PASSWORD, Nodes, Site
from playwright.sync_api import Browser, Locator, Page, expect, sync_playwright
from processes import HOST, reserve_port

MARKUP = "<img src=x onerror=document.title='gone'>/a?b#c"
SUBJECTS = 101
LARGE_FIELDS = 1_100
OPERATIONS = ["read", "write", "describe", "alter", "describe-configs"]
# Resource name, pattern, principal, host, operation and permission.
ACLS = [
    ("ord", "prefixed", "*", "*", "describe_configs", "allow"),
    ("*", "literal", "intern", "*", "all", "allow"),
    ("orders", "literal", "intern", "*", "read", "deny"),
    ("orders", "literal", "office", "192.0.2.7", "write", "allow"),
    ("orders", "literal", "CN=app,O=Acme", "*", "read", "allow"),
    ("orders", "literal", "cn=app, o=Acme", "*", "read", "deny"),
    ("orders", "literal", MARKUP, "*", "alter", "allow"),
]


def record(name: str, fields: Iterable[object], doc: str = "") -> str:
    return json.dumps({"type": "record", "name": name, "doc": doc, "fields": list(fields)})


def register_schemas(nodes: Nodes) -> None:
    def register(subject: str, text: str, *options: str, kind: str = "avro") -> None:
        nodes.cli("schema", "register", subject, "-", "--type", kind, *options, stdin=text)

    register("Money", record("Money", [{"name": "cents", "type": "long"}]))
    fields: list[object] = [{"name": "id", "type": "long"}, {"name": "total", "type": "Money"}]
    for added in ("note", "coupon", "channel"):
        fields.append({"name": added, "type": ["null", "string"], "default": None})
        register("orders-value", record("Order", fields, MARKUP), "--reference", "Money")
    nodes.cli("schema", "delete", "orders-value", "--version", "1", "--yes")
    nodes.cli("schema", "config", "orders-value", "--compatibility", "full-transitive")
    nodes.cli("produce", "orders", "--schema", "latest", stdin='{"id": 7, "total": {"cents": 1250}}')
    register("salaries-value", 'syntax = "proto3"; message Salary { string name = 1; int64 cents = 2; }', kind="protobuf")
    register(MARKUP, '"string"')
    nodes.cli("schema", "config", "large", "--compatibility", "none")
    for kind in ("int", "long"):
        register("large", record("Large", ({"name": f"f{at}", "type": kind} for at in range(LARGE_FIELDS)), "x" * 500_000))
    for number in range(SUBJECTS):
        nodes.http("POST", f"/subjects/many-{number:03}/versions", {"schema": '"int"'}, user="root").json()


def fill(nodes: Nodes) -> None:
    for topic in ("orders", "salaries"):
        nodes.create_topic(topic)
    nodes.create_user("root", "--admin")
    nodes.create_user("shop", "--consume", "orders")
    nodes.create_user("intern")
    admin = AdminClient(nodes.librdkafka("root"))
    acls = [AclBinding("topic", name, pattern, f"User:{user}", *rest) for name, pattern, user, *rest in ACLS]
    for created in admin.create_acls(acls).values():
        created.result()
    nodes.cli("quota", "set", "--user", "shop", "--consume", "10MiB")
    nodes.cli("quota", "set", "--user", "*", "--produce", "100MiB")
    nodes.cli("quota", "set", "--ip", "192.0.2.7", "--connections", "5")
    register_schemas(nodes)
    for retention in ("3d", "5d"):
        nodes.cli("topic", "alter", "orders", "--set", f"retention_ms={retention}", "--yes")


def row(page: Page, name: str, table: str = "") -> Locator:
    within = page.get_by_role("table", name=table) if table else page
    return within.get_by_role("row").filter(has=page.get_by_role("link", name=name, exact=True))


def follow_a_record_to_its_schema(page: Page) -> None:
    page.goto("#/topics/orders/0/0")
    page.get_by_role("link", name="schema 4").press("Enter")
    page.get_by_role("link", name="orders-value").press("Enter")
    expect(page.locator(".about")).to_contain_text("Compatibility FULL_TRANSITIVE: ")
    expect(page.locator(".source")).to_contain_text(MARKUP)
    page.get_by_role("link", name="Money, version 1").press("Enter")
    expect(page.locator(".about")).to_contain_text("BACKWARD (inherited)")
    page.get_by_role("link", name="orders-value, version 3").wait_for()


def compare_versions(page: Page) -> None:
    page.goto("#/topics/orders")
    page.get_by_role("main").get_by_role("link", name="Schemas").press("Enter")
    page.get_by_text("1 subject", exact=True).wait_for()
    expect(row(page, "orders-value")).to_contain_text("FULL_TRANSITIVE")
    page.get_by_role("link", name="orders-value").press("Enter")
    expect(row(page, "Version 1")).to_contain_text("deleted")
    page.get_by_role("link", name="from v2").press("Enter")
    expect(page.locator(".added")).to_contain_text(['"channel"'])
    page.get_by_text("1 row added, 0 removed").wait_for()
    page.get_by_label("From").fill("3")
    page.get_by_label("To", exact=True).fill("1")
    page.keyboard.press("Enter")
    expect(page.locator(".removed")).to_contain_text(['"coupon"', '"channel"'])


def large_things_are_paged(page: Page) -> None:
    page.goto("#/schemas/large?from=1&to=2")
    page.get_by_text("too many changes").wait_for()
    expect(page.locator(".source tr")).to_have_count(500)
    page.get_by_role("button", name="Next").press("Enter")
    page.get_by_text("501–1,000 of").wait_for()
    page.goto("#/schemas")
    page.get_by_text("100 subjects on this page").wait_for()
    page.keyboard.press("/")
    page.keyboard.type("MANY-")
    expect(page.get_by_role("rowheader").first).to_have_text("many-000")
    page.get_by_role("button", name="Next").press("Enter")
    expect(page.get_by_role("rowheader")).to_have_text(["many-100"])
    page.get_by_label("Search subjects").fill("<img")
    page.get_by_role("link", name=MARKUP).press("Enter")
    expect(page.locator(".source .text")).to_have_text('"string"')


def an_inherited_default_is_marked(page: Page, nodes: Nodes) -> None:
    nodes.cli("cluster", "defaults", "--set", "max_batch_bytes=2MiB")
    page.goto("#/topics/orders/details")
    page.get_by_text("inherited from the cluster").wait_for()


def rights_agree_with_the_broker(page: Page, nodes: Nodes) -> None:
    page.goto("#/topics/orders/access")
    expect(row(page, "office", "principals")).to_contain_text("write (depends on host)")
    expect(row(page, "intern", "principals")).to_contain_text("read denied")
    for user in ("shop", "intern", "CN=app,O=Acme", "cn=app, o=Acme"):
        shown = row(page, user, "principals").locator(".pill.good").all_inner_texts()
        for operation in OPERATIONS:
            status = nodes.run("user", "can", user, operation, "orders").returncode
            assert status == (0 if operation in shown else 4), (user, operation, shown, status)
    row(page, MARKUP, "principals").get_by_role("link").press("Enter")
    expect(page.get_by_role("heading", level=1)).to_have_text(f"Access / {MARKUP}")
    page.goto("#/access")
    with page.expect_response("**/access/users?user=shop*") as response:
        page.get_by_role("link", name="shop").press("Enter")
    assert set(response.value.json()["rows"][0]) == {"name", "mechanisms", "allows", "denies"}, "no credentials"
    expect(page.get_by_role("table", name="ACLs")).to_contain_text("allow readtopic orders")
    expect(row(page, "*", "ACLs")).to_contain_text("topics that begin with ord")
    expect(page.get_by_role("table", name="quotas").locator("tbody tr")).to_contain_text(["10.0 MiB/s", "100 MiB/s"])


def missing_rights_are_named(page: Page) -> None:
    page.goto("#/schemas")
    page.get_by_text("only if you have the ACL describe").wait_for()
    page.get_by_label("Search subjects").fill("-value")
    expect(page.get_by_role("rowheader")).to_have_text(["orders-value"])
    for view, acl in [
        ("schemas/salaries-value", "describe topic salaries"),
        ("access/acls", "describe cluster"),
        ("topics/salaries/schemas", "describe topic salaries"),
        ("topics/orders/access", "describe cluster"),
        ("audit", "alter cluster"),
        ("access/users/root", "describe cluster"),
    ]:
        page.goto(f"#/{view}")
        expect(page.get_by_role("alert")).to_contain_text(acl)
        expect(page.get_by_role("table")).to_have_count(0)


def search_the_audit_log(page: Page) -> None:
    page.goto("#/audit")
    events = page.locator(".event")
    page.get_by_text("1–100 of").wait_for()
    page.get_by_role("button", name="Next").press("Enter")
    page.get_by_text("101–").wait_for()
    page.get_by_label("Action").fill("topic.configure")
    page.get_by_label("Resource").fill("ord*")
    page.keyboard.press("Enter")
    expect(events).to_have_count(2)
    events.first.locator("summary").press("Enter")
    expect(events.first.get_by_role("cell")).to_have_text(["259200000", "432000000"])

    page.goto(f"#/audit?resource={quote(MARKUP, safe='')}&action=schema")
    expect(events.locator(".value")).to_contain_text([MARKUP])
    page.goto("#/audit")
    expect(page.get_by_label("Action")).to_have_value("")
    page.get_by_text("1–100 of").wait_for()
    page.keyboard.press("/")
    page.get_by_label("User").fill("shop")
    page.get_by_label("Outcome").select_option("denied")
    page.get_by_role("button", name="Search").press("Enter")
    expect(events.filter(has_text="root")).to_have_count(0)
    expect(events.first).to_contain_text("denied")

    page.get_by_label("Time").select_option("Between…")
    page.get_by_label("From").fill("2020-01-01T00:00")
    page.get_by_label("Before").fill("2020-01-02T00:00")
    page.get_by_role("button", name="Search").press("Enter")
    page.get_by_text("No recorded event matches").wait_for()
    expect(page.get_by_role("alert")).to_have_count(0)


def a_crash_is_a_visible_gap(page: Page, nodes: Nodes) -> None:
    page.goto("about:blank")
    nodes.kill(1)
    nodes.start(1)
    page.goto("#/audit?user=nobody")
    page.get_by_text("No recorded event matches").wait_for()
    expect(page.get_by_role("alert")).to_contain_text("node 1 recorded a gap")


# Each view, and text that it has once it is loaded.
VIEWS = {
    "subjects": ("schemas", "on this page"),
    "subject": ("schemas/orders-value", "GUID"),
    "diff": ("schemas/orders-value?from=1&to=3", "rows added"),
    "users": ("access", "certificate or token"),
    "acls": ("access/acls", "every topic"),
    "quotas": ("access/quotas", "IP address"),
    "user": ("access/users/shop", "each user by default"),
    "topic-access": ("topics/orders/access", "every topic"),
    "audit": ("audit", "newest first"),
}


def look_at_every_view(page: Page) -> None:
    for name, (view, text) in VIEWS.items():
        page.goto(f"#/{view}")
        page.get_by_text(text).first.wait_for(state="attached")
        if name == "audit":
            page.locator(".event summary", has_text="retention_ms").first.click()
        for width, scheme in ((390, "dark"), (1280, "light")):
            page.set_viewport_size({"width": width, "height": 900})
            page.emulate_media(color_scheme=scheme)
            check_view(page, f"{width}-{scheme}-{name}")


def log_in(browser: Browser, url: str, user: str, complaints: list[str]) -> Page:
    page = browser.new_page(base_url=url, ignore_https_errors=True, http_credentials={"username": user, "password": PASSWORD})
    page.set_default_timeout(PATIENCE_MS)
    page.on("pageerror", lambda error: complaints.append(str(error)))
    # This includes markup that the content security policy had to block. Some refusals are expected.
    page.on("console", lambda line: complaints.append(line.text) if "status of 403" not in line.text else None)
    return page


def main() -> None:
    expect.set_options(timeout=PATIENCE_MS)
    address = f"{HOST}:{reserve_port()}"
    complaints: list[str] = []
    with tempfile.TemporaryDirectory() as directory, sync_playwright() as playwright:
        site = Site(Path(sys.argv[1]).resolve(), Path(directory), "")
        with site.nodes("console", is_secured=True, http_listen=address, console="read") as nodes:
            fill(nodes)
            browser = launch(playwright)
            with log_in(browser, f"https://{address}/", "shop", complaints) as page:
                missing_rights_are_named(page)
            page = log_in(browser, f"https://{address}/", "root", complaints)
            follow_a_record_to_its_schema(page)
            compare_versions(page)
            large_things_are_paged(page)
            rights_agree_with_the_broker(page, nodes)
            search_the_audit_log(page)
            an_inherited_default_is_marked(page, nodes)
            a_crash_is_a_visible_gap(page, nodes)
            look_at_every_view(page)
            browser.close()
    assert not complaints, complaints
    print("ok")


if __name__ == "__main__":
    main()
