"""Locks, elections and jobs can be sent to another process while nobody holds them."""

import asyncio
import copy
import pickle
from datetime import UTC, datetime, timedelta

import pytest
from support import is_free, run

import leasehold_lock as lh

KINDS = [{}, {"shared": True}, {"limit": 3}, {"limit": 3, "permits": 2}]


def sent(value: object):
    return pickle.loads(pickle.dumps(value))


def due() -> datetime:
    return datetime(2024, 5, 1, 23, 30, tzinfo=UTC)


@pytest.mark.parametrize("kind", KINDS, ids=str)
def test_a_lock_keeps_its_kind(memory, name, kind) -> None:
    lock = memory.lock(name, wait=0, **kind)
    with lock:
        pass
    lock.acquire().release()
    with sent(lock):
        assert not is_free(memory, name, **({"limit": 3, "permits": 3} if "limit" in kind else {}))
        assert is_free(memory, name, **kind) == (kind in KINDS[1:3])


def test_a_lock_keeps_its_options(memory, name) -> None:
    lock = memory.lock(name, ttl=timedelta(minutes=10), wait=0, label="alice", meta={"reason": "audit"})
    with copy.deepcopy(lock) as lease, pytest.raises(lh.Held) as caught:
        assert lease.remaining > 300
        sent(memory.lock(name, wait=0)).acquire()
    assert (caught.value.holder.label, caught.value.holder.meta["reason"]) == ("alice", "audit")


def test_a_name_that_is_a_function_stays_one(memory, name) -> None:
    assert sent(memory.lock(str))(lambda name: memory.lock(name).locked())(name)


def test_an_election_is_refused_only_while_it_leads(memory, name) -> None:
    election = sent(memory.election(name, label="web-1", ttl=100))

    def lead(lease: lh.Lease) -> lh.Leader:
        with pytest.raises(TypeError, match="is held"):
            pickle.dumps(election)
        # Only an election stops a tenth of the TTL early.
        assert lease.remaining <= 90
        return copy.copy(election).leader()

    assert election.run(lead).label == "web-1"
    assert sent(election).leader() is None


def test_jobs_keep_their_periods_and_keys(memory, name) -> None:
    daily = memory.once_per(name, "day", tz="Asia/Tokyo", offset=9 * 3600, at=due)
    period = sent(daily)(lambda _, period: period)()
    assert period.start == datetime(2024, 4, 30, 15, tzinfo=UTC)
    assert daily(lambda _, period: period)() is lh.SKIPPED
    keyed = memory.once_for(f"{name}/keyed", key=str, forget_after=600)
    assert [once(lambda _, key: key)(7) for once in (sent(keyed), keyed)] == [7, lh.SKIPPED]


@pytest.mark.parametrize("kind", KINDS, ids=str)
def test_a_held_lock_is_refused(memory, name, kind) -> None:
    lock = memory.lock(name, **kind)

    def is_refused() -> None:
        with pytest.raises(TypeError, match=f"{name}.* is held.*token"):
            pickle.dumps(lock)
        assert copy.copy(lock).locked() and sent(memory.lock(name, **kind)).locked()

    async def in_async_block() -> None:
        async with lock:
            is_refused()

    with lock:
        is_refused()
    asyncio.run(in_async_block())
    lock(is_refused)()
    lease = lock.acquire()
    is_refused()
    lease.release()
    assert not sent(lock).locked()


def test_a_pickle_has_only_the_clients_copy_of_the_url(closed_port, name, tmp_path) -> None:
    (tmp_path / "password").write_text("hunter2")
    for login, count in (
        (f"app:hunter2@127.0.0.1:{closed_port}/app", 1),
        (f"app@127.0.0.1:{closed_port}/app?password_file={tmp_path}/password", 0),
    ):
        client = lh.Client(f"postgres://{login}")
        for value in (client, client.lock(name), client.election(name), client.once_per(name, 60)):
            assert pickle.dumps(value).count(b"hunter2") == count


def test_workers_of_a_pool_exclude_each_other(redis_url, name, tmp_path) -> None:
    (tmp_path / "work.py").write_text(
        """if True:
        import sys, time
        import leasehold_lock as lh

        lock = lh.Client(sys.argv[1]).lock(sys.argv[2])

        def span(_):
            began = time.monotonic()
            time.sleep(0.02)
            return began, time.monotonic()

        def under(lock):
            with lock:
                return span(None)

        @lock
        def decorated(_):
            return span(None)
        """
    )
    source = """
        import multiprocessing, sys
        sys.path.insert(0, sys.argv[3])
        from work import decorated, lock, under

        with multiprocessing.get_context("spawn").Pool(3) as pool:
            results = [pool.map_async(under, [lock] * 6), pool.map_async(decorated, range(6))]
            times = [time for span in sorted(results[0].get() + results[1].get()) for time in span]
        assert len(times) == 24 and times == sorted(times)
    """
    run(source, redis_url, name, tmp_path)


def test_a_forked_child_does_not_hold_its_parents_lock(redis_url, name) -> None:
    source = """
        import pickle, sys
        import leasehold_lock as lh
        from support import fork

        lock = lh.Client(sys.argv[1]).lock(sys.argv[2])
        with lock:
            fork(lambda: pickle.dumps(lock))()
    """
    run(source, redis_url, name)
