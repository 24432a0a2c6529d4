"""A WSGI application whose master process holds a lease while it forks."""

import json
import os

from counter import increment
from support import TTL

import leasehold_lock as lh

NAME = os.environ["LOCK_NAME"]
client = lh.Client(os.environ["LEASEHOLD_STORE"])
masters_lease = client.lock(f"{NAME}/master", ttl=TTL).__enter__()


def app(environ, start_response):
    result = increment(client, NAME) | {"inherited": masters_lease.remaining}
    start_response("200 OK", [("Content-Type", "application/json")])
    return [json.dumps(result).encode()]
