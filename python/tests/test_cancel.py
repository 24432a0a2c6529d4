"""Ctrl-C and cancelled tasks."""

import asyncio
import signal
from contextlib import closing

import pytest
from support import (
    LIMIT,
    SOON,
    TTL,
    Proxy,
    finish,
    hear,
    inspected,
    is_free,
    script,
    tell,
    until,
)

import leasehold_lock as lh


async def hold(lock):
    async with lock:
        await asyncio.Event().wait()


async def cancel(task):
    assert task.cancel()
    with pytest.raises(asyncio.CancelledError):
        await task


@pytest.mark.parametrize("form", ["sync", "async"])
def test_ctrl_c_interrupts_a_wait(cli, connect, redis_url, name, form):
    source = """
        import asyncio, signal, sys
        import leasehold_lock as lh

        # A shell's background job inherits an ignored SIGINT.
        signal.signal(signal.SIGINT, signal.default_int_handler)
        url, name, form = sys.argv[1:]
        lock = lh.Client(url).lock(name)
        try:
            lock.__enter__() if form == "sync" else asyncio.run(lock.__aenter__())
        except KeyboardInterrupt:
            print("interrupted")
        input()
    """
    client = connect(redis_url)
    with client.lock(name), script(source, redis_url, name, form) as waiter:
        until(lambda: inspected(cli, redis_url, name)["waiting"])
        waiter.send_signal(signal.SIGINT)
        assert hear(waiter) == "interrupted"
        until(lambda: not inspected(cli, redis_url, name)["waiting"])
        tell(waiter)
        finish(waiter)
    assert is_free(client, name)


def test_a_cancelled_wait_leaves_the_name_free(client, connect, url, name):
    async def main():
        async with connect(url).lock(name):
            waiter = asyncio.create_task(hold(client.lock(name)))
            await asyncio.wait([waiter], timeout=SOON)
            await cancel(waiter)

    asyncio.run(main())
    until(lambda: is_free(client, name))


def test_a_cancellation_at_each_step_after_a_grant_leaves_the_name_free(client, name):
    async def main(steps):
        task = asyncio.create_task(hold(client.lock(name)))
        await asyncio.sleep(0)
        # This blocks the loop, so the task has not seen its grant yet.
        until(client.election(name).leader)
        for _ in range(steps):
            await asyncio.sleep(0)
        await cancel(task)

    for steps in range(5):
        asyncio.run(main(steps))
        until(lambda: is_free(client, name))


def test_a_cancellation_while_the_grant_is_in_flight_leaves_the_name_free(connect, server_url, name):
    rival = connect(server_url)

    async def main():
        task = asyncio.create_task(hold(client.lock(name)))
        await asyncio.sleep(0)
        until(rival.election(name).leader)
        await cancel(task)

    with Proxy(server_url) as proxy, closing(lh.Client(proxy.url)) as client:
        assert is_free(client, name) and is_free(rival, name)
        proxy.latency = SOON
        asyncio.run(main())
        proxy.latency = 0
        until(lambda: is_free(rival, name))


def test_a_cancellation_during_the_release_leaves_the_name_free(client, name):
    async def work():
        async with client.lock(name):
            asyncio.current_task().cancel()

    with pytest.raises(asyncio.CancelledError):
        asyncio.run(work())
    until(lambda: is_free(client, name))


def test_a_cancelled_connect_does_not_spoil_the_client(client, name):
    async def main():
        task = asyncio.create_task(hold(client.lock(f"{name}/cancelled")))
        await asyncio.sleep(0)
        await cancel(task)

    asyncio.run(main())
    assert is_free(client, name)


async def cancelled_inside(lock):
    async with lock:
        asyncio.current_task().cancel()
        await asyncio.Event().wait()


def test_a_cancelled_body_releases_at_once(client, name):
    with pytest.raises(asyncio.CancelledError):
        asyncio.run(cancelled_inside(client.lock(name)))
    assert is_free(client, name)


def test_lock_delay_applies_only_to_interrupted_work(client, name):
    lock = client.lock(name, lock_delay=60, wait=0)
    with lock:
        pass
    with pytest.raises(KeyError), lock:
        raise KeyError
    with pytest.raises(asyncio.CancelledError):
        asyncio.run(cancelled_inside(lock))
    assert not is_free(client, name)

    with pytest.raises(KeyboardInterrupt), client.lock(f"{name}/sync", lock_delay=60):
        raise KeyboardInterrupt
    assert not is_free(client, f"{name}/sync")


def test_lock_delay_ends(memory, name):
    with pytest.raises(asyncio.CancelledError):
        asyncio.run(cancelled_inside(memory.lock(name, lock_delay=TTL / 2)))
    with memory.lock(name, wait=LIMIT):
        pass
