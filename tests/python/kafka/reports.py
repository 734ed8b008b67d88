"""What clients report, as an error or in their log, when they try to write a record."""

import asyncio
import importlib
import logging
import queue
import ssl
import threading
import time
from typing import Any, Callable, NamedTuple

# Seconds, also beside a busy processor. A client that is told nothing waits for a minute.
PATIENCE = 20
MECHANISMS = ["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"]
PASSWORD = "secret of the shop"

reports: "queue.Queue[str]" = queue.Queue()


class Reports(logging.Handler):
    def emit(self, record: logging.LogRecord) -> None:
        reports.put(record.getMessage())


logging.getLogger().addHandler(Reports())


class Login(NamedTuple):
    mechanism: str
    user: str
    password: str


class Place(NamedTuple):
    """A broker, and how a client connects to it. `ca`: a file with certificates to trust; without one, there is no TLS."""

    bootstrap: str
    ca: str | None = None
    login: Login | None = None

    @property
    def protocol(self) -> str:
        return ("SASL_" if self.login else "") + ("SSL" if self.ca else "PLAINTEXT")

    def for_librdkafka(self) -> dict[str, Any]:
        settings = {"bootstrap.servers": self.bootstrap, "security.protocol": self.protocol}
        if self.ca:
            settings["ssl.ca.location"] = self.ca
        if self.login:
            mechanism, user, password = self.login
            settings |= {"sasl.mechanism": mechanism, "sasl.username": user, "sasl.password": password}
        return settings

    def for_python(self) -> dict[str, Any]:
        settings: dict[str, Any] = {"bootstrap_servers": self.bootstrap, "security_protocol": self.protocol}
        if self.ca:
            settings["ssl_context"] = ssl.create_default_context(cafile=self.ca)
        if self.login:
            mechanism, user, password = self.login
            settings |= {"sasl_mechanism": mechanism, "sasl_plain_username": user, "sasl_plain_password": password}
        return settings


def librdkafka(place: Place, topic: str) -> None:
    from confluent_kafka import Producer

    producer = Producer({**place.for_librdkafka(), "error_cb": lambda error: reports.put(str(error))})
    producer.produce(topic, b"by librdkafka", on_delivery=lambda error, _: reports.put(str(error or "delivered")))
    until = time.monotonic() + PATIENCE
    while time.monotonic() < until and reports.empty():
        producer.poll(0.1)
    producer.purge()


def kafka_python(place: Place, topic: str) -> None:
    from kafka import KafkaProducer

    def send() -> None:
        try:
            producer = KafkaProducer(**place.for_python())
            producer.send(topic, b"by kafka-python").get(PATIENCE)
            reports.put("delivered")
        except Exception as error:  # noqa: BLE001
            reports.put(repr(error))

    # A refused one tries for ever.
    threading.Thread(target=send, daemon=True).start()


def aiokafka(place: Place, topic: str) -> None:
    from aiokafka import AIOKafkaProducer

    async def send() -> None:
        producer = AIOKafkaProducer(**place.for_python())
        try:
            await producer.start()
            await producer.send_and_wait(topic, b"by aiokafka")
            reports.put("delivered")
        except Exception as error:  # noqa: BLE001
            reports.put(repr(error))
        finally:
            await producer.stop()

    asyncio.run(send())


class Client(NamedTuple):
    module: str
    write: Callable[[Place, str], None]


CLIENTS = {
    "librdkafka": Client("confluent_kafka", librdkafka),
    "kafka-python": Client("kafka", kafka_python),
    "aiokafka": Client("aiokafka", aiokafka),
}


def awaits(text: str, client: str, place: Place, topic: str = "logins") -> None:
    """Lets a client write, until it reports this."""
    module, write = CLIENTS[client]
    # Takes its time, which is not the broker's.
    importlib.import_module(module)
    says(text, f"{client}, {place}", lambda: write(place, topic))


def says(text: str, who: str, act: Callable[[], object]) -> None:
    """Returns when this is reported of an act."""
    while not reports.empty():
        reports.get()
    begun, seen = time.monotonic(), []
    act()
    while not any(text in one for one in seen):
        left = begun + PATIENCE - time.monotonic()
        assert left > 0, f"{who}: {seen} instead of {text}"
        try:
            seen.append(reports.get(timeout=left))
        except queue.Empty:
            pass
