"""Leader election."""

import asyncio

import pytest
from support import LIMIT, SOON, TTL, force_release, is_free, spawn, until

import leasehold_lock as lh


def test_run(client, connect, url, name):
    election, rival = client.election(name, label="web-1"), connect(url).election(name, wait=0)

    def lead(lease):
        assert rival.leader() == lh.Leader(label="web-1", token=lease.token)
        with pytest.raises(lh.Held):
            rival.run(lambda _: None)
        return "result"

    assert election.leader() is None
    assert election.run(lead) == "result"
    assert election.leader() is None


def test_arun_gives_candidates_their_turns(client, name):
    async def campaign(label):
        election = client.election(name, label=label)

        async def lead(lease):
            assert await election.aleader() == (label, lease.token)
            return label

        return await election.arun(lead)

    async def main():
        assert await asyncio.gather(*map(campaign, "abc")) == ["a", "b", "c"]
        assert await client.election(name).aleader() is None

    asyncio.run(main())


def test_run_starts_a_new_term_after_a_loss(cli, connect, redis_url, name):
    terms = []

    def lead(lease):
        terms.append(lease.token)
        if len(terms) == 1:
            force_release(cli, redis_url, lease)
            lease.wait_lost(LIMIT)
            lease.check()
        return lease.token

    assert connect(redis_url).election(name, ttl=TTL).run(lead) == terms[1] > terms[0]


def test_arun_cancels_the_work_and_starts_a_new_term(cli, connect, redis_url, name):
    terms, cancelled = [], []

    async def lead(lease):
        terms.append(lease.token)
        if len(terms) == 1:
            force_release(cli, redis_url, lease)
            try:
                await asyncio.sleep(LIMIT)
            except asyncio.CancelledError:
                cancelled.append(lease.token)
                raise
        return lease.token

    assert asyncio.run(connect(redis_url).election(name, ttl=TTL).arun(lead)) == terms[1] > terms[0]
    assert cancelled == terms[:1]


@pytest.mark.parametrize("error", [KeyError, lh.Lost])
def test_an_error_of_the_work_ends_the_campaign(memory, name, error):
    """That includes the loss of some other lease."""
    errors = [error, error]

    def lead(_):
        raise errors.pop()

    async def alead(lease):
        lead(lease)

    with pytest.raises(error):
        memory.election(name).run(lead)
    with pytest.raises(error):
        asyncio.run(memory.election(name).arun(alead))
    assert is_free(memory, name)


def test_a_standby_can_be_cancelled(memory, name):
    async def lead(_):
        raise AssertionError("the name is held")

    async def main():
        async with memory.lock(name):
            standby = asyncio.create_task(memory.election(name).arun(lead))
            with pytest.raises(asyncio.TimeoutError):
                await asyncio.wait_for(standby, SOON)

    asyncio.run(main())


def test_run_refuses_work_that_would_start_after_the_term(memory, name):
    def generator(_):
        yield

    coroutine = asyncio.sleep(0)
    for work in (generator, lambda _: coroutine):
        with pytest.raises(lh.ConfigError, match="without the lock"):
            memory.election(name).run(work)
    coroutine.close()


def test_a_candidate_waits_for_a_store_that_is_down_at_the_start(connect, closed_port, name, caplog):
    client = connect(f"redis://127.0.0.1:{closed_port}")
    candidate = spawn(client.election(name).run, print)
    until(lambda: "waiting for a connection" in caplog.text or candidate.done())
    for limit in ("wait", "outage_limit"):
        with pytest.raises(lh.Unavailable):
            client.election(name, **{limit: SOON}).run(print)
    assert not candidate.done()
    client.close()
    assert isinstance(candidate.exception(LIMIT), lh.Closed)


def test_close_ends_the_campaigns_of_the_leader_and_of_a_standby(client, name):
    terms = []

    async def main():
        election, leads = client.election(name, ttl=600), asyncio.Event()

        async def lead(lease):
            terms.append(lease)
            leads.set()
            await asyncio.Event().wait()

        candidates = asyncio.gather(election.arun(lead), election.arun(lead), return_exceptions=True)
        await leads.wait()
        await asyncio.to_thread(client.close)
        return await asyncio.wait_for(candidates, LIMIT)

    assert [type(error) for error in asyncio.run(main())] == [lh.Closed, lh.Closed]
    assert [lease.remaining for lease in terms] == [0]


def test_a_leader_has_a_tenth_of_its_term_as_stop_margin(memory, name):
    assert 800 < memory.election(name, ttl=2000, max_hold=1000).run(lambda lease: lease.remaining) <= 900
