"""The client, and what it does when the interpreter exits."""

from __future__ import annotations

import atexit
import threading
import weakref
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Literal, TypedDict

from . import _native
from ._block import open_blocks
from ._errors import ConfigError
from ._lease import Duration
from ._lock import Election, Lock, Request
from ._once import OnceFor, OncePer, decorate
from ._stopping import flush_timeout
from ._wait import await_call, forward_warnings, wait

if TYPE_CHECKING:
    from typing_extensions import Unpack

_clients: weakref.WeakSet[Client] = weakref.WeakSet()
# Clients that were collected before their writes had finished. The exit waits for them too.
_discarded: list[_native.Client] = []


class Options(TypedDict, total=False):
    """The keywords of locks, elections and jobs. Durations are seconds or timedeltas; None is the default."""

    ttl: Duration | None  # How long the store keeps the lock after its holder dies; 30 s.
    wait: Duration | None  # Raises `Held` after this time. Zero tries once; the default is no limit.
    max_hold: Duration | None  # Ends the lease after this time, even if the work hangs.
    progress_every: Duration | None  # Ends the lease without a `report_progress` for this long.
    lock_delay: Duration | None  # Keeps the name for this long after a loss, a cancellation or Ctrl-C.
    label: str | None  # The holder's label, as other clients see it.


class Client:
    """One store. It connects at its first use in each process, and threads and tasks may share it."""

    def __init__(self, url: str) -> None:
        self._url = url
        self._inner = _native.Client(url)
        _clients.add(self)

    def lock(
        self, name: str, *, shared: bool = False, limit: int | None = None, **options: Unpack[Options]
    ) -> Lock:
        """An exclusive lock, a `shared` one, or one of `limit` permits. Its `with` block acquires it."""
        return Lock(Request(self._own, name, {"shared": shared, "limit": limit, **options}))

    def election(self, name: str, **options: Unpack[Options]) -> Election:
        """The election of this name."""
        return Election(Request(self._own, name, options, is_election=True))

    def once_per(
        self,
        name: str,
        period: Literal["hour", "day", "week", "month"] | Duration,
        *,
        tz: str | None = None,
        **options: Unpack[Options],
    ) -> OncePer:
        """Decorates `work(lease, period, ...)`, so that it succeeds at most once per period on all hosts."""
        job = _native.Job.per(period, tz)
        return partial(decorate, Request(self._own, name, options), lambda *_, **__: job, 2)

    def once_for(
        self,
        name: str,
        key: Callable[..., str],
        *,
        forget_after: Duration | None = None,
        **options: Unpack[Options],
    ) -> OnceFor:
        """Decorates `work(lease, ...)`, so that it succeeds at most once for each `key(...)` on all hosts."""
        if not callable(key):
            raise ConfigError("key must be a function that takes the job's arguments and returns a str")

        def job(*args: object, **kwargs: object) -> _native.Job:
            return _native.Job.keyed(key(*args, **kwargs), forget_after)

        return partial(decorate, Request(self._own, name, options), job, 1)

    def get(self, name: str, key: str) -> bytes | None:
        """Reads the fenced value that a holder of `name` wrote with `Lease.put`."""
        return wait(partial(self._own().get, name, key))

    async def aget(self, name: str, key: str) -> bytes | None:
        """The async form of `get`."""
        return await await_call(partial(self._own().get, name, key))

    def close(self, timeout: Duration | None = None) -> None:
        """Disconnects until the next use. Leases that are still held are lost.

        It first waits for records and releases that an outage has delayed; `timeout` cuts that short.
        """
        if self._inner.is_used():
            wait(partial(self._inner.flush, True, flush_timeout() if timeout is None else timeout))

    def __del__(self) -> None:
        # `__init__` may have failed.
        if hasattr(self, "_inner"):
            kept = [*_discarded, self._inner]
            _discarded[:] = [inner for inner in kept if inner.has_pending_writes()]

    def __repr__(self) -> str:
        return f"<Client {self._inner}>"

    def __reduce__(self) -> tuple[type[Client], tuple[str]]:
        return Client, (self._url,)

    def _own(self) -> _native.Client:
        if self._inner.is_inherited():
            self._inner = _native.Client(self._url)
        return self._inner


@atexit.register
def _release_at_exit() -> None:
    # A daemon thread or a greenlet may still be working, so its lease has to expire.
    this_thread = threading.get_ident()
    for block in open_blocks.copy():
        if block.thread == this_thread:
            open_blocks.discard(block)
            block.held.mark_cut_off()
            block.held.abandon()
    for inner in [*(client._inner for client in list(_clients)), *_discarded]:
        if inner.is_used():
            wait(partial(inner.flush, False, flush_timeout()))
    forward_warnings()
