"""Each fault of the bucket gives a clear error and loses nothing, and producing goes on."""

import contextlib
from collections.abc import Iterator

from confluent_kafka import TopicPartition
from doubles import Request, Response, error
from ledger import Ledger, await_offloaded, consuming, read_to_end
from processes import await_output, wait_until
from site_rig import TIERED, Cluster, Site
from stores import BUCKET, Variables

DEGRADED = 6


def says(text: str, *words: str) -> None:
    assert all(word in " ".join(text.split()) for word in words), f"not all of {words} in:\n{text}"


def goes_on_and_reports(cluster: Cluster, ledger: Ledger, *words: str) -> None:
    ledger.write(cluster, 100)

    def problems() -> str:
        return " ".join(cluster.status().get("problems", []))

    says(wait_until(f"a problem with {words}", problems), *words)
    says(cluster.cli("bucket", "status", code=DEGRADED), *words)
    says(cluster.cli("cluster", "health", code=DEGRADED), *words)
    assert cluster.metric("tidemark_bucket_lag_seconds") > 0
    ledger.write(cluster, 100)


@contextlib.contextmanager
def restarted(cluster: Cluster, url: str | None = None, credentials: Variables | None = None) -> Iterator[None]:
    cluster.kill(1)
    cluster.start(1, url=url, credentials=credentials)
    yield
    says(cluster.log(1).read_text().rsplit("listening", 1)[-1], "nothing is copied to the bucket")


def echo(request: Request) -> Response:
    """Like S3's response to a wrong signature, which repeats the request."""
    return error(403, "SignatureDoesNotMatch", f"{request.target} {request.headers}")


def wrong_settings(site: Site, cluster: Cluster, ledger: Ledger) -> None:
    scheme, secret = site.store.scheme, "password0in0the0url"
    site.secrets.append(secret.encode())
    for url in (f"{scheme}://key:{secret}@{BUCKET}", f"{scheme}://{BUCKET}?sig={secret}", f"{scheme}:/{BUCKET}"):
        says(site.run("tidemarkd", "--data-dir=unused", f"--bucket-url={url}", code=2), "s3://BUCKET/PREFIX")
        says(site.run("tidemark", "bucket", "check", url, code=2), "s3://BUCKET/PREFIX")

    misspelled = site.url.replace(BUCKET, "bakcups")
    says(site.run("tidemark", "bucket", "check", misspelled, code=1), "the bucket's name")
    with restarted(cluster, url=misspelled):
        goes_on_and_reports(cluster, ledger, "the bucket's name")

    with site.store.read_only() as reader, restarted(cluster, credentials=reader):
        says(site.run("tidemark", "bucket", "check", site.url, code=1, variables=reader), "403", "check the credentials")
        goes_on_and_reports(cluster, ledger, "403", "check the credentials")
        # Offloaded records need only the right to read.
        ledger.check(cluster)

    if site.store.can_ignore_conditions:
        site.proxy.ignores_conditions = True
        with restarted(cluster):
            says(site.run("tidemark", "bucket", "check", site.url, code=1), "conditional write")
            goes_on_and_reports(cluster, ledger, "conditional write")
        site.proxy.ignores_conditions = False
    else:
        cluster.kill(1)
        cluster.start(1)


def corruption(site: Site, cluster: Cluster, ledger: Ledger) -> None:
    site.proxy.corrupts_data = True
    says(site.run("tidemark", "bucket", "verify", site.url, "--deep", code=1), ".log", "checksum")
    says(site.run("tidemark", "consume", "orders", "--from", site.url, code=1), ".log", "checksum")
    # A Kafka consumer is told to retry. It neither gets the corrupt bytes nor skips them.
    with consuming(cluster, {"check.crcs": False}) as consumer:
        consumer.assign([TopicPartition("orders", 0, 0)])
        await_output(cluster.processes[1], cluster.log(1), "in the bucket is corrupt")
        says(cluster.cli("consume", "orders", "--offset", "0", "-e", code=1), ".log", "checksum")
        site.proxy.corrupts_data = False
        ledger.compare(read_to_end(consumer, 1)[0])


def refused_downloads(site: Site, cluster: Cluster) -> None:
    """Nobody reads from the bucket, so only the sync can find the fault."""
    site.proxy.withholds_data = True
    says(cluster.cli("bucket", "status", "--sync", "--timeout", "3s", code=DEGRADED), ".log", "InvalidObjectState")
    cluster.kill(1)
    cluster.start(1)
    wait_until("the problem to return", lambda: "InvalidObjectState" in str(cluster.status().get("problems")))
    site.proxy.withholds_data = False
    await_recovery(cluster)


def outages(site: Site, cluster: Cluster, ledger: Ledger) -> None:
    for outage, words in [(echo, ["403", "SignatureDoesNotMatch"]), (lambda _: error(503, "SlowDown"), ["503"])]:
        site.proxy.outage = outage
        goes_on_and_reports(cluster, ledger, *words)
        says(site.run("tidemark", "bucket", "list", site.url, code=1), *words)
        site.proxy.outage = None
        await_recovery(cluster)

    # A broker that starts during an outage serves its disk, and a consumer of older records waits.
    site.proxy.outage = lambda _: None
    with consuming(cluster) as consumer:
        with restarted(cluster):
            consumer.assign([TopicPartition("orders", 0, 0)])
            goes_on_and_reports(cluster, ledger, "the network")
            with consuming(cluster) as recent:
                recent.assign([TopicPartition("orders", 0, ledger.records[-1].offset)])
                assert read_to_end(recent, 1) == [ledger.records[-1:]]
            assert cluster.cli("consume", "orders", "--last", "1", "-e", "-f", "%o") == str(ledger.records[-1].offset)
        site.proxy.outage = None
        ledger.compare(read_to_end(consumer, 1)[0])
    await_recovery(cluster)


def await_recovery(cluster: Cluster) -> None:
    wait_until("the problems to end", lambda: cluster.status().get("problems") == [])
    cluster.sync()


def faults(site: Site) -> None:
    ledger = Ledger("orders")
    with site.cluster("old") as old:
        old.create_topic("orders", *TIERED)
        ledger.write(old, 2500)
        await_offloaded(old, "orders", 0)
        await_recovery(old)
        refused_downloads(site, old)
        corruption(site, old, ledger)
        wrong_settings(site, old, ledger)
        await_recovery(old)
        outages(site, old, ledger)
    site.run("tidemark", "bucket", "verify", site.url, "--deep")
    with site.cluster("new") as new:
        new.restore()
        ledger.check(new)
