import json

from confluent_kafka import KafkaException, Producer
from confluent_kafka.schema_registry import SchemaRegistryClient
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.serialization import MessageField, SerializationContext

from settings import config

FIELDS = [{"name": "customer", "type": "string"}, {"name": "cents", "type": "long"}]
SCHEMA = json.dumps({"type": "record", "name": "Payment", "fields": FIELDS})

scheme, security = "http", {}
if "ssl.ca.location" in config:
    login = f"{config['sasl.username']}:{config['sasl.password']}"
    scheme, security = "https", {"ssl.ca.location": config["ssl.ca.location"], "basic.auth.user.info": login}
urls = ",".join(f"{scheme}://{broker}" for broker in config["bootstrap.servers"].split(","))
registry = SchemaRegistryClient({"url": urls, **security})
serialize, deserialize = AvroSerializer(registry, SCHEMA), AvroDeserializer(registry, SCHEMA)
context = SerializationContext("payments", MessageField.VALUE)


def on_delivery(error, message):
    if error:
        raise KafkaException(error)
    payment = deserialize(message.value(), context)  # A consumer does the same.
    print(payment["customer"], "paid", payment["cents"])


producer = Producer({**config, "enable.idempotence": True})
producer.produce("payments", serialize({"customer": "ann", "cents": 1250}, context), on_delivery=on_delivery)
producer.flush()
