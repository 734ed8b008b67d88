"""Clients log in with each mechanism inside TLS: `python3 reached.py BOOTSTRAP CA CLIENT…`. Prints `ok` at the end."""

import sys

import common  # noqa: F401: its deadline
from reports import MECHANISMS, PASSWORD, Login, Place, awaits

BOOTSTRAP, CA, *CLIENTS = sys.argv[1:]
assert CLIENTS, "name at least one client"

for client in CLIENTS:
    for mechanism in MECHANISMS:
        awaits("delivered", client, Place(BOOTSTRAP, CA, Login(mechanism, "shop", PASSWORD)))
print("ok")
