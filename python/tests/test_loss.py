"""Forced releases, outages and limits, and how a block learns of them."""

import asyncio
import time
from contextlib import closing, contextmanager
from datetime import timedelta

import pytest
from support import LIMIT, SOON, TTL, Proxy, force_release, is_free, spawn, together, until

import leasehold_lock as lh


@contextmanager
def raises_lost():
    """`Lost` replaces the body's error, so `pytest.raises` alone would hide a failed assertion."""
    with pytest.raises(lh.Lost) as caught:
        yield
    assert not isinstance(caught.value.__context__, Exception), repr(caught.value.__context__)


def lose(lock, cause):
    with raises_lost(), lock as lease:
        cause(lease)
        assert lease.wait_lost(LIMIT)
        assert lease.remaining == 0
    with pytest.raises(lh.Lost):
        lease.check()


def lose_async(lock, cause):
    async def main():
        with raises_lost():
            async with lock as lease:
                cause(lease)
                await asyncio.sleep(LIMIT)
                raise AssertionError("the body was not cancelled")
        # No cancellation is left over.
        await asyncio.sleep(0.01)

    asyncio.run(main())


FORMS = lose, lose_async


def test_a_forced_release(cli, connect, urls, name):
    def scenario(url, form):
        client, own = connect(url), f"{name}/{form.__name__}"
        form(client.lock(own, ttl=TTL), lambda lease: force_release(cli, url, lease))
        assert is_free(client, own)

    together(lambda case: scenario(*case), [(url, form) for url in urls for form in FORMS])


def test_an_outage(redis_url, postgres_url, name):
    def scenario(url, form):
        own = f"{name}/{form.__name__}"
        with Proxy(url) as proxy, closing(lh.Client(proxy.url)) as client:
            form(client.lock(own, ttl=TTL), lambda _: proxy.cut())
            proxy.restore()
            with client.lock(own, wait=LIMIT) as lease:
                lease.check()

    cases = [(url, form) for url in (redis_url, postgres_url) for form in FORMS]
    together(lambda case: scenario(*case), cases)


def test_a_try_during_an_outage_is_unavailable(redis_url, name):
    with Proxy(redis_url) as proxy, closing(lh.Client(proxy.url)) as client:
        assert is_free(client, name)
        proxy.cut()
        with pytest.raises(lh.Unavailable):
            is_free(client, name)
        proxy.restore()


@pytest.mark.parametrize("form", FORMS)
@pytest.mark.parametrize("limit", ["max_hold", "progress_every"])
def test_a_limit(memory, name, limit, form):
    form(memory.lock(name, **{limit: SOON}), lambda _: None)


def test_progress_keeps_a_lease(memory, name):
    with memory.lock(name, progress_every=1) as lease:
        end = time.monotonic() + 1.3
        while time.monotonic() < end:
            lease.report_progress()
            assert not lease.wait_lost(0.05)


def test_check_raises_inside_the_block(memory, name):
    with pytest.raises(lh.Lost) as outer, memory.lock(name, max_hold=SOON) as lease:
        lease.wait_lost(LIMIT)
        try:
            lease.check()
        except lh.Lost as error:
            inner = error
            raise
    assert outer.value is inner


def test_a_loss_replaces_an_error_but_not_ctrl_c(memory, name):
    with pytest.raises(lh.Lost) as caught, memory.lock(name, max_hold=SOON) as lease:
        lease.wait_lost(LIMIT)
        raise KeyError
    assert isinstance(caught.value.__context__, KeyError)
    with pytest.raises(KeyboardInterrupt), memory.lock(f"{name}/2", max_hold=SOON) as lease:
        lease.wait_lost(LIMIT)
        raise KeyboardInterrupt


def test_wait_lost_is_false_after_a_timeout_or_a_release(memory, name):
    with memory.lock(name) as lease:
        watcher = spawn(lease.wait_lost)
        assert lease.wait_lost(0) is False
        assert lease.wait_lost(timedelta(milliseconds=20)) is False
        assert not watcher.done()
    assert watcher.result(LIMIT) is False
    assert lease.wait_lost() is False


