from confluent_kafka import Consumer

from produce import send_orders


def test_orders_survive_the_loss_of_a_broker(tidemark_cluster):
    config = {"bootstrap.servers": tidemark_cluster.bootstrap_servers}
    send_orders(config, [("ann", "tea")])
    tidemark_cluster.kill_leader("orders")
    send_orders(config, [("ann", "milk")])

    with Consumer({**config, "group.id": "test", "auto.offset.reset": "earliest"}) as consumer:
        consumer.subscribe(["orders"])
        assert [message.value() for message in consumer.consume(2, timeout=30)] == [b"tea", b"milk"]
