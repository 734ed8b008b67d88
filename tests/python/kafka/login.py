"""A client that logs in: `python3 login.py BOOTSTRAP CA CLIENT`, at a broker that knows the user `shop` with the password
`secret of the shop`. It logs in with each mechanism, with TLS and without, and reports within seconds that it is refused.
Then it does what is in `refused.py`. Prints `ok` at the end."""

import sys

import common  # noqa: F401: its deadline
import refused
from reports import MECHANISMS, PASSWORD, Login, Place, awaits

BOOTSTRAP, CA, CLIENT = sys.argv[1:]
REFUSAL = "the password is wrong"


def place(*login: str) -> Place:
    return Place(BOOTSTRAP, CA, Login(*login))


for mechanism in MECHANISMS:
    secure = place(mechanism, "shop", PASSWORD)
    by_name = secure._replace(bootstrap=BOOTSTRAP.replace("127.0.0.1", "localhost"))
    for way in [secure, by_name, secure._replace(ca=None)]:
        awaits("delivered", CLIENT, way)
    awaits(REFUSAL, CLIENT, place(mechanism, "shop", "wrong"))
awaits(REFUSAL, CLIENT, place("PLAIN", "nobody", PASSWORD))
known = place("SCRAM-SHA-256", "shop", PASSWORD)
if CLIENT == "librdkafka":
    refused.librdkafka(known.for_librdkafka())
elif CLIENT == "kafka-python":
    refused.kafka_python(known.for_python())
else:
    refused.aiokafka(known.for_python())
print("ok")
