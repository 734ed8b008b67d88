"""`python3 rotation.py BOOTSTRAP`: for each line `NAME PASSWORD` of its input, the librdkafka producers of that name write
a record with each mechanism. Prints `delivered`, `refused`, or the outcomes if they differ."""

import sys

import common  # noqa: F401 (for its deadline)
from confluent_kafka import Producer
from reports import MECHANISMS, Login, Place


class Writer:
    def __init__(self, login: Login) -> None:
        self.reports: list[str] = []
        settings = Place(sys.argv[1], None, login).for_librdkafka()
        self.producer = Producer({**settings, "log_level": 0, "error_cb": lambda error: self.reports.append(str(error))})

    def write(self) -> str:
        self.producer.produce("logins", b"x", on_delivery=lambda error, _: self.reports.append(str(error or "delivered")))
        while "delivered" not in self.reports:
            if any("the password is wrong" in report for report in self.reports):
                return "refused"
            self.producer.poll(0.1)
        outcome, self.reports = " ".join(self.reports), []
        return outcome


writers: dict[str, list[Writer]] = {}
for line in sys.stdin:
    name, password = line.rstrip("\n").split(" ", 1)
    if name not in writers:
        writers[name] = [Writer(Login(mechanism, "shop", password)) for mechanism in MECHANISMS]
    print(*sorted({writer.write() for writer in writers[name]}), flush=True)
