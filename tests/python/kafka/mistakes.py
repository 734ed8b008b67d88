"""What clients report of the usual mistakes: `python3 mistakes.py CA OTHER_CA SECURED EXPIRED MISNAMED OPEN`. The brokers
SECURED, EXPIRED and MISNAMED have certificates of CA: the second an old one, the third one for another name. OPEN has none.
Prints `ok` at the end."""

import sys

import common  # noqa: F401: its deadline
from reports import CLIENTS, Place, awaits

CA, OTHER_CA, SECURED, EXPIRED, MISNAMED, OPEN = sys.argv[1:]
# Clients differ in their words.
SAYS = {
    "librdkafka": ["TOPIC_AUTHORIZATION_FAILED", "verify failed", "verify failed", "SSL_HANDSHAKE"],
    "kafka-python": ["TopicAuthorizationFailed", "verify failed", "has expired", "SSL"],
    "aiokafka": ["TopicAuthorizationFailed", "verify failed", "has expired", "Unable to bootstrap"],
}

for client in CLIENTS:
    plain, unknown, expired, open_one = SAYS[client]
    awaits(plain, client, Place(SECURED))
    awaits(unknown, client, Place(SECURED, OTHER_CA))
    awaits(expired, client, Place(EXPIRED, CA))
    awaits("certificate", client, Place(MISNAMED, CA))
    awaits(open_one, client, Place(OPEN, CA))
print("ok")
