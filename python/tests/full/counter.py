"""A critical section that loses updates unless the lock excludes."""

import os
import signal
import time
from itertools import pairwise

from support import LIMIT


def increment(client, name):
    with client.lock(name, wait=LIMIT) as lease:
        count = int(client.get(name, "count") or 0) + 1
        time.sleep(0.005)
        lease.put("count", b"%d" % count)
        return {"count": count, "token": lease.token, "pid": os.getpid()}


def send_increments(client, name, times, results):
    """The body of a child process. The alarm ends it if it hangs."""
    signal.alarm(LIMIT)
    for _ in range(times):
        results.put(increment(client, name))


def assert_serial(results, total):
    ordered = sorted(results, key=lambda result: result["count"])
    assert [result["count"] for result in ordered] == list(range(1, total + 1)), ordered
    assert all(earlier["token"] < later["token"] for earlier, later in pairwise(ordered)), ordered
