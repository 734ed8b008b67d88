"""What the console shows is complete and current, or says that it is not, and each action happens once.

    PYTHONPATH=tests/python/bucket:tests/python/gateway python3 tests/python/console_faults.py target/debug [CHECK...]

It needs the packages of `gateway/requirements.txt`. Screenshots go to SHOTS, if that is set. Prints `ok` at the end.
"""

import json
import re
import shlex
import signal
import sys
import tempfile
import time
import traceback
from collections.abc import Callable, Iterable, Mapping
from datetime import datetime
from pathlib import Path
from typing import Any

from confluent_kafka import Producer
from console import PATIENCE_MS, launch
from console_topics import UNKNOWN, add_setting, click, console_page, console_url, look, open_dialog, own_settings
from nodes import Nodes, Site
from playwright.sync_api import Browser, Locator, Page, Route, expect, sync_playwright
from processes import wait_until

Check = Callable[[Page, Nodes], None]


def produce(nodes: Nodes, topic: str, records: Iterable[Mapping[str, object]], *options: str) -> None:
    nodes.cli("produce", topic, "--json", *options, stdin="".join(json.dumps(record) + "\n" for record in records))


def stored(nodes: Nodes, topic: str, *options: str) -> list[dict[str, Any]]:
    return [json.loads(line) for line in nodes.cli("consume", topic, "-e", "-o", "json", *options).splitlines()]


def values(page: Page) -> Locator:
    return page.locator(".row .value")


def gaps(page: Page) -> Locator:
    return page.get_by_label("What the list lacks")


def enter(page: Page, label: str, text: str) -> None:
    page.get_by_label(label, exact=True).fill(text)
    page.keyboard.press("Tab")


def assert_listed(page: Page, nodes: Nodes, newest_first: list[str]) -> None:
    """The list has these values, and so does the output of the command below it."""
    expect(values(page)).to_have_text(newest_first)
    expect(page.locator(".foot")).to_have_text("There are no older records.")
    command = page.locator(".command code").inner_text()
    assert nodes.cli(*shlex.split(command)[1:]).splitlines() == newest_first[::-1], command


def follow(page: Page, view: str) -> None:
    page.goto(view)
    page.get_by_label("Live").check()
    # The second request has a cursor, and comes after the list was loaded.
    page.wait_for_event("response", lambda response: "/records/new?" in response.url and "cursor=" in response.url)


def download(page: Page, button: str) -> Path:
    with page.expect_download() as started:
        click(page, button)
    return Path(started.value.path())


def lag_counts_partitions_without_a_commit(page: Page, nodes: Nodes) -> None:
    nodes.create_topic("lagging")
    produce(nodes, "lagging", [{"value": "old"}] * 10)
    nodes.cli("consume", "lagging", "-g", "late", "-n", "4")
    nodes.cli("topic", "add-partitions", "lagging", "--total", "3", "--yes")
    produce(nodes, "lagging", [{"value": "new"}] * 500, "-p", "2")
    page.goto("#/groups/late")
    expect(page.locator(".about")).to_contain_text("lag 506 records")
    expect(page.get_by_role("link", name="lagging")).to_have_count(3)
    page.goto("#/groups")
    expect(page.get_by_role("row", name="late")).to_contain_text("506")


def a_deleted_topic_is_gone(page: Page, nodes: Nodes) -> None:
    for tab, shown in (("/details", page.get_by_role("button", name="Delete…")), ("", values(page))):
        nodes.create_topic("doomed")
        produce(nodes, "doomed", [{"value": "one"}])
        page.goto("about:blank")
        page.goto(f"#/topics/doomed{tab}")
        shown.wait_for()
        nodes.cli("topic", "delete", "doomed", "--yes")
        expect(page.get_by_role("alert")).to_contain_text('no topic named "doomed"')
        expect(page.get_by_role("main").locator("button, table, .row")).to_have_count(0)


def a_list_follows_its_topic(page: Page, nodes: Nodes) -> None:
    nodes.create_topic("fresh")
    page.goto("#/topics/fresh")
    page.get_by_text("There are no records.").wait_for()
    produce(nodes, "fresh", [{"value": "first"}])
    expect(values(page)).to_have_text(["first"])
    produce(nodes, "fresh", [{"value": "second"}])
    expect(gaps(page)).to_contain_text("Records have arrived since this list was loaded.")
    click(page, "Reload")
    assert_listed(page, nodes, ["second", "first"])


