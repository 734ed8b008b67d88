"""This build restores every record that the previous release does, at every mark of the buckets of each release.

    python3 tests/python/bucket/every_mark.py target/release PREVIOUS

It ends with `ok`. It needs confluent-kafka and boto3; `.ci/long bucket` installs those and builds the previous release.
"""

import argparse
import contextlib
import dataclasses
import json
import shutil
import tarfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from doubles import Proxy
from ledger import Ledger
from processes import scenario_directory
from site_rig import Cluster, Site
from stores import Store

FIXTURES = Path(__file__).parents[2] / "data"
# Releases 0.3.0 and 0.4.0 have written these.
ARCHIVES = ("bucket-1.tar.gz", "bucket-2.tar.gz")
ROUNDS = 4


def site_of(programs: Path, directory: Path, bucket: Path) -> Site:
    store = Store("file", 0, {}, lambda: contextlib.nullcontext({}), [])
    return Site(programs, directory, store, Proxy(store.port, store.turn), {}, bucket.as_uri(), [], [])


def write_bucket(site: Site) -> None:
    """With trims, aborted transactions, replaced keys and a deleted topic."""
    with site.cluster("writer", log_level="info") as cluster:
        for topic in ("trimmed", "transactional", "deleted"):
            cluster.create_topic(topic)
        cluster.create_topic("compacted", "cleanup.policy=compact", "segment.ms=1000")
        trimmed, transactional, deleted = Ledger("trimmed"), Ledger("transactional"), Ledger("deleted")
        for number in range(ROUNDS):
            trimmed.write(cluster, 10)
            deleted.write(cluster, 10)
            transactional.transact(cluster, 2)
            prices = site.directory / "prices"
            prices.write_text(f"replaced={number}\nkept-{number}=1\n")
            cluster.cli("produce", "compacted", "-K", "=", str(prices))
            cluster.sync()
            cluster.cli("topic", "trim", "trimmed", "--before", str(5 * number + 1), "--yes")
        cluster.cli("topic", "delete", "deleted", "--yes")
        cluster.sync()


def contents(paths: Iterator[Path]) -> Iterator[Any]:
    return (json.loads(path.read_bytes())["content"] for path in paths)


def marks(partition: Path) -> set[int]:
    """The times at which the partition's state in the bucket changes."""
    manifests = list(contents(partition.glob("manifests/*.json")))
    chapters = list(contents(partition.glob("chapters/*.json")))
    entries = [entry for some in [*chapters, *(it["entries"] for it in manifests)] for entry in some]
    times = {entry[name] for entry in entries for name in ("since_ms", "copied_ms")}
    times |= {time for entry in entries for mark in entry.get("marks", []) for time in mark[:2]}
    return times | {start["until_ms"] for manifest in manifests for start in manifest.get("starts", [])}


@dataclasses.dataclass(frozen=True)
class Point:
    source: str
    topic: str
    at_ms: int


def points(backup: Path) -> Iterator[Point]:
    (catalog,) = contents(iter([max(backup.glob("catalog/*.json"))]))
    for topic in catalog["topics"]:
        if not topic["name"].startswith("__"):
            times = set().union(*map(marks, backup.glob(f"topics/{topic['id']}/[0-9]*")))
            yield from (Point(backup.name, topic["name"], time) for time in sorted(times))


def restore(cluster: Cluster, point: Point) -> dict[str, str]:
    """The committed keys and values by partition and offset. Empty if the restore is refused."""
    name = f"{point.topic}-{point.at_ms}"
    cluster.cli("topic", "restore", point.topic, "--from", point.source, "--at", str(point.at_ms), "--as", name, code=None)
    if name not in cluster.cli("topic", "list", "-o", "name").split():
        return {}
    lines = cluster.cli("consume", name, "-e", "--read-committed", "-f", "%p/%o %k=%v\n").splitlines()
    return dict(line.split(" ", 1) for line in lines)


def compare(programs: Path, previous: Path, directory: Path) -> None:
    """Each release gets its own copy of `directory/bucket`, because a restore writes claims."""
    (backup,) = (directory / "bucket").iterdir()
    with contextlib.ExitStack() as stack:
        clusters = []
        for name, release in [("old", previous), ("new", programs)]:
            copy = Path(shutil.copytree(directory / "bucket", directory / f"bucket-{name}"))
            clusters.append(stack.enter_context(site_of(release, directory, copy).cluster(name, lag="1h", log_level="info")))
        compared, restored = 0, 0
        for point in points(backup):
            old, new = (restore(cluster, point) for cluster in clusters)
            lacking = [place for place, record in old.items() if new.get(place) != record]
            assert not lacking, f"{point}: {len(lacking)} of {len(old)} records are missing or differ, such as {lacking[:5]}"
            compared, restored = compared + 1, restored + bool(old)
    assert restored > compared // 2, f"the previous release has restored records at only {restored} of {compared} marks"
    print(f"{directory.name}: {compared} marks, {restored} with records", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("programs", type=Path, help="the directory with tidemark and tidemarkd")
    parser.add_argument("previous", type=Path, help="that of the previous release")
    arguments = parser.parse_args()
    programs, previous = arguments.programs.resolve(strict=True), arguments.previous.resolve(strict=True)
    with scenario_directory() as directory:
        for archive in ARCHIVES:
            with tarfile.open(FIXTURES / archive) as opened:
                opened.extractall(directory / archive)
            compare(programs, previous, directory / archive)
        written = directory / "previous"
        (written / "bucket").mkdir(parents=True)
        write_bucket(site_of(previous, written, written / "bucket"))
        compare(programs, previous, written)
    print("ok")


if __name__ == "__main__":
    main()
