"""Work that ends while the store is away."""

import signal
import threading
import time

import pytest
from support import LIMIT, TTL, Proxy, finish, hear, is_free, script, spawn, tell, until

import leasehold_lock as lh

# Its client is collected before the exit.
HOLDER = """
    import signal, sys
    import leasehold_lock as lh
    from support import await_line

    def main():
        with lh.Client(sys.argv[1]).lock(sys.argv[2], ttl=600):
            print("held")
            await_line()

    if sys.argv[3:]:
        signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))
    main()
"""


def test_a_job_is_recorded_after_its_lease_has_expired(connect, redis_url, name):
    def work(_lease):
        proxy.cut()
        is_cut.set()
        return "done"

    direct, is_cut = connect(redis_url), threading.Event()
    with Proxy(redis_url) as proxy:
        client = connect(proxy.url)
        job = spawn(client.once_for(name, key=lambda: "key", ttl=TTL)(work))
        assert is_cut.wait(LIMIT)
        until(lambda: is_free(direct, name))
        proxy.restore()
        assert job.result(LIMIT) == "done"
        client.close()
    assert direct.once_for(name, key=lambda: "key")(work)() is lh.SKIPPED


def test_the_exit_waits_for_a_release_and_says_so(connect, redis_url, name):
    with Proxy(redis_url) as proxy, script(HOLDER, proxy.url, name) as process:
        assert hear(process) == "held"
        proxy.cut()
        tell(process)
        assert any("waiting for a write" in line for line in process.stderr)
        proxy.restore()
        finish(process)
    assert is_free(connect(redis_url), name)


@pytest.mark.parametrize("stop", [signal.SIGINT, signal.SIGTERM])
def test_a_stop_does_not_wait_for_the_end_of_an_outage(redis_url, name, stop):
    handler = ["handle"] if stop == signal.SIGTERM else []
    source = "import signal; signal.signal(signal.SIGINT, signal.default_int_handler)"
    with Proxy(redis_url) as proxy, script(f"\n    {source}{HOLDER}", proxy.url, name, *handler) as process:
        assert hear(process) == "held"
        proxy.cut()
        process.send_signal(stop)
        process.wait(LIMIT)
        assert "exiting without the release of" in process.stderr.read()


ASYNC_HOLDER = """
    import asyncio, signal, sys
    import leasehold_lock as lh

    async def main():
        stop = asyncio.Event()
        if sys.argv[3:]:
            asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, stop.set)
        async with lh.Client(sys.argv[1]).lock(sys.argv[2], ttl=600):
            print("held")
            await stop.wait()

    signal.signal(signal.SIGINT, signal.default_int_handler)
    try:
        asyncio.run(main())
    except KeyboardInterrupt:
        pass
"""


@pytest.mark.parametrize("stop", [signal.SIGINT, signal.SIGTERM])
def test_a_stop_under_asyncio_does_not_wait_for_the_end_of_an_outage(redis_url, name, stop):
    handler = ["handle"] if stop == signal.SIGTERM else []
    with Proxy(redis_url) as proxy, script(ASYNC_HOLDER, proxy.url, name, *handler) as process:
        assert hear(process) == "held"
        proxy.cut()
        process.send_signal(stop)
        process.wait(LIMIT)
        assert "exiting without the release of" in process.stderr.read()


def test_close_takes_a_timeout_and_logs_what_it_gives_up(connect, redis_url, name, caplog):
    with Proxy(redis_url) as proxy:
        client = connect(proxy.url)
        with client.lock(name, ttl=600):
            proxy.cut()
        began = time.monotonic()
        client.close(timeout=0)
    assert time.monotonic() - began < LIMIT
    assert "write not finished" in caplog.text
