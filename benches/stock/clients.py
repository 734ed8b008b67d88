"""Drives the client processes, StockClient.java and librdkafka_client.py.

A process is either a producer or a consumer, and serves all systems in turn, so that its JVM warms up only once. It reads one
command per line on standard input, and answers each with a line that holds a number:

    open BOOTSTRAP TOPIC                    creates the Kafka client
    close                                   closes it
    send RUN COUNT RATE UNTIL PARTITIONS    producer: sends COUNT records, or as many as it can before the time UNTIL, and
                                            answers how many. RATE 0 is unthrottled. Records go to the first PARTITIONS
                                            partitions in turn, or with 0 wherever their random key hashes to
    flush                                   producer: awaits all acknowledgements, answers with the number of batches since the
                                            last flush (0 if unknown), then appends the send and acknowledgement times
    expect RUN COUNT                        consumer: records the arrival of this run's records from now on
    collect COUNT                           consumer: awaits COUNT records or a stall, answers with the number of duplicates,
                                            then appends the arrival times

Times are CLOCK_MONOTONIC in nanoseconds, as native 64-bit integers indexed by sequence number; 0 means never. A record's value
starts with its run and its sequence number, both as big-endian 32-bit integers.
"""

import contextlib
import select
import subprocess
import sys
from array import array
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from cluster import java
from host import BenchmarkError, child, run_tool, tail

CLIENTS = ("java", "librdkafka")
HERE = Path(__file__).resolve().parent
# Longer than the producers' default delivery timeouts, so that a client's own error is reported first.
REPLY_TIMEOUT = 330


class ClientProcess:
    def __init__(self, name: str, process: subprocess.Popen[bytes], log: Path) -> None:
        assert process.stdin and process.stdout
        self.name, self.pid, self.log = name, process.pid, log
        self.commands, self.replies = process.stdin, process.stdout

    def tell(self, *words: object) -> None:
        with contextlib.suppress(BrokenPipeError):  # Reading the reply reports the exit.
            self.commands.write(" ".join(map(str, words)).encode() + b"\n")

    def has_reply(self, timeout: float) -> bool:
        return bool(select.select([self.replies], [], [], max(timeout, 0))[0])

    def reply(self) -> int:
        line = b""
        while not line.endswith(b"\n"):
            line += self.read(1)
        return int(line)

    def ask(self, *words: object) -> int:
        self.tell(*words)
        return self.reply()

    def times(self, count: int) -> "array[int]":
        return array("q", self.read(8 * count))

    def read(self, size: int) -> bytes:
        data = bytearray()
        while len(data) < size:
            if not self.has_reply(REPLY_TIMEOUT):
                raise BenchmarkError(f"the {self.name} did not answer within {REPLY_TIMEOUT} s:\n{tail(self.log)}")
            chunk = self.replies.read(min(size - len(data), 1 << 16))
            if not chunk:
                raise BenchmarkError(f"the {self.name} exited:\n{tail(self.log)}")
            data += chunk
        return bytes(data)


@dataclass(frozen=True)
class ClientPair:
    producer: ClientProcess
    consumer: ClientProcess

    def ask_both(self, *words: object) -> None:
        self.producer.tell(*words)
        self.consumer.ask(*words)
        self.producer.reply()


@contextlib.contextmanager
def client_pair(client: str, classpath: str, directory: Path) -> Iterator[ClientPair]:
    if client == "java":
        run_tool(["javac", "-proc:none", "-cp", classpath, "-d", directory, HERE / "StockClient.java"])
        command = [*java(f"{classpath}:{directory}"), "StockClient"]
    else:
        command = [sys.executable, "-B", str(HERE / "librdkafka_client.py")]
    with contextlib.ExitStack() as cleanup:

        def start(role: str) -> ClientProcess:
            log = directory / f"{client}-{role}.log"
            return ClientProcess(f"{client} {role}", cleanup.enter_context(child([*command, role], log, piped=True)), log)

        yield ClientPair(start("producer"), start("consumer"))
