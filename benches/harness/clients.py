"""Drives the client processes, StockClient.java and librdkafka_client.py.

A process is either a producer or a consumer, and serves all systems in turn, so that its JVM warms up only once. It reads one
command per line on standard input, and answers each with a line that holds a number:

    open BOOTSTRAP TOPIC [LINGER_MS]        creates the Kafka client; only a producer takes its `linger.ms`
    close                                   closes it
    send RUN COUNT RATE UNTIL PARTITIONS    producer: sends COUNT records, or as many as it can before the time UNTIL, and
                                            answers how many. RATE 0 is unthrottled. Records go to the first PARTITIONS
                                            partitions in turn, or with 0 wherever their random key hashes to
    flush                                   producer: awaits all acknowledgements, then appends the send and acknowledgement times
    expect RUN COUNT                        consumer: records the arrival of this run's records from now on
    collect COUNT                           consumer: awaits COUNT records or a stall, answers with the number of duplicates,
                                            then appends the arrival times

Times are CLOCK_MONOTONIC in nanoseconds, as native 64-bit integers indexed by sequence number; 0 means never. A record's value
starts with its run and its sequence number, both as big-endian 32-bit integers.
"""

import contextlib
import functools
import select
import subprocess
import sys
import tempfile
from array import array
from collections.abc import Iterator
from enum import Enum
from pathlib import Path

from cluster import TOOLS, java, kafka_classpath
from host import BenchmarkError, child, run_tool, tail

# The default of both producers.
LINGER_MS = 5
HERE = Path(__file__).resolve().parent
# Longer than the producers' default delivery timeouts, so that a client's own error is reported first.
REPLY_TIMEOUT = 330


class Client(Enum):
    JAVA = "Java"
    LIBRDKAFKA = "librdkafka"


class Role(Enum):
    PRODUCER = "producer"
    CONSUMER = "consumer"


class ClientProcess:
    def __init__(self, name: str, process: subprocess.Popen[bytes], log: Path) -> None:
        assert process.stdin and process.stdout
        self.name, self.pid, self.log = name, process.pid, log
        self.commands, self.replies = process.stdin, process.stdout

    def tell(self, *words: object) -> None:
        with contextlib.suppress(BrokenPipeError):  # Reading the reply reports the exit.
            self.commands.write(" ".join(map(str, words)).encode() + b"\n")

    def reply(self) -> int:
        line = b""
        while not line.endswith(b"\n"):
            line += self.read(1)
        return int(line)

    def ask(self, *words: object) -> int:
        self.tell(*words)
        return self.reply()

    def times(self, count: int) -> array[int]:
        return array("q", self.read(8 * count))

    def read(self, size: int) -> bytes:
        data = bytearray()
        while len(data) < size:
            if not select.select([self.replies], [], [], REPLY_TIMEOUT)[0]:
                raise BenchmarkError(f"the {self.name} did not answer within {REPLY_TIMEOUT} s:\n{tail(self.log)}")
            chunk = self.replies.read(min(size - len(data), 1 << 16))
            if not chunk:
                raise BenchmarkError(f"the {self.name} exited:\n{tail(self.log)}")
            data += chunk
        return bytes(data)


@functools.cache
def command(client: Client) -> list[str]:
    if client is Client.LIBRDKAFKA:
        return [sys.executable, "-B", str(HERE / "librdkafka_client.py")]
    run_tool(["javac", "-proc:none", "-cp", kafka_classpath(), "-d", TOOLS, HERE / "StockClient.java"])
    return [*java(), "StockClient"]


@contextlib.contextmanager
def client_process(client: Client, role: Role) -> Iterator[ClientProcess]:
    with tempfile.NamedTemporaryFile() as log, child([*command(client), role.value], Path(log.name), piped=True) as process:
        yield ClientProcess(f"{client.value} {role.value}", process, Path(log.name))
