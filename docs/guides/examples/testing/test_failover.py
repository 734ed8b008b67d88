from confluent_kafka import Producer
from tidemark import Cluster


def test_orders_survive_the_leader(tidemark_cluster: Cluster) -> None:
    producer = Producer({"bootstrap.servers": tidemark_cluster.bootstrap_servers})
    producer.produce("orders", b"before")
    assert producer.flush(30) == 0

    killed = tidemark_cluster.kill_leader("orders")
    producer.produce("orders", b"after")
    assert producer.flush(30) == 0

    tidemark_cluster.restart(killed)
    assert tidemark_cluster.cli("consume", "orders", "--offset", "0", "-e") == "before\nafter\n"
