"""Uses the console in a real browser, as a person would: with the mouse, with the keyboard, wide and narrow, light and
dark. HTTP is the broker's HTTP address. Pictures of each view go to SHOTS, if that is set."""

import base64
import csv
import json
import os
import pathlib
import shutil
import sys

from playwright.sync_api import sync_playwright

if not __debug__:
    raise SystemExit("the checks are assertions, which -O and PYTHONOPTIMIZE turn off")

HTTP = f"http://{os.environ.get('HTTP')}/"
SHOTS = os.environ.get("SHOTS")
# A busy machine is slow; a person would still see nothing wrong.
PATIENCE_MS = 60_000
QUIET = ["--disable-quic", "--disable-background-networking", "--disable-component-update", "--disable-sync"]


def browser_path():
    names = ["chromium", "chromium-browser", "google-chrome"]
    found = [path for path in map(shutil.which, names) if path]
    return found[0] if found else sys.exit("install Chromium: apt-get install chromium")


def launch(tool):
    return tool.chromium.launch(executable_path=browser_path(), args=QUIET)


def open_view(page, view):
    """Returns once the previous view is gone: a change of the fragment alone loads no document that could be awaited."""
    page.goto(HTTP + view)
    page.evaluate("new Promise((resolve) => setTimeout(() => requestAnimationFrame(resolve)))")


def visit(page, view, heading, name):
    open_view(page, view)
    page.get_by_role("heading", name=heading, level=1).wait_for()
    check_view(page, name)


def check_view(page, name):
    if SHOTS:
        page.wait_for_timeout(700)
        page.screenshot(path=pathlib.Path(SHOTS) / f"{name}.png", full_page=True)
    wide = page.evaluate("document.documentElement.scrollWidth - document.documentElement.clientWidth")
    assert wide <= 0, f"{name} is {wide} pixels too wide"


def look_at_every_view(context, name):
    page = context.new_page()
    visit(page, "", "Cluster is healthy", f"{name}-cluster")
    visit(page, "#/topics", "Topics", f"{name}-topics")
    visit(page, "#/topics/orders", "Topics / orders", f"{name}-messages")
    visit(page, "#/topics/orders/details", "Topics / orders", f"{name}-details")
    visit(page, "#/groups", "Groups", f"{name}-groups")
    visit(page, "#/groups/billing", "Groups / billing", f"{name}-group")
    visit(page, "#/groups/mailer", "Groups / mailer", f"{name}-queue")
    page.close()


def search_and_open(page):
    page.goto(HTTP)
    page.get_by_role("link", name="Topics").click()
    # The keyboard is enough from here on, once the view has loaded.
    page.get_by_role("link", name="orders").wait_for()
    page.keyboard.press("/")
    page.keyboard.type("ORD")
    page.get_by_text("1 topic", exact=True).wait_for()
    page.get_by_role("link", name="orders").press("Enter")
    rows = page.locator(".row")
    rows.nth(5).wait_for()
    # The newest first: the test writes this one last.
    assert "last of all" in rows.first.inner_text(), rows.first.inner_text()

    page.keyboard.press("/")
    page.keyboard.type("needle")
    page.get_by_text("--grep=needle").wait_for(state="attached")
    rows.nth(1).wait_for(state="detached")
    page.get_by_text("There are no older records.").wait_for()
    assert rows.count() == 1, rows.all_inner_texts()
    rows.first.locator("summary").press("Enter")
    page.get_by_text("<script>document.title='gone'</script>").first.wait_for()
    assert page.title() == "orders · Tidemark", "text of a record became a program"
    with page.expect_download() as download:
        page.get_by_role("button", name="CSV").click()
    text = pathlib.Path(download.value.path()).read_text("utf-8-sig")
    assert "\n'=1+1," in text, text


MISLEADING = ["<script>document.title='gone'</script>", "=1+1", "\x1b[2J"]


