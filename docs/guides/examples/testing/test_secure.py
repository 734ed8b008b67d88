import pytest
from confluent_kafka import Producer
from tidemark import Cluster


@pytest.mark.tidemark(secure=True, settings={"auto_create_topics": False})
def test_the_shop_may_produce(tidemark: Cluster) -> None:
    tidemark.cli("topic", "create", "orders")
    tidemark.cli("user", "create", "shop", "--produce", "orders", "--password", input="a test password")
    producer = Producer(
        {
            "bootstrap.servers": tidemark.bootstrap_servers,
            "security.protocol": "SASL_SSL",
            "ssl.ca.location": tidemark.ca_file,
            "sasl.mechanism": "SCRAM-SHA-512",
            "sasl.username": "shop",
            "sasl.password": "a test password",
        }
    )
    producer.produce("orders", b"one book")
    assert producer.flush(30) == 0
    assert tidemark.cli("consume", "orders", "--offset", "0", "-e") == "one book\n"
