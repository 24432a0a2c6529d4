"""Wrong arguments raise typed exceptions. A panic is not an `Exception`, so it fails these tests."""

import asyncio
import math
import reprlib
from datetime import timedelta

import pytest
from support import LIMIT, SOON, is_free, with_params

import leasehold_lock as lh

NOT_DURATIONS = [
    math.nan,
    math.inf,
    -math.inf,
    -1,
    1e30,
    10**400,
    timedelta(seconds=-1),
    True,
    "5s",
    b"5",
    [5],
]
HUGE = [1e18, timedelta.max]


def each(argument, values):
    return pytest.mark.parametrize(argument, values, ids=reprlib.repr)


def enter(client, name, **options):
    with client.lock(name, **options):
        pass


def test_the_hierarchy():
    for error in (lh.ConfigError, lh.Held, lh.Lost, lh.Nested, lh.Unavailable):
        assert issubclass(error, lh.Error)
    assert issubclass(lh.Error, Exception) and issubclass(lh.ConfigError, ValueError)
    # Code that retries after `Held` would loop for ever.
    assert not issubclass(lh.Nested, lh.Held)


@each("text", ["", "no store", "\ud800", None, 7, b"memory://bytes"])
def test_not_a_url(text):
    with pytest.raises(lh.ConfigError):
        lh.Client(text)


@pytest.mark.parametrize(
    "template",
    [
        "ftp://127.0.0.1:{port}",
        "redis://127.0.0.1:{port}x",
        "redis://127.0.0.1:{port}?colour=red",
        "redis://127.0.0.1:{port}?op_timeout=soon",
        "postgres://app@127.0.0.1:{port}/app?mode=other",
        "sqlite://{directory}",
        "sqlite://{directory}/leases.db?colour=red",
        "memory://store/path",
    ],
)
def test_a_wrong_url(connect, closed_port, tmp_path, name, template):
    with pytest.raises(lh.ConfigError):
        enter(connect(template.format(port=closed_port, directory=tmp_path)), name)


@pytest.mark.parametrize("template", ["redis://127.0.0.1:{}", "postgres://app@127.0.0.1:{}/app"])
def test_a_store_that_is_down(connect, closed_port, name, template):
    client = connect(template.format(closed_port))
    with pytest.raises(lh.Unavailable, match=str(closed_port)):
        enter(client, name)
    with pytest.raises(lh.Unavailable):
        asyncio.run(client.aget(name, "key"))


@each("wrong", ["", "n" * 513, "two\nlines", "nul\0", "\ud800", None, 7, b"name"])
def test_a_wrong_name(memory, wrong):
    for use in (
        lambda: memory.lock(wrong),
        lambda: memory.election(wrong),
        lambda: memory.once_per(wrong, 60),
        lambda: memory.once_for(wrong, str),
        lambda: memory.get(wrong, "key"),
    ):
        with pytest.raises(lh.ConfigError, match="name"):
            use()


@each("mistake", ["job ", "redis://app:hunter2@store"])
def test_a_mistaken_name_is_read_but_not_acquired(memory, mistake):
    with pytest.raises(lh.ConfigError, match="a lease name must not") as refusal:
        enter(memory, mistake)
    assert "hunter2" not in str(refusal.value)
    assert memory.get(mistake, "key") is None


def test_an_unusual_name(client, name):
    assert is_free(client, f"{name}/é 鍵 🔒 {{tag}} 'quoted' 100%")


@each("value", NOT_DURATIONS)
def test_not_a_duration(memory, name, value):
    for option in ("ttl", "wait", "max_hold", "progress_every", "lock_delay"):
        with pytest.raises(lh.ConfigError, match=option):
            memory.lock(name, **{option: value})
    with pytest.raises(lh.ConfigError, match="period"):
        memory.once_per(name, value)
    with pytest.raises(lh.ConfigError, match="forget_after"):
        memory.once_for(name, lambda: "key", forget_after=value)(lambda _: None)()
    with memory.lock(name) as lease:
        with pytest.raises(lh.ConfigError, match="timeout"):
            lease.wait_lost(value)
        with pytest.raises(lh.ConfigError, match="timeout"):
            asyncio.run(lease.await_lost(value))