def text_stays_text(page):
    """Keys, values, headers and groups that a page or a spreadsheet could obey, and some with a million characters."""
    open_view(page, "#/topics/misleading")
    rows = page.locator(".row")
    rows.nth(3).wait_for()
    for at, text in enumerate([*MISLEADING[:2], r"\x1b[2J"]):
        row = rows.nth(3 - at)
        assert row.locator(".key").text_content() == text, row.inner_text()
        assert row.locator(".value").text_content() == text, row.inner_text()
        row.locator("summary").click()
        row.locator(".pairs dt", has_text=text).wait_for()
    # Only a part of what is long is in the list; the whole comes when the record is opened.
    page.get_by_role("button", name="CSV").wait_for()
    with page.expect_download() as download:
        page.get_by_role("button", name="CSV").click()
    with open(download.value.path(), encoding="utf-8-sig", newline="") as file:
        csv.field_size_limit(10_000_000)
        cells = list(csv.reader(file))[:0:-1]
    assert cells[0] == ["x" * 1_000_000] * 2, [len(cell) for cell in cells[0]]
    assert cells[1:] == [[MISLEADING[2]] * 2, ["'=1+1"] * 2, [MISLEADING[0]] * 2], cells[1:]
    for group in MISLEADING:
        open_view(page, "#/groups")
        page.get_by_role("link", name=group, exact=True).click()
        page.get_by_role("heading", level=1).filter(has_text=group).wait_for()
        page.get_by_text("lag 0 records").wait_for()
    assert page.title() != "gone", "text of a user became a program"


def binary_that_is_utf8_is_escaped(page):
    open_view(page, "#/topics/payments")
    row = page.locator(".row")
    shown = r"\x00\x00\x00\x00\x07a\\b\u{85}\u{e000}é"
    assert row.locator(".value").text_content() == shown, row.inner_text()
    row.locator("summary").click()
    assert row.locator("pre").last.text_content() == shown, row.inner_text()
    row.get_by_role("button", name="Resend").click()
    assert page.get_by_label("send unchanged").is_disabled(), "a form cannot edit such bytes"
    page.keyboard.press("Escape")


def download_has_whole_values(page):
    open_view(page, "#/topics/videos")
    page.locator(".row").nth(1).wait_for()
    with page.expect_download() as download:
        page.get_by_role("button", name="JSON").click()
    records = [json.loads(line) for line in pathlib.Path(download.value.path()).read_text().splitlines()]
    assert [base64.b64decode(record["value_base64"]) for record in records] == [b"\xff" * 5_000, b"\xff" * 1_100_000]


def await_refresh(page):
    """The page asks again only after it has rendered the previous response."""
    for _ in range(2):
        page.wait_for_event("response", lambda response: response.url.endswith("/api/cluster"))


def typed_text_survives_a_refresh(page):
    open_view(page, "#/topics/orders")
    page.get_by_role("button", name="produce…").click()
    dialog = page.get_by_role("dialog")
    fields = [dialog.locator(f"[name={name}]") for name in ("topic", "key", "value")]
    for field in fields:
        field.fill("typed")
    dialog.get_by_label("tombstone").check()
    await_refresh(page)
    assert [field.input_value() for field in fields] == ["typed"] * 3
    assert dialog.get_by_label("tombstone").is_checked()
    page.keyboard.press("Escape")


def write_and_follow(page):
    open_view(page, "#/topics/orders")
    page.get_by_label("live").check()
    page.get_by_role("button", name="produce…").click()
    dialog = page.get_by_role("dialog")
    dialog.get_by_label("Key", exact=True).fill("k")
    dialog.get_by_label("Value", exact=True).fill("written in a browser")
    dialog.get_by_role("button", name="Send").click()
    dialog.get_by_text("written to partition").wait_for()
    page.keyboard.press("Escape")
    page.locator(".row", has_text="written in a browser").wait_for()


def resend_keeps_order_and_unedited_fields(page):
    def stored(offset):
        record = page.request.get(f"{HTTP}console/api/record?topic=resent&partition=0&offset={offset}").json()
        return record["key"], record["value"], record["headers"]

    open_view(page, "#/topics/resent")
    for offset in range(3):
        page.get_by_label(f"Select 0/{offset}").check()
    page.get_by_role("button", name="Resend 3…").click()
    dialog = page.get_by_role("dialog")
    dialog.get_by_role("button", name="Send").click()
    dialog.get_by_text("3 records produced").wait_for()
    assert [stored(offset) for offset in range(3, 6)] == [stored(offset) for offset in range(3)]
    for offset in range(2):
        page.keyboard.press("Escape")
        open_view(page, "#/topics")
        page.get_by_role("link", name="resent").wait_for()
        open_view(page, f"#/topics/resent/0/{offset}")
        page.get_by_role("button", name="Resend").click()
        dialog.get_by_label("send unchanged").uncheck()
        dialog.get_by_role("button", name="Send").click()
        dialog.get_by_text(f"at offset {6 + offset}").wait_for()
        assert stored(6 + offset) == stored(offset), stored(6 + offset)
    dialog.locator("[name=headers]").fill("a=b")
    dialog.get_by_role("button", name="Send").click()
    dialog.get_by_text("has no colon").wait_for()
    page.keyboard.press("Escape")