def live_shows_new_partitions_and_bursts(page: Page, nodes: Nodes) -> None:
    nodes.create_topic("live", partitions=12)
    follow(page, "#/topics/live")
    held: list[Route] = []
    page.route("**/records/new?*", lambda route: held.append(route), times=1)
    # Playwright runs the handlers of routes only during its own calls.
    wait_until("the page's request", lambda: page.title() and held)
    # All of this happens between two requests of the page.
    nodes.cli("topic", "add-partitions", "live", "--total", "13", "--yes")
    produce(nodes, "live", [{"value": "in the new partition"}], "-p", "12")
    produce(nodes, "live", [{"key": "same", "value": "burst"}] * 100)
    held[0].continue_()
    expect(values(page)).to_have_text(["burst"] * 100 + ["in the new partition"])
    expect(gaps(page)).to_be_hidden()

    page.goto("about:blank")
    follow(page, "#/topics/live?search=needle")
    produce(nodes, "live", [{"key": "same", "value": value} for value in ["needle", *["hay"] * 2_000]])
    expect(values(page)).to_have_text(["needle"])
    expect(gaps(page)).to_be_hidden()


def before_finds_timestamps_that_are_out_of_order(page: Page, nodes: Nodes) -> None:
    nodes.create_topic("times")
    start = int(time.time()) // 60 * 60 - 600
    produce(nodes, "times", [{"value": f"+{it}s", "timestamp_ms": (start + it) * 1000} for it in (0, 120, 10, 20)])
    page.goto("#/topics/times")
    enter(page, "Before", datetime.fromtimestamp(start + 60).strftime("%Y-%m-%dT%H:%M"))
    assert_listed(page, nodes, ["+20s", "+10s", "+0s"])

    nodes.cli("produce", "times", stdin="now\n" * 100_000)
    produce(nodes, "times", [{"value": "+30s", "timestamp_ms": (start + 30) * 1000}])
    page.reload()
    expect(gaps(page)).to_contain_text("The newest 4 records came much later")
    click(page, "Check them too")
    assert_listed(page, nodes, ["+30s", "+20s", "+10s", "+0s"])


def a_search_equals_its_command_and_survives_a_reload(page: Page, nodes: Nodes) -> None:
    nodes.create_topic("fruit")
    in_header = {"value": "in a header", "headers": {"sort": "-äpfel"}}
    produce(nodes, "fruit", [{"key": "-ÄPFEL", "value": "in a key"}, {"value": "-äpfel"}, in_header, {"value": "pears"}])
    page.goto("#/topics/fruit")
    page.get_by_label("Search records").fill("-äpfel ")
    assert_listed(page, nodes, ["in a header", "-äpfel", "in a key"])
    page.get_by_label("Where to search").select_option("key")
    assert_listed(page, nodes, ["in a key"])
    page.reload()
    expect(page.get_by_label("Search records")).to_have_value("-äpfel")
    assert_listed(page, nodes, ["in a key"])
    page.goto("#/topics")
    page.get_by_label("Search topics").fill("fruit ")
    page.wait_for_url("**search=fruit")
    page.reload()
    expect(page.get_by_role("rowheader")).to_have_text(["fruit"])


def filters_are_checked_and_never_hidden(page: Page, nodes: Nodes) -> None:
    nodes.create_topic("filtered")
    produce(nodes, "filtered", [{"value": it} for it in "abc"])
    page.goto("#/topics/filtered")
    enter(page, "Partition", "abc")
    expect(page.get_by_role("alert")).to_have_text("Partition must be a number, such as 0.")
    enter(page, "Partition", "0")
    enter(page, "From offset", "1")
    assert_listed(page, nodes, ["b", "a"])
    expect(page.get_by_label("Live")).to_be_disabled()
    enter(page, "Partition", "")
    expect(page.get_by_label("Live")).to_be_enabled()
    assert_listed(page, nodes, ["c", "b", "a"])


def only_committed_records_are_listed(page: Page, nodes: Nodes) -> None:
    nodes.create_topic("ledger")
    producer = Producer(nodes.librdkafka("") | {"transactional.id": "ledger", "transaction.timeout.ms": 600_000})
    producer.init_transactions()
    for value, end in (("aborted", producer.abort_transaction), ("committed", producer.commit_transaction), ("open", None)):
        producer.begin_transaction()
        producer.produce("ledger", value)
        producer.flush()
        if end:
            end()
    page.goto("#/topics/ledger")
    expect(values(page)).to_have_text(["committed"])
    expect(gaps(page)).to_contain_text("Partition 0: an open transaction hides the newest records.")
    page.goto("#/topics/ledger/0/0")
    expect(page.get_by_role("alert")).to_have_text("ledger/0 has no committed record at offset 0")
    follow(page, "#/topics/ledger")
    producer.commit_transaction()
    expect(values(page)).to_have_text(["open", "committed"])
    expect(gaps(page)).to_be_hidden()


