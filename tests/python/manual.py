"""Checks the built manual in BOOK: every link leads somewhere, and in a real browser one search answers each question of an
application developer. Screenshots go to SHOTS, if that is set."""

import os
import re
import sys
from html.parser import HTMLParser
from pathlib import Path
from urllib.parse import unquote, urlsplit

from console import PATIENCE_MS, launch
from playwright.sync_api import Page, expect, sync_playwright

# How many results a reader looks at.
TOP = 3
# Each question, with patterns for the address of a section that answers it, and for the answer in that section.
QUESTIONS = [
    ("How do I connect from Spring Boot?", "guides/java", r"spring\.kafka\.bootstrap-servers"),
    ("how do I send a message in python", "guides/python", r"producer\.produce"),
    ("golang consumer example", "guides/go", r"kgo\.ConsumerGroup"),
    ("How do I log in with a username and password from Node.js?", "guides/nodejs", r"user create"),
    ("How can I run Kafka in my unit tests without Docker?", "guides/testing", r"without Docker"),
    ("pytest fixture", "guides/(testing|python)", r"def test_"),
    ("How do I test what happens when a broker dies?", "guides/", r"kill.?[lL]eader"),
    ("Does it work with Testcontainers?", "guides/testing", r"advertised.address.file|ADVERTISED_ADDRESS_FILE"),
    ("exactly once in Java", "guides/java", r"transaction-id-prefix"),
    ("How do I use Avro with Python?", "guides/python", r"AvroSerializer"),
    ("What is the schema registry URL?", "schema-registry|guides/", r"schema\.registry\.url=http|on its Kafka port"),
    ("How do I add a field to my schema?", "schema-registry", r"BACKWARD"),
    ("Why is my consumer not receiving any messages?", "concepts|guides/|consumer-groups", r"earliest"),
    ("Are messages delivered in order?", "concepts", r"same key"),
    ("Why do I get the same message twice?", "concepts", r"at least once"),
    ("How do I replay old messages?", "consumer-groups", r"group seek"),
    ("How long are messages kept?", "topics|concepts", r"7 days|seven days"),
    ("My message is too large", "topics", r"max_batch_bytes"),
    ("RecordTooLargeException", "topics", r"max\.request\.size"),
    ("How do I set up a dead letter queue?", "queues|guides/", r"--dead-letters"),
    ("retry failed messages dead letter queue", "queues|guides/", r"--attempts"),
    ("Can I schedule a message for later?", "queues", r"--delay"),
    ("Can I publish with curl?", "http-and-grpc", r"curl localhost:9092"),
    ("Is there a UI to look at messages?", "console", r"9644"),
    ("How do I create a topic?", "topics|commands/", r"tidemark topic create"),
    ("UNKNOWN_TOPIC_OR_PARTITION", "topics", r"auto_create_topics"),
    ("Connection to node -1 (localhost/127.0.0.1:9092) could not be established", "cannot-connect", r"advertised_address"),
    ("how to send message with headers", "concepts", r"RecordHeader"),
    ("enable username and password authentication", "authentication", r"up --secure"),
    ("create a topic", "topics", r"--partitions"),
    ("CommitFailedException", "consumer-groups", r"max\.poll\.interval\.ms"),
    ("how far behind is my consumer", "consumer-groups", r"group lag"),
    ("SerializationException: Unknown magic byte!", "schema-registry", r"schema ID"),
    ("How do I read a topic from the beginning?", "concepts", r"auto\.offset\.reset=earliest"),
    ("Give my app permission to write to a topic", "acls", r"user grant"),
    ("LEADER_NOT_AVAILABLE", "errors", r"Clients retry"),
    ("manual commit offset", "recipes", r"commitSync"),
    ("delete a topic", "topics", r"topic delete"),
    ("What is a partition?", "concepts", r"append-only log"),
]
# The text from a heading to the next one.
SECTION_TEXT = """heading => {
    let text = heading.innerText;
    for (let it = heading.nextElementSibling; it && !/^H[1-3]$/.test(it.tagName); it = it.nextElementSibling) {
        text += it.innerText;
    }
    return text;
}"""


class Document(HTMLParser):
    def __init__(self, path: Path) -> None:
        super().__init__()
        self.anchors: set[str] = set()
        self.links: set[str] = set()
        self.feed(path.read_text())

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        for name, value in attrs:
            if value and name == "id":
                self.anchors.add(value)
            elif value and name in ("href", "src") and tag != "base":
                self.links.add(value)


def broken_links(book: Path) -> list[str]:
    documents = {path: Document(path) for path in book.rglob("*.html")}
    broken = []
    for path, document in documents.items():
        for link in map(urlsplit, document.links):
            if link.scheme:
                continue
            target = (path.parent / unquote(link.path)).resolve() if link.path else path
            anchors = documents[target].anchors if target in documents else set()
            is_in_book = target.is_file() and target.is_relative_to(book)
            if not is_in_book or (link.fragment and unquote(link.fragment) not in anchors):
                broken.append(f"{path.relative_to(book)}: broken link {link.geturl()}")
    print(f"{sum(len(it.links) for it in documents.values())} links in {len(documents)} pages")
    return broken


def search(page: Page, question: str) -> list[str]:
    """Types the question, and returns the addresses of the top results."""
    page.get_by_role("searchbox").clear()
    page.get_by_role("searchbox").press_sequentially(question)
    expect(page.locator("#mdbook-searchresults-header")).to_contain_text(f"'{question}'", timeout=PATIENCE_MS)
    return [link.evaluate("link => link.href") for link in page.locator("#mdbook-searchresults a").all()[:TOP]]


def section_text(page: Page, address: str) -> str:
    page.goto(address)
    assert not {"a", "i"} & {word.lower() for word in page.locator("mark").all_inner_texts()}, "single letters are highlighted"
    return str(page.locator(f'[id="{urlsplit(address).fragment}"]').evaluate(SECTION_TEXT))


def unanswered(page: Page, book: Path) -> list[str]:
    problems = []
    reader = page.context.new_page()
    for question, place, answer in QUESTIONS:
        results = search(page, question)
        names = [re.sub(r"\?[^#]*", "", result.removeprefix(f"{book.as_uri()}/")) for result in results]
        if any(re.match("design/|(node-)?protocol", name) for name in names):
            problems.append(f"{question!r} finds internals: {names}")
        for rank, (name, result) in enumerate(zip(names, results, strict=True), 1):
            if re.search(place, name) and re.search(answer, section_text(reader, result)):
                print(f"{question} -> {rank}. {name}")
                break
        else:
            problems.append(f"{question!r} is not answered by {names}")
    shoot(page, "search")
    shoot(reader, "answer")
    return problems


def shoot(page: Page, name: str) -> None:
    if shots := os.environ.get("SHOTS"):
        page.screenshot(path=Path(shots, f"{name}.png"))


def main(book: Path) -> None:
    problems = broken_links(book)
    with sync_playwright() as tool:
        context = launch(tool).new_context(viewport={"width": 1400, "height": 900})
        context.on("weberror", lambda failure: problems.append(f"a script failed: {failure.error}"))
        page = context.new_page()
        page.goto((book / "index.html").as_uri())
        page.keyboard.press("/")
        problems += unanswered(page, book)
        # The reference and the internals rank lower, but can be found.
        for words, place in [("cluster remove-controller", "commands/"), ("QueueFetchRequest", "protocol-messages")]:
            if not any(place in result for result in search(page, words)):
                problems.append(f"{words!r} does not find {place}")
    if problems:
        sys.exit("\n".join(problems))


if __name__ == "__main__":
    main(Path(sys.argv[1]).resolve())
