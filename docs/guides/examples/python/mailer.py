import logging

from confluent_kafka import AcknowledgeType, ShareConsumer

from settings import config


def send_email(address):
    if "@" not in address:
        raise ValueError(f"invalid address: {address}")
    print("mailed", address, flush=True)


with ShareConsumer({**config, "group.id": "shop-mailer", "share.acknowledgement.mode": "explicit"}) as consumer:
    consumer.subscribe(["emails"])
    while True:
        for job in consumer.poll(1):
            if job.error():
                logging.warning("%s", job.error())
                continue
            try:
                send_email(job.value().decode())
                consumer.acknowledge(job, AcknowledgeType.ACCEPT)
            except ValueError:  # A retry would not help.
                consumer.acknowledge(job, AcknowledgeType.REJECT)
            except OSError:
                consumer.acknowledge(job, AcknowledgeType.RELEASE)
        for partition, error in consumer.commit_sync().items():
            if error:
                logging.warning("jobs of partition %d may run again: %s", partition.partition, error)