def settings_name_the_default_of_the_cluster(page: Page, nodes: Nodes) -> None:
    nodes.cli("cluster", "defaults", "--set", "retention_ms=3d", "--yes")
    for retention in ("7d", "30d"):
        nodes.create_topic(f"keeps-{retention}", f"retention_ms={retention}")
        page.goto(f"#/topics/keeps-{retention}/details")
        expect(page.locator(".settings > dl dd").first).to_contain_text(f"{retention} default 3d")
        expect(page.get_by_text("All settings have their default values")).to_have_count(0)


def the_preview_is_exact_and_fits_a_phone(page: Page, nodes: Nodes) -> None:
    page.set_viewport_size({"width": 360, "height": 800})
    page.goto("#/topics")
    click(page, "Create topic…")
    dialog = page.get_by_role("dialog")
    dialog.get_by_label("Name").fill("exact")
    dialog.get_by_label("Retention").fill("1d30m")
    add_setting(dialog, "compression.type", "gzip")
    # A second Enter must not confirm the preview.
    page.keyboard.press("Enter")
    expect(dialog.get_by_role("row", name="retention_ms").get_by_role("cell")).to_have_text("1d 30m")
    page.keyboard.press("Enter")
    expect(dialog.get_by_label("Warnings")).to_contain_text(re.compile("compression.type .* has no effect"))
    assert dialog.get_by_role("button", name="Remove").evaluate("(it) => it.scrollWidth <= it.clientWidth")
    cells = dialog.locator("table :is(th, td)")
    assert set(cells.evaluate_all("(all) => all.map((it) => getComputedStyle(it).overflowWrap)")) == {"normal"}, "words break"
    look(page, "exact")
    click(dialog, "Create")
    dialog.get_by_role("link", name="exact").wait_for()
    assert own_settings(page, "exact")["retention_ms"] == "88200000"

    dialog = open_dialog(page, "exact", "Change settings…")
    expect(dialog.get_by_label("Retention")).to_have_value("1d30m")
    dialog.get_by_label("Retention").fill("")
    click(dialog, "Preview")
    click(dialog, "Apply")
    dialog.get_by_role("status").wait_for()
    assert "retention_ms" not in own_settings(page, "exact")


def a_record_is_sent_once(page: Page, nodes: Nodes) -> None:
    def lose_the_response(route: Route) -> None:
        route.fetch()
        route.abort()

    def repeat_as_after_a_lost_connection(route: Route) -> None:
        route.fetch()
        route.continue_()

    nodes.create_topic("once")
    page.goto("#/topics/once")
    click(page, "Produce…")
    dialog = page.get_by_role("dialog")
    value = dialog.get_by_label("Value", exact=True)
    send = dialog.get_by_role("button", name="Send")
    value.fill("double click")
    send.dblclick()
    dialog.get_by_text("at offset 0").wait_for()
    value.fill("Enter twice")
    dialog.get_by_label("Key", exact=True).press("Enter")
    dialog.get_by_text("at offset 1").wait_for()
    dialog.get_by_label("Key", exact=True).press("Enter")
    expect(send).to_be_disabled()
    for text, mishap in (("lost", lose_the_response), ("repeated", repeat_as_after_a_lost_connection)):
        value.fill(text)
        page.route("**/records/write", mishap, times=1)
        send.click()
        expect(dialog.get_by_role("alert")).to_contain_text(UNKNOWN)
        expect(send).to_be_disabled()
    value.fill("last")
    send.click()
    dialog.get_by_text("at offset 4").wait_for()
    page.keyboard.press("Escape")
    assert_listed(page, nodes, ["last", "repeated", "lost", "Enter twice", "double click"])