def test_a_duration_out_of_range(client, name):
    cases = [(option, value) for option in ("ttl", "max_hold", "lock_delay") for value in HUGE]
    for option, value in [*cases, ("ttl", 0), ("ttl", 0.001), ("max_hold", 0), ("progress_every", 0)]:
        with pytest.raises(lh.ConfigError, match=option):
            enter(client, name, **{option: value})
    assert is_free(client, name)


@each("value", HUGE)
def test_a_huge_timeout_means_no_limit(memory, name, value):
    async def aenter():
        async with memory.lock(name, wait=value, progress_every=value) as lease:
            lease.report_progress()

    async def main():
        async with memory.lock(name) as lease:
            tasks = [asyncio.create_task(work) for work in (aenter(), lease.await_lost(value))]
            done, _ = await asyncio.wait(tasks, timeout=SOON / 4)
            assert not done
        assert await asyncio.wait_for(asyncio.gather(*tasks), LIMIT) == [None, False]

    asyncio.run(main())
    job = memory.once_for(name, lambda: "key", forget_after=value)(lambda _: None)
    assert [job(), job()] == [None, lh.SKIPPED]


@each(
    "options",
    [
        *({"limit": limit} for limit in (0, -1, 1001, 2**64, 1.5, True, "3")),
        *({"shared": shared} for shared in (1, "yes")),
        *({"label": label} for label in (7, "\ud800", "l" * 5000)),
        {"shared": True, "limit": 2},
    ],
)
def test_a_wrong_option(memory, name, options):
    with pytest.raises(lh.ConfigError):
        enter(memory, name, **options)


def test_an_unknown_option_lists_the_known_ones(memory, name):
    with pytest.raises(lh.ConfigError, match=r"timeout.*wait"):
        memory.lock(name, timeout=5)
    with pytest.raises(lh.ConfigError, match="timeout"):
        memory.lock(name, timeout=None)


def test_none_is_the_default(memory, name):
    enter(memory, name, ttl=None, wait=None, max_hold=None, progress_every=None, lock_delay=None, label=None)


def test_callers_must_agree_on_the_limit(client, name):
    with client.lock(name, limit=2), pytest.raises(lh.ConfigError, match="limit of 2"):
        enter(client, name, limit=3, wait=0)


def test_a_mode_that_the_store_lacks(connect, postgres_url, name):
    with pytest.raises(lh.ConfigError, match="shared"):
        enter(connect(with_params(postgres_url, "mode=advisory")), name, shared=True)


@each("options", [{"shared": True}, {"limit": 2}])
def test_elections_and_jobs_are_exclusive(memory, name, options):
    with pytest.raises(lh.ConfigError, match="shared"):
        memory.election(name, **options)
    with pytest.raises(lh.ConfigError, match="shared"):
        memory.once_per(name, 60, **options)(lambda *_: None)()


@each("period", ["year", "", None, 0, 1e-6, *HUGE])
def test_a_wrong_period(memory, name, period):
    with pytest.raises(lh.ConfigError, match="period"):
        memory.once_per(name, period)(lambda *_: None)()


@each("arguments", [("day", "Mars/Olympus"), ("day", ""), ("day", 2), (60, "UTC")])
def test_a_wrong_zone(memory, name, arguments):
    period, tz = arguments
    with pytest.raises(lh.ConfigError, match=r"tz|zone"):
        memory.once_per(name, period, tz=tz)


@each("key", ["", " ", "k" * 129, "two\nlines", None, 7])
def test_a_wrong_key(memory, name, key):
    with pytest.raises(lh.ConfigError, match="key"):
        memory.once_for(name, lambda: key)(lambda _: None)()


def test_a_key_must_be_a_function(memory, name):
    with pytest.raises(lh.ConfigError, match="function"):
        memory.once_for(name, "v1")
