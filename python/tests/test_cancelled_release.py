"""No release hides or delays a cancellation, and the release is still attempted."""

import asyncio
import inspect
import signal
from collections.abc import Callable, Iterator
from contextlib import AsyncExitStack, closing
from functools import partial
from typing import Any

import pytest
from support import LIMIT, SOON, Proxy, hear, is_free, script, spawn, tell, until, with_params

import leasehold_lock as lh

CANCELLATIONS = [asyncio.CancelledError, KeyboardInterrupt, SystemExit, GeneratorExit]
Work = Callable[[], None]


def in_block(client: lh.Client, name: str, work: Work) -> None:
    with client.lock(name, ttl=600):
        work()


def acquired(client: lh.Client, name: str, work: Work) -> None:
    lease = client.lock(name, ttl=600).acquire()
    try:
        work()
    finally:
        lease.release()


def detached(client: lh.Client, name: str, work: Work) -> None:
    token = client.lock(name).acquire_detached(600)
    try:
        work()
    finally:
        client.release_detached(name, token)


async def in_async_block(client: lh.Client, name: str, work: Work) -> None:
    async with client.lock(name, ttl=600):
        work()


async def aacquired(client: lh.Client, name: str, work: Work) -> None:
    lease = await client.lock(name, ttl=600).aacquire()
    try:
        work()
    finally:
        await lease.arelease()


async def adetached(client: lh.Client, name: str, work: Work) -> None:
    token = await client.lock(name).aacquire_detached(600)
    async with AsyncExitStack() as stack:
        stack.push_async_callback(client.arelease_detached, name, token)
        work()


async def shielded(client: lh.Client, name: str, work: Work) -> None:
    lease = await client.lock(name, ttl=600).aacquire()
    try:
        work()
    finally:
        await asyncio.shield(lease.arelease())


async def shielded_detached(client: lh.Client, name: str, work: Work) -> None:
    token = await client.lock(name).aacquire_detached(600)
    try:
        work()
    finally:
        await asyncio.shield(client.arelease_detached(name, token))


EXPLICIT = [acquired, detached, aacquired, adetached, shielded, shielded_detached]
HOLDERS = [in_block, in_async_block, *EXPLICIT]


def raised(holder: Callable[..., Any], client: lh.Client, name: str, work: Work) -> BaseException | None:
    """What the holder raises. It runs in a thread, so that a release that waits fails the test."""

    async def main() -> BaseException | None:
        try:
            if holding := holder(client, name, work):
                await holding
        except BaseException as error:
            return error
        return None

    return spawn(asyncio.run, main()).result(LIMIT)


def failing(error: BaseException, first: Callable[[], object] = lambda: None) -> Work:
    def work() -> None:
        first()
        raise error

    return work


@pytest.fixture
def proxy(redis_url: str) -> Iterator[Proxy]:
    with Proxy(redis_url) as proxy:
        yield proxy


@pytest.fixture
def end_lease(cli, connect, redis_url: str, name: str) -> Work:
    def end() -> None:
        token = connect(redis_url).election(name).leader().token
        options = ("--token", token, "--keep-for", "0", "--reason", "a test")
        done = cli("force-release", "--store", redis_url, *options, name)
        assert done.returncode == 0, done.stderr

    return end


@pytest.mark.parametrize("kind", CANCELLATIONS)
@pytest.mark.parametrize("holder", EXPLICIT)
def test_a_loss_is_logged_instead(connect, redis_url, name, end_lease, caplog, holder, kind) -> None:
    error = kind()
    assert raised(holder, connect(redis_url), name, failing(error, end_lease)) is error
    assert f"the release of {name!r} failed during a cancellation" in caplog.text


@pytest.mark.parametrize("holder", EXPLICIT)
def test_a_loss_still_replaces_an_ordinary_error(connect, redis_url, name, end_lease, holder) -> None:
    assert isinstance(raised(holder, connect(redis_url), name, failing(KeyError(), end_lease)), lh.Lost)


@pytest.mark.parametrize("holder", HOLDERS)
def test_a_store_that_responds_releases(connect, redis_url, name, holder) -> None:
    error = asyncio.CancelledError()
    assert raised(holder, connect(redis_url), name, failing(error)) is error
    until(partial(is_free, connect(redis_url), name))


