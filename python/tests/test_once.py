"""Jobs that run once per period or key."""

import asyncio
import inspect
import json
from datetime import UTC, datetime, timedelta
from zoneinfo import ZoneInfo

import pytest
from support import LIMIT, SOON, force_release, together, until

import leasehold_lock as lh

DECADE = timedelta(days=3650)


def period_of(_lease, period):
    return period


def test_once_per_duration(connect, url, name):
    def attempt(_):
        return connect(url).once_per(name, DECADE)(period_of)()

    [period] = [result for result in together(attempt, range(3)) if result is not lh.SKIPPED]
    assert period.start <= datetime.now(UTC) < period.end == period.start + DECADE
    assert period.label == period.start.strftime("%Y-%m-%dT%H:%M:%SZ")


def test_once_per_async(client, name):
    @client.once_per(name, DECADE.total_seconds())
    async def job(lease, period, value):
        lease.check()
        assert isinstance(period, lh.Period)
        return value

    async def main():
        return await asyncio.gather(job("ran"), job("ran"), job(value="ran"))

    assert sorted(asyncio.run(main())) == ["ran", lh.SKIPPED, lh.SKIPPED]


def test_a_job_runs_again_in_the_next_period(memory, name):
    job = memory.once_per(name, SOON)(period_of)
    first = job()
    second = until(lambda: (result := job()) is not lh.SKIPPED and result)
    assert second.start >= first.end


@pytest.mark.parametrize(
    ("unit", "label"),
    [("hour", "%Y-%m-%dT%H:00+05:45"), ("day", "%Y-%m-%d"), ("week", "%G-W%V"), ("month", "%Y-%m")],
)
def test_once_per_calendar(memory, name, unit, label):
    job = memory.once_per(name, unit, tz="Asia/Kathmandu")(period_of)
    before = datetime.now(UTC)
    period, again = job(), job()
    start = period.start.astimezone(ZoneInfo("Asia/Kathmandu"))
    assert period.label == start.strftime(label) and start.minute == 0
    assert period.start <= datetime.now(UTC) and before < period.end
    assert again is lh.SKIPPED or again.start == period.end


def test_hosts_must_agree_on_the_zone(memory, name):
    memory.once_per(name, "month", tz="UTC")(period_of)()
    with pytest.raises(lh.ConfigError, match="zone"):
        memory.once_per(name, "month", tz="Asia/Kathmandu")(period_of)()


@pytest.mark.parametrize(
    ("flags", "decorator"),
    [
        ("--once-per 3650d", lambda client, name: client.once_per(name, DECADE)),
        ("--once-per month --tz UTC", lambda client, name: client.once_per(name, "month", tz="UTC")),
        ("--once-for v1", lambda client, name: client.once_for(name, lambda: "v1")),
    ],
    ids=["duration", "calendar", "key"],
)
def test_the_cli_shares_the_record(cli, connect, redis_url, name, flags, decorator):
    client = connect(redis_url)

    def in_cli(name):
        done = cli("run", "--store", redis_url, *flags.split(), name, "--", "printenv", "LEASEHOLD_PERIOD")
        assert done.returncode == 0, done.stderr
        return done.stdout.strip() or lh.SKIPPED

    def in_python(name):
        return decorator(client, name)(lambda _, period=None: period.label if period else "v1")()

    label = in_cli(f"{name}/cli")
    assert in_python(f"{name}/python") == label != lh.SKIPPED
    assert in_python(f"{name}/cli") is lh.SKIPPED
    assert in_cli(f"{name}/python") is lh.SKIPPED


def test_once_for(client, name):
    @client.once_for(name, lambda order, **_: f"order/{order}")
    def ship(lease, order, *, by="post"):
        lease.check()
        return order, by

    assert [ship(1), ship(1, by="air"), ship(order=2, by="air")] == [(1, "post"), lh.SKIPPED, (2, "air")]


def test_once_for_async(client, name):
    @client.once_for(name, str)
    async def ship(_lease, order):
        return order

    assert inspect.iscoroutinefunction(ship)
    assert [asyncio.run(ship(order)) for order in (1, 1, 2)] == [1, lh.SKIPPED, 2]


def test_forget_after(memory, name):
    job = memory.once_for(name, lambda: "key", forget_after=SOON)(lambda _: "ran")
    assert job() == "ran"
    until(lambda: job() == "ran")


def test_a_failure_is_not_recorded(client, name):
    def work(_lease, _period, error=None):
        if error:
            raise error

    job = client.once_per(name, DECADE)(work)
    for error in (KeyError, KeyboardInterrupt):
        with pytest.raises(error):
            job(error)
    assert [job(), job()] == [None, lh.SKIPPED]


def test_an_async_failure_is_not_recorded(memory, name):
    @memory.once_for(name, lambda _: "key")
    async def job(_lease, error):
        if error:
            raise error

    for error in (KeyError, asyncio.CancelledError):
        with pytest.raises(error):
            asyncio.run(job(error))
    assert [asyncio.run(job(None)) for _ in range(2)] == [None, lh.SKIPPED]


def test_a_job_that_lost_its_lease_unawares_is_not_recorded(cli, connect, redis_url, name):
    once = connect(redis_url).once_for(name, lambda: "key")
    with pytest.raises(lh.Lost):
        once(lambda lease: force_release(cli, redis_url, lease))()
    assert once(lambda _: "ran")() == "ran"


def test_a_job_that_a_loss_cancelled_is_not_recorded(memory, name):
    @memory.once_for(name, lambda: "key", max_hold=SOON)
    async def job(_lease):
        await asyncio.sleep(LIMIT)

    with pytest.raises(lh.Lost):
        asyncio.run(job())
    assert memory.once_for(name, lambda: "key")(lambda _: "ran")() == "ran"


def test_a_generator_is_refused_and_not_recorded(memory, name):
    def generator(_lease):
        yield

    once = memory.once_for(name, lambda: "key")
    with pytest.raises(lh.ConfigError, match="without the lock"):
        once(generator)()
    assert once(lambda _: "ran")() == "ran"


def test_a_skipped_inner_job_does_not_skip_the_outer_one(memory, name):
    inner = memory.once_for(f"{name}/inner", lambda: "key")(lambda _: "ran")
    outer = memory.once_for(name, lambda: "key")(lambda _: [inner(), inner()])
    assert outer() == ["ran", lh.SKIPPED]


def test_a_job_looks_like_its_function_without_the_supplied_arguments(memory, name):
    @memory.once_per(name, DECADE)
    def report(lease, period, customer: int, *, draft=False):
        """Writes it."""

    assert (report.__name__, report.__doc__) == ("report", "Writes it.")
    assert str(inspect.signature(report)) == "(customer: int, *, draft=False)"


def test_skipped_is_json():
    assert json.dumps(lh.SKIPPED) == '"skipped"'
    assert json.loads('"skipped"') == lh.SKIPPED
