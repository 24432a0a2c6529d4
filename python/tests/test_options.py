"""The less common options reach the library."""

import queue
import threading
from contextlib import closing
from datetime import UTC, datetime, timedelta

import pytest
from support import LIMIT, SOON, Proxy, hear, is_free, script, until

import leasehold_lock as lh


def test_min_hold_and_permits(memory, name):
    with memory.lock(name, limit=3, permits=2):
        assert is_free(memory, name, limit=3) and not is_free(memory, name, limit=3, permits=2)
    assert is_free(memory, name, min_hold=60) and memory.lock(name).locked()


def test_deadline(memory, name):
    with memory.lock(name, ttl=600, deadline=datetime.now(UTC) + timedelta(minutes=1)) as lease:
        assert 0 < lease.remaining <= 60


def test_the_work_stops_at_the_stop_margin(memory, name):
    with (
        pytest.raises(lh.Lost, match="at risk"),
        memory.lock(name, ttl=600, max_hold=60 + SOON, stop_margin=60) as lease,
    ):
        lease.wait_lost(LIMIT)


def test_a_fixed_lease_ends_after_its_ttl(memory, name):
    lease = memory.lock(name, ttl=1, fixed=True).acquire()
    assert lease.wait_lost(LIMIT)
    with pytest.raises(lh.Lost, match="fixed time"):
        lease.check()


def test_a_block_that_outlasts_a_fixed_lease_is_told_so(memory, name):
    with pytest.raises(lh.Lost, match="fixed time"), memory.lock(name, ttl=1, fixed=True):
        until(lambda: not memory.lock(name).locked())


@pytest.mark.parametrize("limit", ["max_hold", "progress_every", "deadline"])
def test_on_overrun_is_called_while_the_work_hangs(memory, name, limit):
    calls = queue.Queue()
    value = datetime.now(UTC) + timedelta(seconds=1) if limit == "deadline" else SOON
    lock = memory.lock(name, on_overrun=lambda *args: calls.put(args), **{limit: value})
    with pytest.raises(lh.Lost), lock as lease:
        told = calls.get(timeout=LIMIT)
    assert told == (lease, limit)


def test_on_overrun_is_called_when_the_work_stops_at_the_margin(memory, name):
    calls = queue.Queue()
    lock = memory.lock(name, max_hold=2, stop_margin=1, on_overrun=lambda _, limit: calls.put(limit))
    with pytest.raises(lh.Lost), lock as lease:
        lease.wait_lost(LIMIT)
    assert calls.get(timeout=LIMIT) == "max_hold"


def test_a_release_is_no_overrun_and_leaves_no_thread(memory, name):
    calls = []
    memory.lock(name, max_hold=60, on_overrun=lambda *args: calls.append(args)).acquire().release()
    until(lambda: all(thread.name != "leasehold-overrun" for thread in threading.enumerate()))
    assert not calls


def test_the_exit_waits_for_on_overrun():
    source = """
        import threading, time
        import leasehold_lock as lh

        def alert(lease, limit):
            threading.main_thread().join()
            time.sleep(0.2)
            print(lease.name, limit)

        with lh.Client("memory://").lock("job", max_hold=0.3, on_overrun=alert) as lease:
            while True:
                lease.check()
    """
    with script(source) as process:
        assert hear(process) == "job max_hold"
        assert process.wait(LIMIT) == 1


def test_at_selects_the_period(memory, name):
    job = memory.once_per(name, "day", tz="UTC", at=lambda due: due)(lambda _, period, due: period.start.day)
    days = [job(datetime(2020, 5, day, 12, tzinfo=UTC)) for day in (1, 1, 2)]
    assert days == [1, lh.SKIPPED, 2]
    with pytest.raises(lh.ConfigError, match="time zone"):
        job(datetime(2020, 5, 3))


def test_outage_limit(redis_url, name):
    with Proxy(redis_url) as proxy, closing(lh.Client(proxy.url)) as client:
        assert is_free(client, name)
        proxy.cut()
        with pytest.raises(lh.Unavailable):
            client.lock(name, outage_limit=SOON).acquire()
        proxy.restore()


def test_offset(memory, name):
    year = timedelta(days=365)
    starts = [
        memory.once_per(f"{name}/{n}", 1000 * year, offset=offset)(lambda _, period: period.start)()
        for n, offset in enumerate([60, -999 * year])
    ]
    assert starts[1] - starts[0] == 1000 * year


@pytest.mark.parametrize(
    "option",
    [
        {"renew_every": 0},
        {"attempt_timeout": 0},
        {"retry_budget": 0},
        {"permits": 2},
        {"fixed": "yes"},
        {"on_overrun": "alert"},
        {"on_overrun": lh.Lease.arelease},
        {"meta": {"a": 1}},
        {"deadline": datetime(2999, 1, 1)},
    ],
    ids=lambda option: next(iter(option)),
)
def test_a_wrong_value_names_its_option(memory, name, option):
    with pytest.raises(lh.ConfigError, match=next(iter(option))):
        is_free(memory, name, **option)
