"""What the end of a block does when it is interrupted, or is not reached through `with`."""

import asyncio
from contextlib import AsyncExitStack, ExitStack

import pytest
from support import Proxy, is_free, run, spawn, until

import leasehold_lock as lh

INTERRUPTED_JOBS = {
    "ctrl-c": """
        @once
        def job(lease):
            signal.signal(signal.SIGALRM, signal.default_int_handler)
            signal.setitimer(signal.ITIMER_REAL, 0.03)

        with suppress(KeyboardInterrupt):
            job()
    """,
    "cancellation": """
        @once
        async def job(lease):
            asyncio.current_task().cancel()

        with suppress(asyncio.CancelledError):
            asyncio.run(job())
    """,
    "closed loop": """
        @once
        async def job(lease):
            loop.stop()

        loop = asyncio.new_event_loop()
        task = loop.create_task(job())
        loop.run_forever()
        loop.close()
    """,
}


@pytest.mark.parametrize("end", ["pass", "client.close()"])
@pytest.mark.parametrize("how", INTERRUPTED_JOBS)
def test_finished_job_is_recorded_despite_interruption_and_exit(connect, redis_url, name, how, end):
    start = """
        import asyncio, signal, sys
        from contextlib import suppress
        import leasehold_lock as lh

        client = lh.Client(sys.argv[1])
        once = client.once_for(sys.argv[2], key=lambda: "key")
    """
    client = connect(redis_url)
    with Proxy(redis_url, latency=0.1) as proxy:
        run(f"{start}{INTERRUPTED_JOBS[how]}    {end}", proxy.url, name)
        until(lambda: is_free(client, name))
    assert client.once_for(name, key=lambda: "key")(lambda _lease: "ran again")() is lh.SKIPPED


@pytest.mark.parametrize("closed", [0, 1])
@pytest.mark.parametrize("in_thread", [False, True])
def test_exit_stack_releases_its_own_permit(memory, name, closed, in_thread):
    permits = memory.lock(name, limit=2)
    with ExitStack() as first, ExitStack() as second:
        stacks = first, second
        leases = [stack.enter_context(permits) for stack in stacks]
        spawn(stacks[closed].close).result() if in_thread else stacks[closed].close()
        assert leases[closed].remaining == 0
        leases[1 - closed].check()


def test_async_exit_stack_releases_its_own_permit(memory, name):
    async def main():
        permits = memory.lock(name, limit=2)
        async with AsyncExitStack() as first, AsyncExitStack() as second:
            leases = [await stack.enter_async_context(permits) for stack in (first, second)]
            await first.aclose()
            assert leases[0].remaining == 0
            leases[1].check()

    asyncio.run(main())


def test_leaving_without_entering_is_refused(memory, name):
    with pytest.raises(lh.ConfigError, match="no open block"):
        memory.lock(name).__exit__(None, None, None)
