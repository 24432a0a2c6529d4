"""A held lease."""

from __future__ import annotations

import threading
from collections.abc import Coroutine
from datetime import timedelta
from functools import partial
from typing import Any, NoReturn

from . import _native, _overrun, _stopping
from ._errors import ConfigError
from ._release import eager, giving_way, grace_of_caller
from ._request import Request
from ._wait import await_call, forward_warnings, wait

# A `type` statement would break `isinstance(value, Duration)`.
Duration = float | timedelta

# The unreleased leases of `Lock.acquire`, which stay held even if their callers drop them. Each has its
# thread, and the request that keeps its client for the exit.
acquired: dict[_native.Lease, tuple[int, Request]] = {}
# Lost leases that nobody releases are removed at this count, and whenever the count has doubled.
_SWEEP_MIN = 256
_sweep_at = _SWEEP_MIN


class Lease:
    """A held lock. A native thread renews it, without the GIL. It is invalid in a forked child."""

    def __init__(self, request: Request, held: _native.Lease) -> None:
        self.name = request.name
        self._held = held
        if request.on_overrun is not None:
            _overrun.watch(held, partial(request.on_overrun, self))

    @property
    def token(self) -> int:
        """The fencing token. Pass it to the resource, which can then reject a former holder."""
        return self._held.token

    @property
    def remaining(self) -> float:
        """For how many seconds the work may go on without another renewal; zero once the lease has ended."""
        return self._held.remaining()

    def check(self) -> None:
        """Raises `Lost` if the lease has ended. It sends no request."""
        forward_warnings()
        self._held.check()

    def report_progress(self) -> None:
        """Restarts the timer of `progress_every`."""
        self._held.report_progress()
        forward_warnings()

    def wait_lost(self, timeout: Duration | None = None) -> bool:
        """Blocks until the lease is lost and returns True. Returns False after a release or the timeout."""
        return self._held.is_inherited() or wait(partial(self._held.ended, timeout))

    async def await_lost(self, timeout: Duration | None = None) -> bool:
        """The async form of `wait_lost`."""
        return self._held.is_inherited() or await await_call(partial(self._held.ended, timeout))

    def put(self, key: str, value: bytes) -> None:
        """Writes a fenced value, which `Client.get` reads. Raises `Lost` if a later holder has written."""
        wait(partial(self._held.put, key, value))

    async def aput(self, key: str, value: bytes) -> None:
        """The async form of `put`."""
        await await_call(partial(self._held.put, key, value))

    def release(self) -> None:
        """Releases a lease of `Lock.acquire`, from any thread. Raises `Lost` if it had ended before.

        A second call does nothing. During a cancellation, it waits for a second at most and raises nothing.
        """
        self._release(grace_of_caller())

    @eager
    def arelease(self) -> Coroutine[Any, Any, None]:
        """The async form of `release`."""
        return self._arelease(grace_of_caller())

    def _release(self, grace: float | None) -> None:
        with giving_way(self.name, grace):
            raise ConfigError(
                "this lease is released when its block ends: to release it yourself, use `acquire()`"
            )

    async def _arelease(self, grace: float | None) -> None:
        self._release(grace)

    def __repr__(self) -> str:
        return f"<Lease {self.name!r} token={self.token} remaining={self.remaining:.1f}>"

    def __reduce__(self) -> NoReturn:
        raise TypeError("a lease cannot be copied or pickled: pass its token")


class AcquiredLease(Lease):
    """A lease that belongs to no block."""

    def __init__(self, request: Request, held: _native.Lease) -> None:
        global _sweep_at
        super().__init__(request, held)
        if len(acquired) >= _sweep_at:
            for other in acquired.copy():
                if not other.remaining():
                    acquired.pop(other, None)
            _sweep_at = max(_SWEEP_MIN, 2 * len(acquired))
        self._first_release = threading.Lock()
        acquired[held] = threading.get_ident(), request

    def _release(self, grace: float | None) -> None:
        if self._first_release.acquire(blocking=False):
            try:
                with giving_way(self.name, grace):
                    wait(partial(self._complete, grace), grace)
            finally:
                self._forget()

    async def _arelease(self, grace: float | None) -> None:
        if self._first_release.acquire(blocking=False):
            try:
                with giving_way(self.name, grace):
                    await await_call(partial(self._complete, grace), grace)
            finally:
                self._forget()

    def _complete(self, grace: float | None, bell: _native.Bell) -> _native.Call[object]:
        # Cancelled work may still have requests in flight, so `lock_delay` applies.
        if grace:
            self._held.mark_cut_off()
        return self._held.complete(True, bell)

    def _forget(self) -> None:
        self._held.abandon()
        acquired.pop(self._held, None)
        _stopping.note(None)