def test_await_lost(memory, name):
    async def main():
        async with memory.lock(name) as lease:
            watcher = asyncio.create_task(lease.await_lost())
            assert await lease.await_lost(0.02) is False
        assert await watcher is False
        with raises_lost():
            async with memory.lock(name, max_hold=SOON) as lease:
                watcher = asyncio.create_task(lease.await_lost())
                await asyncio.sleep(LIMIT)
        assert await watcher is True
        assert await lease.await_lost(0) is True

    asyncio.run(main())


def test_a_body_that_swallows_the_cancellation_still_fails(memory, name):
    async def main():
        with raises_lost():
            async with memory.lock(name, max_hold=SOON):
                with pytest.raises(asyncio.CancelledError):
                    await asyncio.sleep(LIMIT)

    asyncio.run(main())


def test_a_loss_that_the_loop_has_not_seen_cancels_nothing_after_the_block(memory, name):
    async def main():
        with raises_lost():
            async with memory.lock(name, max_hold=SOON) as lease:
                until(lambda: lease.remaining == 0)
        await asyncio.sleep(0.05)

    asyncio.run(main())


def test_the_loss_of_an_outer_lock_releases_the_inner_one(memory, name):
    async def main():
        with raises_lost():
            async with memory.lock(name, max_hold=SOON), memory.lock(f"{name}/inner"):
                await asyncio.sleep(LIMIT)

    asyncio.run(main())
    until(lambda: is_free(memory, f"{name}/inner"))


def test_wait_for_times_out_around_a_block(memory, name):
    async def work():
        async with memory.lock(name):
            await asyncio.sleep(LIMIT)

    with pytest.raises(asyncio.TimeoutError):
        asyncio.run(asyncio.wait_for(work(), SOON))
    until(lambda: is_free(memory, name))


@pytest.mark.parametrize("steps", range(5))
@pytest.mark.parametrize("locks", [1, 2])
def test_a_cancellation_at_each_step_of_a_loss_is_kept(memory, name, steps, locks):
    async def work(entered):
        async with (
            memory.lock(f"{name}/outer", max_hold=SOON if locks == 2 else None),
            memory.lock(name, max_hold=SOON) as lease,
        ):
            entered.set_result(lease)
            await asyncio.sleep(LIMIT)

    async def main():
        task = asyncio.create_task(work(entered := asyncio.Future()))
        # This blocks the loop, which then finds the loss at its next step.
        assert (await entered).wait_lost(LIMIT)
        for _ in range(steps):
            await asyncio.sleep(0)
        with pytest.raises(asyncio.CancelledError if task.cancel() else lh.Lost):
            await task

    asyncio.run(main())


def test_two_losses_at_once_are_no_cancellation(memory, name):
    async def main():
        with pytest.raises(lh.Lost):
            async with memory.lock(name, max_hold=SOON), memory.lock(f"{name}/2", max_hold=SOON) as lease:
                await asyncio.sleep(0)
                lease.wait_lost(LIMIT)
                await asyncio.sleep(LIMIT)

    asyncio.run(main())


def test_an_outer_cancellation_wins_over_a_loss(memory, name):
    async def main():
        async with memory.lock(name, max_hold=SOON):
            try:
                await asyncio.sleep(LIMIT)
            finally:
                asyncio.current_task().cancel()
                await asyncio.sleep(LIMIT)

    with pytest.raises(asyncio.CancelledError):
        asyncio.run(main())


def test_asyncio_timeout_works_inside_around_and_after_a_loss(memory, name):
    async def main():
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(LIMIT) as around:
                with raises_lost():
                    async with memory.lock(name, max_hold=SOON), asyncio.timeout(LIMIT):
                        await asyncio.sleep(LIMIT)
                assert asyncio.current_task().cancelling() == 0
                async with memory.lock(f"{name}/2"):
                    around.reschedule(0)
                    await asyncio.sleep(LIMIT)
        assert is_free(memory, f"{name}/2")

    asyncio.run(main())
