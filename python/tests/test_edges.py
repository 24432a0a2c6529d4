"""The edges of a block: a signal handler's exception, and exits without a `with` statement."""

import asyncio
import gc
from concurrent.futures import ThreadPoolExecutor

import pytest
from support import is_free, run, spawn, until

import leasehold_lock as lh

# CPython runs handlers when a function begins, and after a native call. This raises at each such point.
INTERRUPTED = """
    import asyncio, gc, itertools, sys
    import leasehold_lock as lh
    from support import until

    client, kept = lh.Client("memory://edges"), []

    class Limit(Exception):
        pass

    def block(name):
        with client.lock(name) as lease:
            kept.append(lease)

    async def ablock(name):
        async with client.lock(name) as lease:
            kept.append(lease)

    form = {
        "with": block,
        "async with": lambda name: asyncio.run(ablock(name)),
        "decorator": lambda name: client.lock(name)(lambda: None)(),
        "job": lambda name: client.once_for(name, lambda: "key")(lambda lease: kept.append(lease))(),
        "election": lambda name: client.election(name).run(kept.append),
    }[sys.argv[1]]

    def interrupt(frame, event, _):
        module = frame.f_globals["__name__"]
        # The event loop would swallow an exception in its callbacks.
        is_callback = asyncio._get_running_loop() and not asyncio.current_task()
        is_ours = module.startswith("leasehold_lock") and not is_callback
        if is_ours and event in ("call", "c_return") and next(points) == point:
            raise Limit

    gc.disable()
    for point in itertools.count():
        points, name = itertools.count(), f"job/{point}"
        try:
            sys.setprofile(interrupt)
            form(name)
        except Limit as error:
            # As a task queue or a debugger keeps the traceback.
            kept.append(error)
        sys.setprofile(None)
        until(lambda: not client.lock(name).locked())
        form(name)
        if next(points) <= point:
            break
    assert sum(isinstance(each, Limit) for each in kept) > 20
"""


@pytest.mark.parametrize("form", ["with", "async with", "decorator", "job", "election"])
def test_an_exception_at_any_point_leaves_no_lease(form):
    run(INTERRUPTED, form)


def test_a_bare_enter_keeps_holding(memory, name):
    lock = memory.lock(name)
    leave = lock.__exit__
    lease = lock.__enter__()
    del leave
    gc.collect()
    lease.check()
    lock.__exit__(None, None, None)
    assert is_free(memory, name)


@pytest.mark.parametrize("copies_context", [False, True])
def test_an_ambiguous_exit_releases_nothing_until_all_have_left(memory, name, copies_context, caplog):
    permits = memory.lock(name, limit=2)
    with ThreadPoolExecutor(1) as pool:

        def call(*args):
            return asyncio.run(asyncio.to_thread(*args)) if copies_context else pool.submit(*args).result()

        leases = [call(permits.__enter__) for _ in range(2)]
        call(permits.__exit__, None, None, None)
        assert "several holders" in caplog.text
        assert all(lease.remaining for lease in leases)
        call(permits.__exit__, None, None, None)
    until(lambda: not permits.locked())


def test_a_stray_exit_spares_the_block_of_another_thread(memory, name):
    lock = memory.lock(name)
    with lock as lease:
        with pytest.raises(lh.ConfigError, match="no open block"):
            spawn(lock.__exit__, None, None, None).result()
        lease.check()


def test_an_async_form_without_asyncio_is_refused(memory, name):
    with pytest.raises(lh.ConfigError, match="asyncio"):
        memory.lock(name).aacquire().send(None)
