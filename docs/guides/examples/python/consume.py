import logging

from confluent_kafka import Consumer, KafkaException

from settings import config

options = {"group.id": "shop-orders", "auto.offset.reset": "earliest", "enable.auto.offset.store": False}
with Consumer({**config, **options}) as consumer:
    consumer.subscribe(["orders"])
    while True:
        message = consumer.poll(1)
        if message is None:
            continue
        if error := message.error():
            if error.fatal():
                raise KafkaException(error)
            logging.warning("%s", error)
            continue
        customer, item = ((part or b"").decode() for part in (message.key(), message.value()))  # Either can be None.
        print(f"{customer} ordered {item}", flush=True)
        consumer.store_offsets(message)  # It is committed in the background, and on close.
