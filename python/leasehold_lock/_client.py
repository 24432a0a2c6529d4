"""The client, and what it does when the interpreter exits."""

from __future__ import annotations

import atexit
import threading
import weakref
from collections.abc import Callable, Coroutine, Iterator
from contextlib import contextmanager
from datetime import datetime
from functools import partial
from typing import Any, Literal, TypedDict, Unpack

from . import _native, _overrun, _unfinished
from ._block import open_blocks
from ._election import Election
from ._errors import ConfigError
from ._lease import Duration, Lease, acquired
from ._lock import Lock
from ._once import OnceFor, OncePer, Periods, decorate, keyed
from ._release import eager, giving_way, grace_of_caller
from ._request import Name, Request
from ._stopping import flush_timeout
from ._wait import await_call, forward_warnings, wait

_clients: weakref.WeakSet[Client] = weakref.WeakSet()
# Clients that were collected before their writes had finished. The exit waits for them too.
_discarded: list[_native.Client] = []


class Options(TypedDict, total=False):
    """The keywords of locks, elections and jobs. Durations are seconds or timedeltas; None is the default."""

    ttl: Duration | None  # How long the store keeps the lock after its holder dies; 30 s.
    wait: Duration | None  # Raises `Held` after this time. Zero waits for nobody; the default is no limit.
    max_hold: Duration | None  # Ends the lease after this time, even if the work hangs.
    progress_every: Duration | None  # Ends the lease without a `report_progress` for this long.
    lock_delay: Duration | None  # Keeps the name for this long after a loss, a cancellation or Ctrl-C.
    label: str | None  # The holder's label, as other clients see it.
    meta: dict[str, str] | None  # Further text about the holder, such as a "reason".
    min_hold: Duration | None  # Keeps the name for at least this long after the grant.
    deadline: datetime | None  # Ends the lease at this time, which needs a time zone.
    stop_margin: Duration | None  # Reports the loss this long before the lease ends.
    outage_limit: Duration | None  # Raises `Unavailable` if an outage during the wait lasts this long.
    renew_every: Duration | None  # The time between renewals; a third of the TTL.
    attempt_timeout: Duration | None  # Retries a renewal that takes this long.
    retry_budget: Duration | None  # Stops retrying a renewal after this time.
    fixed: bool | None  # Never renews the lease, which therefore ends after one TTL.
    on_overrun: Callable[[Lease, str], object] | None  # Is told which of its limits has ended the lease.


