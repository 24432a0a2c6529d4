"""Connecting, closing and pickling."""

import asyncio
import copy
import gc
import pickle
from contextlib import closing

import pytest
from support import LIMIT, TTL, Proxy, is_free, together

import leasehold_lock as lh


def test_it_connects_at_first_use(connect, sqlite_url, tmp_path, name):
    client = connect(sqlite_url)
    client.close()
    lock = client.lock(name)
    assert list(tmp_path.iterdir()) == []
    with lock:
        assert (tmp_path / "leases.db").exists()


def test_it_connects_again_after_a_failure(connect, tmp_path, name):
    (path := tmp_path / "leases.db").mkdir()
    client = connect(f"sqlite://{path}")
    with pytest.raises(lh.ConfigError):
        is_free(client, name)
    path.rmdir()
    assert is_free(client, name)


def test_threads_share_the_first_connect(client, name):
    assert all(together(lambda n: is_free(client, f"{name}/{n}"), range(8)))


def test_it_works_again_after_close(client, name):
    lock = client.lock(name, wait=0)
    for _ in range(2):
        with lock as lease:
            lease.check()
        client.close()
        client.close()


def test_close_loses_held_leases(connect, urls, name):
    def scenario(url):
        client = connect(url)
        with pytest.raises(lh.Lost), client.lock(name, ttl=TTL) as lease:
            client.close()
            was_lost = lease.wait_lost(LIMIT)
        assert was_lost
        with client.lock(name, wait=LIMIT):
            pass

    together(scenario, urls)


def test_close_waits_for_releases_in_the_background(connect, redis_url, name):
    async def main():
        async with client.lock(name):
            proxy.latency = 0.05
            asyncio.current_task().cancel()

    with (
        Proxy(redis_url) as proxy,
        closing(lh.Client(proxy.url)) as client,
        pytest.raises(asyncio.CancelledError),
    ):
        asyncio.run(main())
    assert is_free(connect(redis_url), name)


def test_a_lease_needs_no_reference_to_its_client(client, url, name):
    with lh.Client(url).lock(name) as lease:
        gc.collect()
        lease.put("key", b"value")
        assert not is_free(client, name)
    assert is_free(client, name)


def test_a_client_pickles_as_its_url(client, name):
    with client.lock(name), closing(pickle.loads(pickle.dumps(client))) as other:
        assert repr(other) == repr(client)
        assert not is_free(other, name)


@pytest.mark.parametrize("duplicate", [pickle.dumps, copy.copy, copy.deepcopy])
def test_a_lease_refuses_to_be_copied(memory, name, duplicate):
    with memory.lock(name) as lease, pytest.raises(TypeError, match="token"):
        duplicate(lease)


def test_results_and_exceptions_pickle(memory, name):
    period = memory.once_per(name, 60)(lambda _, period: period)()
    with memory.lock(name), pytest.raises(lh.Held) as caught:
        leader = memory.election(name).leader()
        memory.lock(name, wait=0).__enter__()
    *results, skipped, error = pickle.loads(pickle.dumps([period, leader, lh.SKIPPED, caught.value]))
    assert results == [period, leader] and skipped is lh.SKIPPED
    assert type(error) is lh.Held and error.args == caught.value.args


def test_threads_close_at_once(client, name):
    assert is_free(client, name)
    together(lambda _: client.close(), range(8))
    assert is_free(client, name)