def write_elsewhere(page, values, status=200, topic="resent", headers=()):
    data = {"topic": topic, "partition": 0, "records": [{"value": value, "headers": list(headers)} for value in values]}
    response = page.request.post(f"{HTTP}console/api/records/write", data=data, headers={"x-tidemark-console": "1"})
    assert response.status == status, response.text()
    return response.text()


def lists_have_no_gaps(page):
    open_view(page, "#/topics/resent")
    page.locator(".row").nth(7).wait_for()
    write_elsewhere(page, ["unlisted"])
    with page.expect_download() as download:
        page.get_by_role("button", name="JSON").click()
    assert "unlisted" not in pathlib.Path(download.value.path()).read_text()
    page.get_by_label("live").check()
    page.locator(".row", has_text="unlisted").wait_for()
    write_elsewhere(page, ["filler"] * 495)
    page.get_by_label("Select 0/503").wait_for()
    page.get_by_label("live").uncheck()
    assert page.locator(".row").count() == 500
    page.get_by_role("button", name="Older records").click()
    page.locator(".row").nth(503).wait_for()
    assert "1 of 2 records were written" in write_elsewhere(page, ["small", "x" * 1_100_000], 502)


def download_equals_a_list_that_skipped_records(page):
    write_elsewhere(page, ["first"], topic="burst")
    open_view(page, "#/topics/burst")
    page.get_by_label("Select 0/0").wait_for()
    with page.expect_response(lambda response: "/records?" in response.url):
        page.get_by_label("live").check()
    write_elsewhere(page, ["burst"] * 899 + ["x" * 3000], topic="burst")
    page.get_by_label("Select 0/900").wait_for()
    page.get_by_text("arrived too fast").wait_for()
    page.get_by_label("live").uncheck()
    with page.expect_download() as download:
        page.get_by_role("button", name="JSON").click()
    records = [json.loads(line) for line in pathlib.Path(download.value.path()).read_text().splitlines()][::-1]
    assert [f"0/{record['offset']}" for record in records] == page.locator(".row .place").all_inner_texts()
    assert records[0]["value"] == "x" * 3000
    page.get_by_role("button", name="Pause and list all").click()
    for offset in range(851, 351, -50):
        page.get_by_label(f"Select 0/{offset}", exact=True).wait_for()
        page.get_by_role("button", name="Older records").click()
    page.get_by_label("Select 0/351", exact=True).wait_for()


def resend_tells_null_headers_from_empty_ones(page):
    [written] = json.loads(write_elsewhere(page, ["headers"], topic="burst", headers=[["h", None], ["h", ""]]))["records"]
    open_view(page, f"#/topics/burst/0/{written['offset']}")
    page.get_by_role("button", name="Resend").click()
    dialog = page.get_by_role("dialog")
    dialog.get_by_label("send unchanged").uncheck()
    assert dialog.get_by_role("textbox", name="Headers").input_value() == "h\nh: "
    dialog.get_by_label("Partition").fill("1")
    dialog.get_by_role("button", name="Send").click()
    dialog.get_by_text("partition 1 at offset 0").wait_for()
    headers = page.request.get(f"{HTTP}console/api/record?topic=burst&partition=1&offset=0").json()["headers"]
    assert [value and value["text"] for _, value in headers] == [None, ""], headers
    page.keyboard.press("Escape")


def set_back_and_undo(page):
    open_view(page, "#/groups")
    page.get_by_role("link", name="billing").click()
    page.get_by_text("lag 0 records").wait_for()
    page.get_by_role("button", name="reset offsets…").click()
    dialog = page.get_by_role("dialog")
    dialog.get_by_role("button", name="Preview").click()
    dialog.get_by_role("button", name="Apply").click()
    dialog.get_by_text("Done.").wait_for()
    page.keyboard.press("Escape")
    page.get_by_text("records, time lag").wait_for()
    page.get_by_role("button", name="undo").first.click()
    dialog.get_by_role("button", name="Undo").click()
    dialog.get_by_text("was undone").wait_for()
    page.keyboard.press("Escape")
    page.get_by_text("undid change").wait_for()
    page.get_by_text("lag 0 records").wait_for()


