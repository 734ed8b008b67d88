"""The password, the rights and the user of librdkafka's producer and consumer change while they work: `python3 changes.py
BOOTSTRAP CA`. They say soon that they are refused, and nothing is lost, written twice or read twice. Prints `ok` at the end."""

import os
import sys
import time
from typing import Callable

from common import equal
from confluent_kafka import Consumer, KafkaError, KafkaException, Message, Producer
from confluent_kafka.admin import (
    AclBinding,
    AclOperation,
    AclPermissionType,
    AdminClient,
    ResourcePatternType,
    ResourceType,
    ScramCredentialInfo,
    ScramMechanism,
    UserScramCredentialDeletion,
    UserScramCredentialUpsertion,
)
from reports import PASSWORD, PATIENCE, Login, Place

BOOTSTRAP, CA = sys.argv[1:]
TOPIC = "logins"
MECHANISM = ScramMechanism.SCRAM_SHA_256
REFUSAL = "the password is wrong"

acknowledged: list[bytes] = []
read: list[bytes] = []
told: dict[str, list[str]] = {"producer": [], "consumer": []}
sent = 0


def settings(who: str) -> dict:
    place = Place(BOOTSTRAP, CA, Login("SCRAM-SHA-256", "shop", PASSWORD))
    return {**place.for_librdkafka(), "error_cb": lambda error: told[who].append(str(error)), "reconnect.backoff.max.ms": 200}


def deliver(error: KafkaError | None, message: Message) -> None:
    if error:
        told["producer"].append(str(error))
    else:
        acknowledged.append(message.value())


def work(until: Callable[[], bool], limit: float, writes: bool = True) -> None:
    global sent
    deadline = time.monotonic() + limit
    while not until():
        assert time.monotonic() < deadline, f"{len(acknowledged)} acknowledged, {len(read)} read, {told}"
        if writes:
            producer.produce(TOPIC, b"%d" % sent, on_delivery=deliver)
            sent += 1
        producer.poll(0)
        for message in consumer.consume(100, 0.005):
            if message.error():
                told["consumer"].append(str(message.error()))
            else:
                read.append(message.value())


def goes_on() -> None:
    """Returns when a record that is sent from now on has been read."""
    before = sent
    work(lambda: len(read) > before, PATIENCE)


def hears(who: str, words: str) -> bool:
    return any(words in one for one in told[who])


def set_password(password: str) -> None:
    change = UserScramCredentialUpsertion("shop", ScramCredentialInfo(MECHANISM, 4096), password.encode())
    admin.alter_user_scram_credentials([change])["shop"].result()


admin = AdminClient({"bootstrap.servers": BOOTSTRAP})
producer = Producer({**settings("producer"), "enable.idempotence": True})
consumer = Consumer({**settings("consumer"), "group.id": "shop", "auto.offset.reset": "earliest", "auto.commit.interval.ms": 50})
consumer.subscribe([TOPIC])
goes_on()

# With another salt, which ends the connections.
set_password(PASSWORD)
goes_on()
assert not any(hears(who, REFUSAL) for who in told), told

set_password("another one")
work(lambda: hears("producer", REFUSAL), PATIENCE)
set_password(PASSWORD)
goes_on()

write = (AclOperation.WRITE, AclPermissionType.DENY)
denial = AclBinding(ResourceType.TOPIC, TOPIC, ResourcePatternType.LITERAL, "User:shop", "*", *write)
admin.create_acls([denial])[denial].result()
deadline = time.monotonic() + PATIENCE
while not hears("producer", "TOPIC_AUTHORIZATION_FAILED"):
    assert time.monotonic() < deadline, told
    try:
        producer.produce(TOPIC, b"%d" % sent, on_delivery=deliver)
    except KafkaException as error:
        # Once the broker has refused a record, librdkafka refuses the next itself, even before it reports the first.
        equal(error.args[0].code(), KafkaError.TOPIC_AUTHORIZATION_FAILED)
    sent += 1
    producer.flush(PATIENCE)
work(lambda: len(read) >= len(acknowledged), PATIENCE, writes=False)
equal(acknowledged, [b"%d" % number for number in range(len(acknowledged))])
equal(read, acknowledged)

told["consumer"].clear()
admin.alter_user_scram_credentials([UserScramCredentialDeletion("shop", MECHANISM)])["shop"].result()
work(lambda: hears("consumer", REFUSAL), PATIENCE, writes=False)
print("ok", flush=True)
# A consumer that cannot log in would wait for its group.
os._exit(0)
