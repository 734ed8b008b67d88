import logging
import os

from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition

from settings import config

instance = f"shop-invoicing-{os.environ['INSTANCE']}"
producer = Producer({**config, "transactional.id": instance, "metadata.recovery.strategy": "none"})
producer.init_transactions()  # Aborts what the previous run of this instance left open.
batch = []


def drop_revoked(consumer, partitions):
    revoked = {it.partition for it in partitions}
    batch[:] = [order for order in batch if order.partition() not in revoked]


def write_invoices(consumer):
    producer.begin_transaction()
    try:
        for order in batch:
            producer.produce("invoices", key=order.key(), value=b"invoice for " + order.value())
        ends = {order.partition(): order.offset() + 1 for order in batch}
        offsets = [TopicPartition("orders", *end) for end in ends.items()]
        producer.send_offsets_to_transaction(offsets, consumer.consumer_group_metadata(), 60)
        producer.commit_transaction()
    except KafkaException as failure:
        if not failure.args[0].txn_requires_abort():
            raise
        logging.warning("aborting: %s", failure)
        producer.abort_transaction()
        starts = {order.partition(): order.offset() for order in reversed(batch)}
        for start in starts.items():
            consumer.seek(TopicPartition("orders", *start))


options = {"group.id": "shop-invoicing", "auto.offset.reset": "earliest", "enable.auto.commit": False}
with Consumer({**config, **options}) as consumer:
    consumer.subscribe(["orders"], on_revoke=drop_revoked)
    while True:
        while len(batch) < 500 and (message := consumer.poll(0 if batch else 1)) is not None:
            if not (error := message.error()):
                batch.append(message)
            elif error.fatal():
                raise KafkaException(error)
            else:
                logging.warning("%s", error)
        if batch:
            write_invoices(consumer)
            batch.clear()