def a_reset_and_its_undo_happen_once(page: Page, nodes: Nodes) -> None:
    nodes.create_topic("skipped")
    produce(nodes, "skipped", [{"value": "x"}] * 5)
    nodes.cli("consume", "skipped", "-g", "skipper", "-n", "1")
    page.goto("#/groups/skipper")
    dialog = page.get_by_role("dialog")

    def preview_latest() -> Locator:
        click(page, "Reset offsets…")
        dialog.get_by_role("combobox").select_option("latest")
        dialog.get_by_role("button", name="Preview").dblclick()
        return dialog.get_by_role("button", name="Apply")

    preview_latest().dblclick()
    dialog.get_by_text("Done.").wait_for()
    page.keyboard.press("Escape")
    expect(page.locator(".about")).to_contain_text("lag 0 records")
    expect(page.locator(".change")).to_have_count(1)
    expect(preview_latest()).to_be_disabled()
    dialog.get_by_text("at these offsets already").wait_for()
    page.keyboard.press("Escape")
    page.get_by_role("button", name="Undo…").dblclick()
    dialog.get_by_role("button", name="Undo").dblclick()
    dialog.get_by_text("The reset was undone.").wait_for()
    page.keyboard.press("Escape")
    expect(page.locator(".about")).to_contain_text("lag 4 records")
    expect(page.locator(".change")).to_have_count(2)


def downloads_equal_the_command_line(page: Page, nodes: Nodes) -> None:
    for topic in ("saved", "restored"):
        nodes.create_topic(topic)
    headers = [{"key": "h", "value": "1"}, {"key": "h", "value": None}]
    produce(nodes, "saved", [{"key": "a", "value": "fffe01", "headers": headers}, {"key": "b", "value": ""}])
    produce(nodes, "saved", [{"key": "b", "value": None}, {"key": "=c", "value": "-2.50"}])
    page.goto("#/topics/saved")
    expect(values(page)).to_have_count(4)
    text = download(page, "CSV").read_text("utf-8-sig")
    assert text == "key,value\na,fffe01\nb,\n'=c,-2.50\n" == nodes.cli("consume", "saved", "-e", "-o", "csv"), text
    expect(page.get_by_role("alert")).to_contain_text("The file omits 1 tombstone")

    produce(nodes, "saved", [{"value_base64": "//4B"}])
    page.reload()
    expect(values(page)).to_have_count(5)
    click(page, "CSV")
    expect(page.get_by_role("alert")).to_have_text("record 0/4 is not text; download JSON instead")
    text = download(page, "JSON").read_text()
    assert text == nodes.cli("consume", "saved", "-e", "-o", "json"), text
    nodes.cli("produce", "restored", "--json", stdin=text)
    assert stored(nodes, "restored") == [record | {"topic": "restored"} for record in stored(nodes, "saved")]


def produce_uses_the_schema_of_the_topic(page: Page, nodes: Nodes) -> None:
    nodes.create_topic("typed")
    schema = {"type": "record", "name": "Order", "fields": [{"name": "id", "type": "long"}]}
    nodes.cli("schema", "register", "typed-value", "-", "--type", "avro", stdin=json.dumps(schema))
    page.goto("#/topics/typed")
    click(page, "Produce…")
    dialog = page.get_by_role("dialog")
    dialog.get_by_label("Value", exact=True).fill('{"id": "seven"}')
    click(dialog, "Send")
    expect(dialog.get_by_role("alert")).to_contain_text("the value does not match schema 1")
    dialog.get_by_label("Value", exact=True).fill('{"id": 7}')
    click(dialog, "Send")
    dialog.get_by_text("at offset 0, encoded with typed-value").wait_for()
    dialog.get_by_label("send as text").check()
    click(dialog, "Send")
    dialog.get_by_text("at offset 1").wait_for()
    assert [record["value"] for record in stored(nodes, "typed")] == ["\0\0\0\0\x01\x0e", '{"id": 7}']


def kept_jobs_are_shown_and_redriven(page: Page, nodes: Nodes) -> None:
    nodes.create_topic("jobs")
    produce(nodes, "jobs", [{"value": "job"}])
    nodes.run("consume", "jobs", "--queue", "workers", "-n", "1", "--exec", "exit 65")
    page.goto("#/groups/workers")
    page.get_by_text("1 failed record kept for a redrive.").wait_for()
    expect(page.locator(".about")).to_contain_text("lag 0 records")
    click(page, "Redrive…")
    page.get_by_role("button", name="Redrive", exact=True).dblclick()
    page.get_by_text("1 record requeued.").wait_for()
    expect(page.locator(".about")).to_contain_text("lag 1 record")