@pytest.mark.parametrize("holder", HOLDERS)
def test_a_silent_store_does_not_delay_it(connect, redis_url, proxy, name, caplog, holder) -> None:
    error = SystemExit()
    with closing(lh.Client(with_params(proxy.url, "op_timeout=60s"))) as client:
        try:
            assert raised(holder, client, name, failing(error, proxy.responding.clear)) is error
            assert "did not respond" not in caplog.text, "it waited for the attempt's timeout"
        finally:
            proxy.responding.set()
        until(partial(is_free, connect(redis_url), name))


@pytest.mark.parametrize("holder", [acquired, detached, adetached])
def test_the_release_continues_and_close_waits_for_it(connect, redis_url, proxy, name, holder) -> None:
    error = asyncio.CancelledError()
    client = lh.Client(proxy.url)
    assert raised(holder, client, name, failing(error, proxy.cut)) is error
    proxy.restore()
    client.close(LIMIT)
    assert is_free(connect(redis_url), name)


def test_a_cancellation_during_a_release_by_token_does_not_end_it(connect, redis_url, proxy, name) -> None:
    async def main() -> None:
        token = await client.lock(name).aacquire_detached(600)
        proxy.cut()
        with pytest.raises(asyncio.TimeoutError):
            await asyncio.wait_for(client.arelease_detached(name, token), SOON)

    with closing(lh.Client(proxy.url)) as client:
        asyncio.run(main())
        with pytest.raises(lh.ConfigError, match="timeout"):
            client.close("soon")
        proxy.restore()
        until(partial(is_free, connect(redis_url), name))


RELEASING_SCRIPT = """
    import signal, sys
    import leasehold_lock as lh
    from support import await_line

    signal.signal(signal.SIGINT, signal.default_int_handler)
    client, name = lh.Client(sys.argv[1]), sys.argv[2]
    token = client.lock(name).acquire_detached(600)
    try:
        try:
            print("held")
            sys.exit(int(await_line()))
        finally:
            client.release_detached(name, token)
    finally:
        del client
        print("left")
"""


def test_sys_exit_keeps_its_code_and_the_exit_waits_for_the_release(connect, redis_url, proxy, name) -> None:
    with script(RELEASING_SCRIPT, proxy.url, name) as process:
        assert hear(process) == "held"
        proxy.cut()
        tell(process, "7")
        assert spawn(hear, process).result(LIMIT) == "left"
        proxy.restore()
        assert process.wait(LIMIT) == 7
    assert is_free(connect(redis_url), name)


def test_the_exit_after_ctrl_c_names_the_release_that_it_gives_up(proxy, name) -> None:
    with script(RELEASING_SCRIPT, proxy.url, name) as process:
        assert hear(process) == "held"
        proxy.cut()
        process.send_signal(signal.SIGINT)
        assert process.wait(LIMIT) == -signal.SIGINT
        assert f"gave up the release of {name!r}" in process.stderr.read()


@pytest.mark.parametrize("is_async", [False, True])
def test_lock_delay_applies_to_a_cancelled_holder(memory, name, is_async) -> None:
    def release_during(error: BaseException) -> None:
        lease = memory.lock(name, lock_delay=60, wait=0).acquire()
        with pytest.raises(type(error)):
            try:
                raise error
            finally:
                asyncio.run(lease.arelease()) if is_async else lease.release()

    release_during(KeyError())
    release_during(SystemExit())
    assert not is_free(memory, name)


def test_frameworks_recognise_the_async_releases(memory, name) -> None:
    lease = memory.lock(name).acquire()
    by_token = partial(memory.arelease_detached, name)
    for release in (lease.arelease, memory.arelease_detached, by_token, lh.Client.arelease_detached):
        assert inspect.iscoroutinefunction(release)
    assert list(inspect.signature(memory.arelease_detached).parameters) == ["name", "token"]
    assert lease.arelease.__name__ == "arelease"
    asyncio.run(type(lease).arelease(lease))
    assert is_free(memory, name)
