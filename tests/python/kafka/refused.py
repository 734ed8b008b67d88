"""What clients do with what the user `shop` may not do: each says so within seconds, and goes on with what is allowed.

The user may write and read the topic `logins`, and use groups and transactional ids that begin with its name. The topic
`hidden` is there and not for it."""

import asyncio
import time
from typing import Any, Callable, Iterator

from reports import PATIENCE, says

ALLOWED, HIDDEN, MISSING = "logins", "hidden", "missing"
GROUP, OTHER = "shop-reader", "other"


def timely(name: str, refused: Callable[[], Any], error: type[Exception], *words: str) -> None:
    """The call ends with this error, and soon."""
    begun = time.monotonic()
    try:
        refused()
    except error as failure:
        assert all(word in repr(failure) for word in words), f"{name}: {failure!r}"
        took = time.monotonic() - begun
        assert took < PATIENCE, f"{name}: told after {took} s"
        return
    raise AssertionError(f"{name}: it is allowed")


def librdkafka(settings: dict[str, Any]) -> None:
    from confluent_kafka import Consumer, KafkaError, KafkaException, Producer

    def told(outcomes: Iterator[KafkaError | None]) -> None:
        begun = time.monotonic()
        for outcome in outcomes:
            if outcome is not None:
                raise KafkaException(outcome)
            if time.monotonic() > begun + PATIENCE:
                return

    def send(producer: Producer, topic: str) -> None:
        outcomes: list[KafkaError | None] = []
        producer.produce(topic, b"x", on_delivery=lambda error, _: outcomes.append(error))
        producer.flush(PATIENCE)
        assert outcomes, f"nothing is said of {topic}"
        told(iter(outcomes))

    def errors(consumer: Consumer) -> Iterator[KafkaError | None]:
        while True:
            message = consumer.poll(0.1)
            yield message and message.error()

    producer = Producer(settings)
    for topic in [HIDDEN, MISSING]:
        timely(f"write {topic}", lambda: send(producer, topic), KafkaException, "TOPIC_AUTHORIZATION_FAILED")
    send(producer, ALLOWED)

    def consumer(group: str, *topics: str) -> Consumer:
        reader = Consumer({**settings, "group.id": group, "auto.offset.reset": "earliest"})
        reader.subscribe(list(topics))
        return reader

    reader = consumer(GROUP, HIDDEN, ALLOWED)
    timely("read", lambda: told(errors(reader)), KafkaException, "TOPIC_AUTHORIZATION_FAILED")
    until = time.monotonic() + PATIENCE
    while not ((message := reader.poll(0.1)) and not message.error()):
        assert time.monotonic() < until, "it does not read what it may"
    reader.close()
    reader = consumer(OTHER, ALLOWED)
    timely("join", lambda: told(errors(reader)), KafkaException, "GROUP_AUTHORIZATION_FAILED")
    reader.close()

    producer = Producer({**settings, "transactional.id": OTHER})
    refused = "TRANSACTIONAL_ID_AUTHORIZATION_FAILED"
    timely("begin", lambda: producer.init_transactions(PATIENCE), KafkaException, refused)
    producer = Producer({**settings, "transactional.id": GROUP})
    producer.init_transactions(PATIENCE)
    producer.begin_transaction()
    timely("write in it", lambda: send(producer, HIDDEN), KafkaException, "TOPIC_AUTHORIZATION_FAILED")
    producer.abort_transaction()
    producer.begin_transaction()
    send(producer, ALLOWED)
    producer.commit_transaction()


def kafka_python(settings: dict[str, Any]) -> None:
    from kafka import KafkaConsumer, KafkaProducer, errors

    producer = KafkaProducer(**settings)
    for topic in [HIDDEN, MISSING]:
        refused = errors.TopicAuthorizationFailedError
        timely(f"write {topic}", lambda: producer.send(topic, b"x").get(PATIENCE), refused)
    producer.send(ALLOWED, b"x").get(PATIENCE)
    producer.close()

    def read(group: str, topic: str, seconds: int = PATIENCE) -> bool:
        consumer = KafkaConsumer(topic, group_id=group, auto_offset_reset="earliest", **settings)
        try:
            return bool(consumer.poll(seconds * 1000))
        finally:
            consumer.close(autocommit=False)

    # It tells its log alone, and goes on waiting.
    says(f"Topic {HIDDEN} is not authorized", "kafka-python", lambda: read(GROUP, HIDDEN, 1))
    timely("join", lambda: read(OTHER, ALLOWED), errors.GroupAuthorizationFailedError)
    assert read(f"{GROUP}-python", ALLOWED)

    producer = KafkaProducer(transactional_id=OTHER, **settings)
    timely("begin", producer.init_transactions, errors.TransactionalIdAuthorizationFailedError)
    producer.close(0)


def aiokafka(settings: dict[str, Any]) -> None:
    asyncio.run(with_aiokafka(settings))


async def with_aiokafka(settings: dict[str, Any]) -> None:
    from aiokafka import AIOKafkaConsumer, AIOKafkaProducer, errors

    async def refuses(call: Any, error: type[Exception]) -> None:
        try:
            await asyncio.wait_for(call, PATIENCE)
        except error:
            return
        raise AssertionError(f"{call} is allowed")

    async with AIOKafkaProducer(**settings) as producer:
        for topic in [HIDDEN, MISSING]:
            await refuses(producer.send_and_wait(topic, b"x"), errors.TopicAuthorizationFailedError)
        await producer.send_and_wait(ALLOWED, b"x")

    async def read(group: str, topic: str) -> None:
        async with AIOKafkaConsumer(topic, group_id=group, auto_offset_reset="earliest", **settings) as consumer:
            await consumer.getone()

    await refuses(read(GROUP, HIDDEN), errors.TopicAuthorizationFailedError)
    await refuses(read(OTHER, ALLOWED), errors.GroupAuthorizationFailedError)
    await asyncio.wait_for(read(GROUP, ALLOWED), PATIENCE)
    producer = AIOKafkaProducer(transactional_id=OTHER, **settings)
    await refuses(producer.start(), errors.TransactionalIdAuthorizationFailed)
    await producer.stop()
