"""The recovery delay, on a Redis that is killed and restarts from a snapshot."""

import logging
import os
import pickle
import re
import socket
import subprocess
import tempfile
import time
from contextlib import suppress

import pytest
from support import LIMIT, SOON, TTL, until

import leasehold_lock as lh

DELAY = 3 * TTL


class Redis:
    def __init__(self, directory):
        self._directory = directory
        self.url = f"redis+unix://{directory}/socket"
        self.start()

    def start(self):
        program = os.environ.get("LEASEHOLD_TEST_REDIS", "redis-server")
        options = ["--port", "0", "--unixsocket", f"{self._directory}/socket", "--dir", self._directory]
        self._process = subprocess.Popen([program, *options], stdout=subprocess.DEVNULL)
        until(lambda: self.ask(b"PING") == b"+PONG\r\n")

    def kill(self):
        self._process.kill()
        self._process.wait()

    def ask(self, command):
        with suppress(OSError), socket.socket(socket.AF_UNIX) as connection:
            connection.connect(f"{self._directory}/socket")
            connection.sendall(command + b"\r\n")
            return connection.recv(1024)
        return None


@pytest.fixture
def restarted_url(name):
    # pytest's own directories can be too long for the path of a socket.
    with tempfile.TemporaryDirectory() as directory:
        server = Redis(directory)
        try:
            client = lh.Client(server.url)
            with client.lock(name):
                pass
            client.close()
            assert server.ask(b"SAVE") == b"+OK\r\n"
            server.kill()
            server.start()
            yield server.url
        finally:
            server.kill()


@pytest.mark.parametrize("wait", [0, SOON])
def test_a_wait_that_ends_in_the_delay_is_unavailable_and_not_held(restarted_url, connect, name, wait):
    lock = connect(restarted_url).lock(name, ttl=60, wait=wait)
    with pytest.raises(lh.Unavailable, match="recovery_delay=0") as raised, lock:
        pass
    assert 60 - LIMIT < raised.value.recovers_in < 62
    assert pickle.loads(pickle.dumps(raised.value)).recovers_in == raised.value.recovers_in


def test_a_wait_outlasts_the_delay_and_logs_it_once(restarted_url, caplog, connect, name):
    began = time.monotonic()
    with connect(restarted_url).lock(name, ttl=DELAY):
        assert time.monotonic() - began > DELAY / 2
    # An earlier test's longer delay can be logged late.
    short = re.compile(r"recovery delay .*remaining_ms=\d{1,4}\b")
    [record] = [record for record in caplog.records if short.match(record.getMessage())]
    assert (record.name, record.levelno) == ("leasehold_lock", logging.WARNING)


def test_an_outage_has_no_time_to_recover(closed_port, connect, name):
    with (
        pytest.raises(lh.Unavailable) as raised,
        connect(f"redis://127.0.0.1:{closed_port}").lock(name, wait=0),
    ):
        pass
    assert raised.value.recovers_in is None
