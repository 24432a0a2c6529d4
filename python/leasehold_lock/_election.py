"""Leader election."""

from collections.abc import Awaitable, Callable
from functools import partial
from typing import NamedTuple

from ._block import Block, finished, refuse_held
from ._errors import Lost
from ._lease import Lease
from ._request import Request
from ._wait import await_call, wait


class Leader(NamedTuple):
    """The holder of an election's name."""

    label: str
    token: int


class Election:
    """Leader election. A term is one lease."""

    def __init__(self, request: Request) -> None:
        self._request = request

    def __reduce__(self) -> tuple[type[Election], tuple[Request]]:
        refuse_held(self._request)
        return Election, (self._request,)

    def __copy__(self) -> Election:
        # `copy.copy` would otherwise refuse a leader's election too.
        return Election(self._request)

    def run[T](self, work: Callable[[Lease], T]) -> T:
        """Calls `work` as the leader, and again in a later term after a loss. Resigns when it returns.

        Raises `Closed` once the client is closed.
        """
        session = self._request.session()
        while True:
            block = Block(self._request, session=session)
            try:
                with block:
                    return finished(work(block.lease))
            except Lost:
                if not block.was_lost:
                    raise

    async def arun[T](self, work: Callable[[Lease], Awaitable[T]]) -> T:
        """The async form of `run`. A loss cancels `work`."""
        session = self._request.session()
        while True:
            block = Block(self._request, session=session)
            try:
                async with block:
                    return await work(block.lease)
            except Lost:
                if not block.was_lost:
                    raise

    def leader(self) -> Leader | None:
        """The current leader; None between terms."""
        found = wait(partial(self._request.session().leader, self._request.options))
        return found and Leader(*found)

    async def aleader(self) -> Leader | None:
        """The async form of `leader`."""
        found = await await_call(partial(self._request.session().leader, self._request.options))
        return found and Leader(*found)
