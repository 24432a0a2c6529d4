"""A lock that would wait for its own caller raises. Each has a `wait`, so that a miss is not a hang."""

import asyncio
import contextvars
import sys
from contextlib import ExitStack

import pytest
from support import LIMIT, SOON, is_free, spawn

import leasehold_lock as lh

SHARED = {"shared": True}


def enter(lock):
    with lock as lease:
        lease.check()


async def aenter(lock):
    async with lock as lease:
        lease.check()


@pytest.mark.parametrize(
    ("outer", "inner"), [({}, {}), ({}, SHARED), (SHARED, {}), ({"limit": 1}, {"limit": 1})], ids=str
)
def test_a_conflict_raises(client, name, outer, inner):
    async def main():
        async with client.lock(name, **outer):
            with pytest.raises(lh.Nested):
                await aenter(client.lock(name, wait=LIMIT, **inner))

    with client.lock(name, **outer) as lease:
        with pytest.raises(lh.Nested, match=name):
            enter(client.lock(name, wait=LIMIT, **inner))
        lease.check()
    asyncio.run(main())


def test_the_same_lock_object(memory, name):
    lock = memory.lock(name, wait=LIMIT)
    with lock as lease:
        with pytest.raises(lh.Nested):
            enter(lock)
        lease.check()
    assert is_free(memory, name)


def test_through_a_second_client(client, connect, url, name):
    with client.lock(name), pytest.raises(lh.Nested):
        enter(connect(url).lock(name, wait=LIMIT))


def test_across_sync_and_async_code(memory, name):
    lock = memory.lock(name, wait=LIMIT)

    async def main():
        async with lock:
            enter(lock)

    with pytest.raises(lh.Nested):
        asyncio.run(main())
    with lock, pytest.raises(lh.Nested):
        asyncio.run(aenter(lock))


def test_elections_and_jobs(memory, name):
    with memory.lock(name):
        with pytest.raises(lh.Nested):
            memory.election(name, wait=LIMIT).run(lambda _: None)
        with pytest.raises(lh.Nested):
            memory.once_for(name, lambda: "key", wait=LIMIT)(lambda _: None)()


def test_permits_nest_up_to_the_limit(client, name):
    permit = client.lock(name, limit=2, wait=LIMIT)
    with permit, permit, pytest.raises(lh.Nested):
        enter(permit)


def test_reads_nest(client, name):
    read = client.lock(name, shared=True, wait=LIMIT)
    with read as outer:
        enter(read)
        outer.check()
        assert not is_free(client, name)
    assert is_free(client, name)


def test_other_names_and_other_stores_nest(memory, connect, sqlite_url, name):
    with memory.lock(name):
        enter(memory.lock(f"{name}/other", wait=LIMIT))
        enter(connect(sqlite_url).lock(name, wait=LIMIT))


def test_sibling_and_child_tasks_wait(memory, name):
    lock = memory.lock(name, wait=LIMIT)

    async def main():
        await asyncio.gather(*(aenter(lock) for _ in range(10)))
        async with lock:
            child = asyncio.create_task(aenter(lock))
            await asyncio.sleep(0.02)
            assert not child.done()
        await child

    asyncio.run(main())


def test_other_threads_and_contexts_wait(memory, name):
    lock = memory.lock(name, wait=SOON)
    with lock:
        with pytest.raises(lh.Held):
            spawn(contextvars.copy_context().run, enter, lock).result(LIMIT)
        with pytest.raises(lh.Held):
            contextvars.Context().run(enter, lock)


def test_a_block_does_not_visit_those_of_other_names(memory, name):
    lines = []

    def trace(frame, *_):
        lines.append(frame.f_lineno)
        return trace

    with ExitStack() as stack:
        for number in range(1000):
            stack.enter_context(memory.lock(f"{name}/{number}"))
        sys.settrace(trace)
        try:
            enter(memory.lock(name))
        finally:
            sys.settrace(None)
        assert 0 < len(lines) < 1000
        with pytest.raises(lh.Nested):
            enter(memory.lock(f"{name}/0", wait=SOON))
