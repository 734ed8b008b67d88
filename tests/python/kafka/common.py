"""What the scripts of this folder share: records with everything that records can have, and a deadline."""

import faulthandler
import os
import time
from typing import NamedTuple

if not __debug__:
    raise SystemExit("the checks are assertions, which -O and PYTHONOPTIMIZE turn off")

# Most seconds that a script may take. Then it ends, and says where each of its threads was.
faulthandler.dump_traceback_later(120, exit=True)

# Recent: retention goes by the timestamps of records.
START = int(time.time() * 1000) - 3_600_000


class Record(NamedTuple):
    key: bytes | None
    value: bytes | None
    headers: list[tuple[str, bytes]]
    timestamp: int


def record(index: int) -> Record:
    """Of every kind one: with and without a key and a value, and empty ones."""
    key = None if index % 5 == 0 else b"" if index % 5 == 1 else b"key %d" % index
    value = None if index % 7 == 3 and key is not None else b"%d " % index * (index % 100)
    return Record(key, value, [("index", b"%d" % index), ("twice", b""), ("twice", b"\xff")], START + index)


def records(count: int) -> list[Record]:
    """Half of them do not compress."""
    made = [record(index) for index in range(count)]
    return [one._replace(value=os.urandom(700)) if one.timestamp % 2 else one for one in made]


def equal(seen: object, expected: object) -> None:
    assert seen == expected, f"{seen!r:.2000} instead of {expected!r:.2000}"
