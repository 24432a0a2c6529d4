"""A held lease."""

from datetime import timedelta
from functools import partial
from typing import NoReturn, TypeAlias

from . import _native
from ._wait import await_call, forward_warnings, wait

Duration: TypeAlias = float | timedelta


class Lease:
    """A held lock. A native thread renews it, without the GIL. It is invalid in a forked child."""

    def __init__(self, name: str, held: _native.Lease) -> None:
        self.name = name
        self._held = held

    @property
    def token(self) -> int:
        """The fencing token. Pass it to the resource, which can then reject a former holder."""
        return self._held.token

    @property
    def remaining(self) -> float:
        """For how many seconds the lease stays valid without another renewal; zero once it has ended."""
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

    def __repr__(self) -> str:
        return f"<Lease {self.name!r} token={self.token} remaining={self.remaining:.1f}>"

    def __reduce__(self) -> NoReturn:
        raise TypeError("a lease cannot be copied or pickled: pass its token")
