import sys

from confluent_kafka import KafkaException, Producer

from settings import config


def send_orders(config, orders):
    errors = []

    def on_delivery(error, message):
        if error:
            errors.append(error)

    producer = Producer({**config, "enable.idempotence": True, "partitioner": "murmur2_random"})
    for customer, item in orders:
        while True:
            try:
                producer.produce("orders", key=customer, value=item, on_delivery=on_delivery)
                break
            except BufferError:  # The local queue is full.
                producer.poll(1)
        producer.poll(0)  # Runs the callbacks.
    producer.flush()
    if errors:
        raise KafkaException(errors[0])


if __name__ == "__main__":
    send_orders(config, (line.rstrip("\n").split(":", 1) for line in sys.stdin))
