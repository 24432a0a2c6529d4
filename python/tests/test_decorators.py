"""Locks as decorators, names that depend on the arguments, and methods."""

import asyncio
import inspect

import pytest
from support import is_free

import leasehold_lock as lh


def test_a_lock_decorates_functions_and_methods(memory, name):
    @memory.lock(name)
    def work(number, *, flag=False):
        return number, flag, is_free(memory, name)

    class Shop:
        @memory.lock(lambda self, order: f"{name}/{order}")
        async def ship(self, order):
            return [is_free(memory, f"{name}/{each}") for each in (7, 8)]

    assert work(1, flag=True) == (1, True, False) and work.__name__ == "work"
    assert asyncio.run(Shop().ship(order=7)) == [False, True]
    assert is_free(memory, name) and is_free(memory, f"{name}/7")


def test_a_job_gets_its_lease_after_self(memory, name):
    class Command:
        @memory.once_per(name, "day", tz="UTC")
        def handle(self, lease, period, verbose=False):
            return type(self), type(lease), type(period), verbose

        @classmethod
        @memory.once_for(lambda cls, number: f"{name}/{number}", key=lambda cls, number: "sent")
        async def send(cls, lease, number):
            return cls, lease.name

    @memory.once_for(name, key=lambda task: task)
    def bound(task, lease):
        return task, type(lease)

    assert Command().handle(True) == (Command, lh.Lease, lh.Period, True)
    assert str(inspect.signature(Command.handle)) == "(self, verbose=False)"
    sent = [asyncio.run(Command.send(number)) for number in (1, 1, 2)]
    assert sent == [(Command, f"{name}/1"), lh.SKIPPED, (Command, f"{name}/2")]
    assert bound("task") == ("task", lh.Lease)


def test_wrong_uses_are_refused(memory, name):
    for message, use in {
        "only a decorator": memory.lock(lambda: name).acquire,
        "not function": lambda: memory.election(lambda: name),
        "not NoneType": memory.lock(lambda: None)(lambda: 1),
        "ttl": lambda: memory.lock(lambda: name, ttl="5s"),
        "without the lock": memory.lock(name)(lambda: (yield)),
        "decorates a function": lambda: memory.lock(name)(property()),
    }.items():
        with pytest.raises(lh.ConfigError, match=message):
            use()


def test_a_job_may_call_its_own_argument_lease(memory, name):
    @memory.once_for(name, key=str)
    def bill(held, lease):
        return held.name, lease

    assert bill("flat-7") == (name, "flat-7")
