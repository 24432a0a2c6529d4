"""Renewals and limits need no GIL."""

import pytest
from support import LIMIT, TTL, finish, hear, is_free, script, tell, together

import leasehold_lock as lh

# `PyDLL` keeps the GIL during a call, and this one lasts until the test writes a line.
PRELUDE = """
import ctypes, itertools, sys, threading, time
import leasehold_lock as lh
from support import TTL

url, name = sys.argv[1:]

def hold_the_gil():
    libc = ctypes.PyDLL(None)
    print("held")
    assert libc.read(0, ctypes.create_string_buffer(1), ctypes.c_size_t(1)) == 1
"""

SURVIVES = """
ticks = [time.monotonic()]

def tick():
    while True:
        time.sleep(0.05)
        ticks.append(time.monotonic())

threading.Thread(target=tick, daemon=True).start()
with lh.Client(url).lock(name, ttl=TTL) as lease:
    hold_the_gil()
    lease.check()
gap = max(b - a for a, b in itertools.pairwise([*ticks, time.monotonic()]))
assert gap > 2 * TTL, "another thread ran, so the GIL was not held"
"""

OVERRUNS = """
try:
    with lh.Client(url).lock(name, ttl=TTL, max_hold=1) as lease:
        hold_the_gil()
        assert lease.remaining == 0
except lh.Lost as error:
    print("lost" if error.__context__ is None else repr(error.__context__))
"""


def test_a_lease_survives_while_the_gil_is_held(urls, connect, name):
    def scenario(url):
        rival = connect(url)
        with script(PRELUDE + SURVIVES, url, name) as holder:
            assert hear(holder) == "held"
            with pytest.raises(lh.Held), rival.lock(name, wait=3 * TTL):
                pass
            tell(holder)
            finish(holder)
        assert is_free(rival, name)

    together(scenario, urls)


def test_max_hold_frees_the_name_while_the_gil_is_held(urls, connect, name):
    def scenario(url):
        with script(PRELUDE + OVERRUNS, url, name) as holder:
            assert hear(holder) == "held"
            with connect(url).lock(name, wait=LIMIT) as lease:
                tell(holder)
                assert finish(holder) == "lost\n"
                lease.check()

    together(scenario, urls)
