"""The less common options reach the library."""

from contextlib import closing
from datetime import datetime, timedelta, timezone

import pytest
from support import LIMIT, SOON, Proxy, is_free

import leasehold_lock as lh


def test_min_hold_and_permits(memory, name):
    with memory.lock(name, limit=3, permits=2):
        assert is_free(memory, name, limit=3) and not is_free(memory, name, limit=3, permits=2)
    assert is_free(memory, name, min_hold=60) and memory.lock(name).locked()


def test_deadline(memory, name):
    with memory.lock(name, ttl=600, deadline=datetime.now(timezone.utc) + timedelta(minutes=1)) as lease:
        assert 0 < lease.remaining <= 60


def test_the_work_stops_at_the_stop_margin(memory, name):
    with (
        pytest.raises(lh.Lost, match="at risk"),
        memory.lock(name, ttl=600, max_hold=60 + SOON, stop_margin=60) as lease,
    ):
        lease.wait_lost(LIMIT)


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
        {"meta": {"a": 1}},
        {"deadline": datetime(2999, 1, 1)},
    ],
    ids=str,
)
def test_a_wrong_value_names_its_option(memory, name, option):
    with pytest.raises(lh.ConfigError, match=next(iter(option))):
        is_free(memory, name, **option)