def redrive_dead_letters(page):
    open_view(page, "#/groups/mailer")
    page.get_by_role("button", name="Redrive…").click()
    dialog = page.get_by_role("dialog")
    dialog.get_by_text("2 records will be delivered to this group again.").wait_for()
    dialog.get_by_role("button", name="Redrive", exact=True).click()
    dialog.get_by_text("2 records requeued.").wait_for()
    page.keyboard.press("Escape")
    # Topic, partition, start offset, and the records by state.
    page.get_by_role("row", name="jobs 0 0 2 0 0 0 0 0 0").wait_for()


def empty_lists_say_why(page):
    """This cluster has no schemas, and enforces no ACLs."""
    open_view(page, "#/topics/orders/schemas")
    page.get_by_text("No subject is named orders-key").wait_for()
    page.get_by_role("main").get_by_role("link", name="Access").click()
    page.get_by_text("ACLs are not enforced").wait_for()


def follow_a_group_from_its_topic(page):
    open_view(page, "#/topics/orders/details")
    page.get_by_role("link", name="billing").click()
    # Measured every ten seconds, and asked for as often.
    page.get_by_role("img", name="Lag in the last hour").wait_for(timeout=3 * PATIENCE_MS)


# What the page itself may compute for its first view. Unlike the time that passes, it hardly grows beside other work.
FIRST_VIEW_CPU_MS = 400


def first_view_ms(context):
    """From the beginning of a visit until the page says how the cluster is: the median of some visits, and the processor
    time that the page needed."""
    watch = """new MutationObserver(() => {
        if (document.querySelector('h1')) window.firstViewMs ??= performance.now();
    }).observe(document, { childList: true, subtree: true })"""
    times = []
    for _ in range(5):
        page = context.new_page()
        tools = context.new_cdp_session(page)
        tools.send("Performance.enable", {"timeDomain": "threadTicks"})
        page.add_init_script(watch)
        page.goto(HTTP)
        page.get_by_role("heading", name="Cluster is healthy", level=1).wait_for()
        metrics = {it["name"]: it["value"] for it in tools.send("Performance.getMetrics")["metrics"]}
        times.append((page.evaluate("window.firstViewMs"), metrics["TaskDuration"] * 1000))
        page.close()
    passed, computed = (sorted(column)[2] for column in zip(*times))
    assert computed < FIRST_VIEW_CPU_MS, f"the first view takes {computed:.0f} ms of the processor"
    return passed, computed


def main():
    with sync_playwright() as tool:
        browser = launch(tool)
        complaints = []
        for width in (1280, 390):
            for scheme in ("light", "dark"):
                size = {"width": width, "height": 900}
                context = browser.new_context(viewport=size, color_scheme=scheme)
                context.set_default_timeout(PATIENCE_MS)
                context.on("console", lambda line: complaints.append(line.text) if line.type in ("error", "warning") else None)
                context.on("weberror", lambda error: complaints.append(str(error.error)))
                look_at_every_view(context, f"{width}-{scheme}")
                if (width, scheme) == (1280, "light"):
                    page = context.new_page()
                    search_and_open(page)
                    text_stays_text(page)
                    binary_that_is_utf8_is_escaped(page)
                    download_has_whole_values(page)
                    set_back_and_undo(page)
                    redrive_dead_letters(page)
                    typed_text_survives_a_refresh(page)
                    write_and_follow(page)
                    resend_keeps_order_and_unedited_fields(page)
                    lists_have_no_gaps(page)
                    download_equals_a_list_that_skipped_records(page)
                    resend_tells_null_headers_from_empty_ones(page)
                    empty_lists_say_why(page)
                    follow_a_group_from_its_topic(page)
                    print("the first view takes {:.0f} ms, {:.0f} ms of the processor".format(*first_view_ms(context)))
                context.close()
        browser.close()
        assert not complaints, complaints
    print("ok")


if __name__ == "__main__":
    main()