def a_node_that_stops_responding_is_unknown(page: Page, nodes: Nodes) -> None:
    page.goto("#/")
    heading = page.get_by_role("heading", level=1)
    expect(heading).to_have_text("Cluster is healthy")
    for fault, reason in ((signal.SIGSTOP, "the broker has not responded yet"), (signal.SIGKILL, "the broker is not responding")):
        nodes.processes[1].send_signal(fault)
        try:
            notice = re.compile(rf"unknown: {reason}\.\s+This data is from .*s ago")
            expect(page.get_by_role("alert").first).to_contain_text(notice)
            expect(heading).to_have_text("Cluster health is unknown")
            expect(page.locator(".health")).to_have_text("unknown")
            expect(page.get_by_role("cell", name="unknown")).to_have_count(1)
            look(page, "outdated")
        finally:
            nodes.processes[1].send_signal(signal.SIGCONT)
        if fault == signal.SIGSTOP:
            expect(heading).to_have_text("Cluster is healthy")
            expect(page.get_by_role("alert")).to_have_count(0)


def a_search_names_the_partitions_that_it_could_not_read(page: Page, nodes: Nodes) -> None:
    nodes.cli("topic", "create", "spread", "--partitions", "3", "--replication-factor", "1")
    partitions = json.loads(nodes.cli("topic", "describe", "spread", "-o", "json"))["topics"][0]["partitions"]
    lost = [it["leader"] for it in partitions].index(3)
    for partition in range(3):
        produce(nodes, "spread", [{"value": "needle" if partition == lost else "hay"}], "-p", str(partition))
    nodes.kill(3)
    page.goto("#/topics/spread?search=needle")
    expect(gaps(page)).to_contain_text(f"Partition {lost} was not searched")
    expect(page.locator(".foot")).to_have_text("Nothing was found in the records that were read.")
    look(page, "unread")
    follow(page, "#/topics/spread")
    expect(values(page)).to_have_text(["hay", "hay"])
    expect(gaps(page)).to_contain_text(f"Partition {lost} was not read")
    nodes.start(3)
    expect(values(page)).to_have_count(3)
    expect(gaps(page)).to_be_hidden()


def dead_brokers_are_down_without_a_quorum(page: Page, nodes: Nodes) -> None:
    nodes.kill(2, 3)
    page.goto("#/")
    states = page.locator("tbody td:nth-child(3)")
    expect(states).to_have_text([re.compile("^ok"), *[re.compile("^(not responding|fenced)")] * 2])
    page.locator(".problems code").first.wait_for()
    expect(page.locator(".problems")).not_to_contain_text("`")


# The last check of each list leaves its nodes dead.
ON_ONE_NODE: list[Check] = [
    lag_counts_partitions_without_a_commit,
    a_deleted_topic_is_gone,
    a_list_follows_its_topic,
    live_shows_new_partitions_and_bursts,
    before_finds_timestamps_that_are_out_of_order,
    a_search_equals_its_command_and_survives_a_reload,
    filters_are_checked_and_never_hidden,
    only_committed_records_are_listed,
    settings_name_the_default_of_the_cluster,
    the_preview_is_exact_and_fits_a_phone,
    a_record_is_sent_once,
    a_reset_and_its_undo_happen_once,
    downloads_equal_the_command_line,
    produce_uses_the_schema_of_the_topic,
    kept_jobs_are_shown_and_redriven,
    a_node_that_stops_responding_is_unknown,
]
ON_THREE_NODES: list[Check] = [a_search_names_the_partitions_that_it_could_not_read, dead_brokers_are_down_without_a_quorum]


def failures(browser: Browser, site: Site, count: int, checks: list[Check]) -> list[str]:
    """Runs each check in a page of its own, and names those that fail."""
    failed = []
    with site.nodes(f"of-{count}", count, console="admin") as nodes:
        for check in checks:
            try:
                with console_page(browser, console_url(nodes)) as page:
                    check(page, nodes)
            except Exception:
                traceback.print_exc()
                failed.append(check.__name__)
    return failed


def main() -> None:
    expect.set_options(timeout=PATIENCE_MS)
    programs, *names = sys.argv[1:]
    assert set(names) <= {check.__name__ for check in ON_ONE_NODE + ON_THREE_NODES}, "no such check"
    failed = []
    with tempfile.TemporaryDirectory() as directory, sync_playwright() as playwright, launch(playwright) as browser:
        site = Site(Path(programs).resolve(), Path(directory), "")
        for count, checks in ((1, ON_ONE_NODE), (3, ON_THREE_NODES)):
            if chosen := [check for check in checks if not names or check.__name__ in names]:
                failed += failures(browser, site, count, chosen)
    assert not failed, failed
    print("ok")


if __name__ == "__main__":
    main()
