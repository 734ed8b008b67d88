"""Share consumers of Java, librdkafka and franz-go on their default settings, and what they report.

A worker prints `got MICROSECONDS PARTITION OFFSET...` after each poll, and the same with `accepted` when the broker has confirmed
that. It ends if its poll fails.
"""

import contextlib
import itertools
import re
import subprocess
import sys
from pathlib import Path

from processes import running, wait_until

CLIENTS = ("java", "librdkafka", "franz-go")
EVENT = re.compile(r"(got|accepted) \d+ \d+( \d+)+\n")

# A partition and an offset.
Place = tuple[int, int]


def properties(path: Path) -> dict[str, str]:
    return dict(line.split("=", 1) for line in path.read_text().splitlines())


class Workers:
    def __init__(self, logins: Path, programs: dict[str, list[str]], topic: str, stack: contextlib.ExitStack) -> None:
        """`logins` has the files of `user create --save`. The group is named after the topic."""
        librdkafka = logins / "librdkafka.conf"
        names = ("bootstrap.servers", "ssl.ca.location", "sasl.username", "sasl.password")
        arguments = {
            "java": [*programs["java"], "worker", str(logins / "java.properties")],
            "librdkafka": [sys.executable, str(Path(__file__).with_name("worker.py")), str(librdkafka)],
            "franz-go": [*programs["franz-go"], *(properties(librdkafka)[name] for name in names)],
        }
        self.commands = {client: [*words, topic, f"shop-{topic}"] for client, words in arguments.items()}
        self.directory, self.topic, self.stack, self.numbers = logins.parent, topic, stack, itertools.count()
        self.processes: dict[str, tuple[subprocess.Popen[bytes], Path]] = {}
        # How much of each log was read.
        self.positions: dict[tuple[str, Path], int] = {}
        self.first_us: dict[Place, int] = {}
        self.last_us: dict[Place, int] = {}
        self.accepted_us: dict[Place, int] = {}
        self.counts = dict.fromkeys(CLIENTS, 0)

    def start(self, *clients: str) -> None:
        for client in clients:
            log = self.directory / f"{self.topic}-{client}-{next(self.numbers)}.log"
            self.processes[client] = self.stack.enter_context(running(self.commands[client], log, {})), log
            self.positions[client, log] = 0

    def kill(self, *clients: str) -> None:
        self.read()
        for client in clients:
            process, _ = self.processes.pop(client)
            process.kill()
            process.wait()

    def read(self) -> int:
        """Returns the number of records that were delivered so far."""
        for client, (process, log) in self.processes.items():
            assert process.poll() is None, f"{client} has ended:\n{log.read_text()[-2000:]}"
        for (client, log), position in self.positions.items():
            with log.open("rb") as file:
                file.seek(position)
                text = file.read()
            text = text[: text.rfind(b"\n") + 1]
            self.positions[client, log] += len(text)
            for match in EVENT.finditer(text.decode(errors="replace")):
                self.note(client, match.group().split())
        return len(self.first_us)

    def await_more_than(self, count: int) -> None:
        wait_until(f"more than {count} records of {self.topic}", lambda: self.read() > count)

    def note(self, client: str, words: list[str]) -> None:
        at_us, partition, *offsets = map(int, words[1:])
        for place in zip(itertools.repeat(partition), offsets):
            if words[0] == "got":
                self.first_us[place] = min(at_us, self.first_us.get(place, at_us))
                self.last_us[place] = max(at_us, self.last_us.get(place, at_us))
            else:
                self.accepted_us[place] = min(at_us, self.accepted_us.get(place, at_us))
        self.counts[client] += len(offsets) if words[0] == "got" else 0

    def finish(self, expected: set[Place]) -> None:
        """Checks that exactly these records were delivered, and none after a confirmed accept."""
        self.kill(*self.processes)
        self.read()
        assert self.first_us.keys() == expected, f"lost or invented: {sorted(self.first_us.keys() ^ expected)[:10]}"
        late = [(place, self.last_us[place] - at_us) for place, at_us in self.accepted_us.items() if self.last_us[place] > at_us]
        assert not late, f"{len(late)} records were delivered after a confirmed accept: {late[:10]}"
        print(f"{self.topic}: {len(expected)} records, {len(self.accepted_us)} confirmed; deliveries: {self.counts}", flush=True)
