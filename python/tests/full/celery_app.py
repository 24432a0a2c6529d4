"""Celery tasks whose client the worker's main process has used."""

import os
import time

from celery import Celery
from counter import increment
from support import LIMIT, TTL

import leasehold_lock as lh

NAME = os.environ["LOCK_NAME"]
app = Celery("celery_app")
client = lh.Client(os.environ["LEASEHOLD_STORE"])

with client.lock(NAME):
    pass


@app.task(name="count")
def count():
    return increment(client, NAME)


@app.task(name="once")
@client.once_for(f"{NAME}/once", key=str, wait=LIMIT)
def once(lease, number):
    time.sleep(0.05)
    return number


@app.task(name="spin")
def spin():
    """Never yields to another greenlet for longer than its TTL."""
    with client.lock(f"{NAME}/spin", ttl=TTL) as lease:
        end = time.monotonic() + 1.5 * TTL
        while time.monotonic() < end:
            pass
        return lease.remaining