class Client:
    """One store. It connects at its first use in each process, and threads and tasks may share it."""

    def __init__(self, url: str) -> None:
        self._url = url
        self._inner = _native.Client(url)
        _clients.add(self)

    def lock(
        self,
        name: Name,
        *,
        shared: bool = False,
        limit: int | None = None,
        permits: int | None = None,
        **options: Unpack[Options],
    ) -> Lock:
        """An exclusive lock, a `shared` one, or `permits` of `limit` permits. Nothing is acquired yet.

        The name of a decorator can be a function of the call's arguments.
        """
        return Lock(
            Request(self._session, name, {"shared": shared, "limit": limit, "permits": permits, **options})
        )

    def election(self, name: str, **options: Unpack[Options]) -> Election:
        """The election of this name."""
        return Election(Request(self._session, name, options, is_election=True))

    def once_per(
        self,
        name: Name,
        period: Literal["hour", "day", "week", "month"] | Duration,
        *,
        tz: str | None = None,
        offset: Duration | None = None,
        at: Callable[..., datetime] | None = None,
        **options: Unpack[Options],
    ) -> OncePer:
        """Decorates `work(lease, period, ...)`, so that all hosts skip it once its period is recorded.

        It can run again if it raises, loses its lease, or its process dies before the record is written.
        The period is the current one, or the one that contains the time `at(...)`.
        """
        if at is not None and not callable(at):
            raise ConfigError("at must be a function that takes the job's arguments and returns a datetime")
        job = Periods(period, tz, offset, at)
        return partial(decorate, Request(self._session, name, options), job, 2)

    def once_for(
        self,
        name: Name,
        key: Callable[..., str],
        *,
        forget_after: Duration | None = None,
        **options: Unpack[Options],
    ) -> OnceFor:
        """Decorates `work(lease, ...)`, so that all hosts skip it once its `key(...)` is recorded.

        It can run again as with `once_per`. The keys of one name run one at a time.
        """
        if not callable(key):
            raise ConfigError("key must be a function that takes the job's arguments and returns a str")
        job = partial(keyed, key, forget_after)
        return partial(decorate, Request(self._session, name, options), job, 1)

    def check_detached(self, name: str, token: int | str) -> None:
        """Asks the store, and raises `Lost` unless this token of a detached lease still holds `name`."""
        wait(partial(self._session().check_detached, name, token))

    async def acheck_detached(self, name: str, token: int | str) -> None:
        """The async form of `check_detached`."""
        await await_call(partial(self._session().check_detached, name, token))

    def release_detached(self, name: str, token: int | str) -> None:
        """Releases a lease of `Lock.acquire_detached`. Raises `Lost` if the token no longer holds `name`.

        During a cancellation, it waits for a second at most and raises nothing.
        """
        grace = grace_of_caller()
        with giving_way(name, grace), self._releasing(name, token) as start:
            wait(start, grace)

    @eager
    def arelease_detached(self, name: str, token: int | str) -> Coroutine[Any, Any, None]:
        """The async form of `release_detached`."""
        return self._arelease_detached(name, token, grace_of_caller())

    def get(self, name: str, key: str) -> bytes | None:
        """Reads the fenced value that a holder of `name` wrote with `Lease.put`."""
        return wait(partial(self._session().get, name, key))

    async def aget(self, name: str, key: str) -> bytes | None:
        """The async form of `get`."""
        return await await_call(partial(self._session().get, name, key))

    def close(self, timeout: Duration | None = None) -> None:
        """Disconnects until the next use. Leases that are still held are lost, and elections raise `Closed`.

        It first waits for records and releases that an outage has delayed; `timeout` cuts that short.
        """
        if self._inner.is_used():
            left = _unfinished.finish(self._inner, flush_timeout() if timeout is None else timeout)
            wait(partial(self._inner.flush, True, left))

    def __del__(self) -> None:
        # `__init__` may have failed.
        if hasattr(self, "_inner"):
            kept = [*_discarded, self._inner]
            _discarded[:] = [inner for inner in kept if inner.has_pending_writes()]

    def __repr__(self) -> str:
        return f"<Client {self._inner}>"

    def __reduce__(self) -> tuple[type[Client], tuple[str]]:
        return Client, (self._url,)

    def _session(self) -> _native.Session:
        if self._inner.is_inherited():
            self._inner = _native.Client(self._url)
        return self._inner.session()

    async def _arelease_detached(self, name: str, token: int | str, grace: float | None) -> None:
        with giving_way(name, grace), self._releasing(name, token) as start:
            await await_call(start, grace)

    @contextmanager
    def _releasing(
        self, name: str, token: int | str
    ) -> Iterator[Callable[[_native.Bell], _native.Call[object]]]:
        start = partial(self._session().release_detached, name, token)
        with _unfinished.continued(self._inner, name, start):
            yield start


@atexit.register
def _release_at_exit() -> None:
    # A daemon thread or a greenlet may still be working, so its lease has to expire.
    this_thread = threading.get_ident()
    for block in open_blocks.copy().values():
        if block.thread == this_thread:
            open_blocks.pop(block.id, None)
            block.held.interrupt()
    for held, (thread, _) in acquired.copy().items():
        if thread == this_thread:
            held.interrupt()
    left = _unfinished.finish(None, flush_timeout())
    for inner in [*(client._inner for client in list(_clients)), *_discarded]:
        if inner.is_used():
            wait(partial(inner.flush, False, flush_timeout() if left is None else left))
    _overrun.finish(flush_timeout())
    forward_warnings()
