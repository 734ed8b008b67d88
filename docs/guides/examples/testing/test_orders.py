from confluent_kafka import Consumer, Producer
from tidemark import Cluster


def test_an_order_arrives(tidemark: Cluster) -> None:
    servers = tidemark.bootstrap_servers
    producer = Producer({"bootstrap.servers": servers})
    producer.produce("orders", b"one book")
    assert producer.flush(30) == 0

    consumer = Consumer({"bootstrap.servers": servers, "group.id": "shop", "auto.offset.reset": "earliest"})
    consumer.subscribe(["orders"])
    record = consumer.poll(30)
    consumer.close()
    assert record is not None and record.value() == b"one book"
