"""Exclusive locks, shared locks and semaphores."""

import asyncio
import contextvars
import time
from datetime import timedelta

import pytest
from support import LIMIT, SOON, inspected, is_free, spawn, together, until

import leasehold_lock as lh

# The options of two holders, and of a third that they keep out.
MODES = {"shared": ({"shared": True}, {}), "semaphore": ({"limit": 2}, {"limit": 2})}


def test_exclusive(client, connect, url, name):
    rival = connect(url)
    with client.lock(name, ttl=timedelta(minutes=1), label="first-holder") as first:
        first.check()
        assert first.name == name and type(first.token) is int
        assert 30 < first.remaining <= 60
        with pytest.raises(lh.Held, match="first-holder"), rival.lock(name, wait=0):
            pass
        assert not is_free(rival, name, shared=True)
        assert is_free(rival, f"{name}/other")
    with rival.lock(name, wait=0) as second:
        assert second.token > first.token
    assert first.remaining == 0
    with pytest.raises(lh.Lost, match="released"):
        first.check()


def test_exclusive_async(client, connect, url, name):
    rival = connect(url)

    async def main():
        async with client.lock(name) as first:
            first.check()
            with pytest.raises(lh.Held):
                async with rival.lock(name, wait=0):
                    pass
        async with rival.lock(name, wait=0) as second:
            assert second.token > first.token

    asyncio.run(main())


@pytest.mark.parametrize("mode", MODES)
def test_two_holders(client, connect, url, name, mode):
    (options, third), rival = MODES[mode], connect(url)
    with client.lock(name, **options) as first, rival.lock(name, wait=0, **options) as second:
        assert not is_free(rival, name, **third)
        first.check()
        second.check()
    assert is_free(rival, name, **third)


@pytest.mark.parametrize("mode", MODES)
def test_two_holders_async(client, name, mode):
    options, third = MODES[mode]

    async def main():
        async with client.lock(name, **options), client.lock(name, wait=0, **options):
            assert not is_free(client, name, **third)
        assert is_free(client, name, **third)

    asyncio.run(main())


def test_a_waiter_enters_after_the_release(cli, connect, redis_url, name):
    def enter():
        with connect(redis_url).lock(name) as lease:
            return lease.token

    with connect(redis_url).lock(name) as first:
        waiter = spawn(enter)
        until(lambda: inspected(cli, redis_url, name)["waiting"])
        assert not waiter.done()
    assert waiter.result(LIMIT) > first.token


def test_an_error_passes_through_and_releases(memory, name):
    async def main():
        async with memory.lock(name):
            raise KeyError

    with pytest.raises(KeyError), memory.lock(name):
        raise KeyError
    assert is_free(memory, name)
    with pytest.raises(KeyError):
        asyncio.run(main())
    assert is_free(memory, name)


def test_threads_and_tasks_share_one_lock_object(client, name):
    lock, events = client.lock(name), []

    def in_thread():
        for _ in range(5):
            with lock as lease:
                events.append(lease.token)
                time.sleep(0.001)
                events.append(lease.token)

    async def in_task():
        for _ in range(5):
            async with lock as lease:
                events.append(lease.token)
                await asyncio.sleep(0.001)
                events.append(lease.token)

    async def tasks():
        await asyncio.gather(in_task(), in_task())

    together(lambda work: work(), [in_thread, in_thread, lambda: asyncio.run(tasks())])
    assert len(set(events)) == 20 and events == sorted(events)


@pytest.mark.parametrize("mode", MODES)
def test_each_holder_of_one_lock_object_releases_its_own_lease(memory, name, mode):
    lock = memory.lock(name, **MODES[mode][0])

    def in_thread():
        with lock as lease:
            return lease

    async def in_task():
        async with lock as lease:
            return lease

    async def main():
        async with lock as own:
            other = await asyncio.create_task(in_task())
            assert own.remaining > 0 and other.remaining == 0

    with lock as own:
        other = spawn(in_thread).result(LIMIT)
        assert own.remaining > 0 and other.remaining == 0
    asyncio.run(main())


def test_a_block_is_left_in_another_thread(memory, name):
    lock = memory.lock(name)
    lock.__enter__()
    spawn(lock.__exit__, None, None, None).result(LIMIT)
    assert is_free(memory, name)
    with lock as again:
        again.check()


def test_a_block_is_left_in_another_context(memory, name):
    lock = memory.lock(name)
    contextvars.Context().run(lock.__enter__)
    contextvars.Context().run(lock.__exit__, None, None, None)
    assert is_free(memory, name)


def test_a_block_is_left_in_another_task(memory, name):
    lock = memory.lock(name)

    async def main():
        await asyncio.create_task(lock.__aenter__())
        assert not is_free(memory, name)
        await asyncio.create_task(lock.__aexit__(None, None, None))
        assert is_free(memory, name)

    asyncio.run(main())


def test_closing_a_generator_releases_its_lock(memory, name):
    def rows():
        with memory.lock(name):
            yield

    async def arows():
        async with memory.lock(name):
            yield

    async def main():
        await anext(started := arows())
        assert not is_free(memory, name)
        await started.aclose()

    next(started := rows())
    started.close()
    assert is_free(memory, name)
    asyncio.run(main())
    until(lambda: is_free(memory, name))


def test_an_async_wait_does_not_block_the_loop(memory, name):
    async def enter(**options):
        async with memory.lock(name, **options):
            pass

    async def main():
        async with memory.lock(name):
            patient = asyncio.create_task(enter())
            with pytest.raises(lh.Held):
                await asyncio.create_task(enter(wait=SOON))
            assert not patient.done()
        await patient

    asyncio.run(main())


@pytest.mark.parametrize(
    ("own", "waiter", "cause"),
    [
        ({"shared": True}, {}, "a waiting writer"),
        ({"limit": 2}, {"limit": 2, "permits": 2}, "a waiter for 2 permits"),
    ],
)
def test_held_names_the_waiter_that_is_in_the_way(client, connect, url, name, own, waiter, cause):
    lease = client.lock(name, **own).acquire()
    waiting = spawn(connect(url).lock(name, **waiter).acquire)
    until(lambda: not is_free(client, name, **own))
    with pytest.raises(lh.Held, match=cause):
        client.lock(name, wait=0, **own).acquire()
    lease.release()
    waiting.result(LIMIT).release()
