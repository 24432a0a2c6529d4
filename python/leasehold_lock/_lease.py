"""A held lease."""

import threading
from datetime import timedelta
from functools import partial
from typing import NoReturn, TypeAlias

from . import _native, _overrun, _stopping
from ._errors import ConfigError
from ._request import Request
from ._wait import await_call, forward_warnings, wait

Duration: TypeAlias = float | timedelta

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

        A second call does nothing.
        """
        raise ConfigError(
            "this lease is released when its block ends: to release it yourself, use `acquire()`"
        )

    async def arelease(self) -> None:
        """The async form of `release`."""
        self.release()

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

    def release(self) -> None:
        if self._first_release.acquire(blocking=False):
            try:
                wait(partial(self._held.complete, True))
            finally:
                self._forget()

    async def arelease(self) -> None:
        if self._first_release.acquire(blocking=False):
            try:
                await await_call(partial(self._held.complete, True))
            finally:
                self._forget()

    def _forget(self) -> None:
        self._held.abandon()
        acquired.pop(self._held, None)
        _stopping.note(None)
