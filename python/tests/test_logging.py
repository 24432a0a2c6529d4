"""The warnings of the Rust threads reach `logging`, through a Python thread."""

import asyncio
import logging
import threading
from contextlib import closing
from types import SimpleNamespace

import pytest
from support import LIMIT, TTL, Proxy, finish, force_release, hear, script, until

import leasehold_lock as lh


def records(caplog, name):
    return [record for record in caplog.records if name in record.getMessage()]


def test_a_failed_renewal_warns_while_an_async_body_only_sleeps(caplog, redis_url, name):
    async def main():
        async with client.lock(name, ttl=2 * TTL):
            proxy.cut()
            while not records(caplog, name):
                await asyncio.sleep(0.02)
            proxy.restore()
            raise KeyError

    with Proxy(redis_url) as proxy, closing(lh.Client(proxy.url)) as client, pytest.raises(KeyError):
        asyncio.run(main())
    record = records(caplog, name)[0]
    assert (record.name, record.levelno) == ("leasehold_lock", logging.WARNING)
    assert record.thread == threading.get_ident()


def test_a_loss_is_an_error(caplog, cli, connect, redis_url, name):
    # A percent sign must not be read as a format.
    name += "/%s"
    with pytest.raises(lh.Lost), connect(redis_url).lock(name, ttl=TTL) as lease:
        force_release(cli, redis_url, lease)
        lease.wait_lost(LIMIT)

    def errors():
        lease.report_progress()
        return [record for record in records(caplog, name) if record.levelno == logging.ERROR]

    [record] = until(errors)
    assert record.getMessage().startswith("lost") and str(lease.token) in record.getMessage()


def test_an_ordinary_lock_logs_nothing(caplog, client, name):
    caplog.set_level(logging.DEBUG, "leasehold_lock")
    with client.lock(name) as lease:
        lease.check()
    assert records(caplog, name) == []


def test_only_the_parent_logs_what_was_queued_at_a_fork(cli, redis_url, name):
    source = """
        import contextlib, logging, sys
        import leasehold_lock as lh
        from support import TTL, fork, is_free, until

        logging.basicConfig(stream=sys.stdout, format="%(message)s", level=logging.ERROR)
        client, name = lh.Client(sys.argv[1]), sys.argv[2]
        with contextlib.suppress(lh.Lost), client.lock(name, ttl=TTL) as lease:
            print(lease.token)
            # `remaining` passes no warnings on, so the loss stays queued.
            until(lambda: lease.remaining == 0)
            fork(lambda: is_free(client, name))()
            print("joined")
    """
    with script(source, redis_url, name) as parent:
        force_release(cli, redis_url, SimpleNamespace(name=name, token=hear(parent)))
        first, second = finish(parent).splitlines()
    assert first == "joined" and second.startswith("lost")
