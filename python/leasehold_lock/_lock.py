"""Locks and elections."""

from __future__ import annotations

import inspect
import sys
from collections.abc import Awaitable, Callable, Mapping
from contextlib import AsyncExitStack, ExitStack
from functools import partial
from typing import NamedTuple, TypeVar

from . import _native
from ._block import Block, enclosing_blocks
from ._errors import ConfigError, Lost
from ._lease import Lease
from ._wait import await_call, wait

T = TypeVar("T")
Connect = Callable[[], _native.Client]


class Request:
    """A name and its options, which can be acquired any number of times."""

    def __init__(self, client: Connect, name: str, options: Mapping[str, object], is_election: bool = False):
        self.client = client
        self.name = name
        self.options = _native.Options(name, options, is_election)

    def enter(self, job: _native.Job | None = None) -> Block:
        return Block(self.name, wait(self._acquire(job)))

    async def aenter(self, job: _native.Job | None = None) -> Block:
        block = Block(self.name, await await_call(self._acquire(job)))
        block.cancel_on_loss()
        return block

    def _acquire(self, job: _native.Job | None) -> Callable[[_native.Bell], _native.Call[_native.Lease]]:
        enclosing = [block.held for block in enclosing_blocks(self.name)]
        return partial(self.client().acquire, self.options, job, enclosing)


def finished(result: T) -> T:
    """Refuses the result of a function whose work would start only after the release."""
    if inspect.isawaitable(result) or inspect.isgenerator(result) or inspect.isasyncgen(result):
        raise ConfigError("an awaitable or a generator would run without the lock: finish its work first")
    return result


def _opener() -> object:
    """The frame of the `with` statement that enters or leaves a `Lock`, or the exit stack that does."""
    frame = sys._getframe(3)
    stack = frame.f_locals.get("self") if frame.f_globals.get("__name__") == "contextlib" else None
    return stack if isinstance(stack, (ExitStack, AsyncExitStack)) else frame


class Lock:
    """A lock for `with` and `async with`. Threads and tasks may share it, and then exclude each other."""

    def __init__(self, request: Request) -> None:
        self._request = request
        # Each open block, with the result of `_opener`.
        self._blocks: dict[Block, object] = {}

    def __enter__(self) -> Lease:
        return self._push(self._request.enter())

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        self._pop().__exit__(kind, error, traceback)

    async def __aenter__(self) -> Lease:
        return self._push(await self._request.aenter())

    async def __aexit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        await self._pop().__aexit__(kind, error, traceback)

    def _push(self, block: Block) -> Lease:
        self._blocks[block] = _opener()
        return block.lease

    def _pop(self) -> Block:
        # A framework may resume a generator in another thread and context.
        blocks, opener = self._blocks.copy(), _opener()
        if not blocks:
            raise ConfigError("this lock has no open block to leave: use it in a `with` statement")
        own = [block for block in blocks if blocks[block] is opener]
        own = own or [block for block in enclosing_blocks(self._request.name) if block in blocks]
        block = own[-1] if own else next(iter(blocks))
        del self._blocks[block]
        return block


class Leader(NamedTuple):
    """The holder of an election's name."""

    label: str
    token: int


class Election:
    """Leader election. A term is one lease."""

    def __init__(self, request: Request) -> None:
        self._request = request

    def run(self, work: Callable[[Lease], T]) -> T:
        """Calls `work` as the leader, and again in a later term after a loss. Resigns when it returns."""
        while True:
            block = self._request.enter()
            try:
                with block:
                    return finished(work(block.lease))
            except Lost:
                if not block.was_lost:
                    raise

    async def arun(self, work: Callable[[Lease], Awaitable[T]]) -> T:
        """The async form of `run`. A loss cancels `work`."""
        while True:
            block = await self._request.aenter()
            try:
                async with block:
                    return await work(block.lease)
            except Lost:
                if not block.was_lost:
                    raise

    def leader(self) -> Leader | None:
        """The current leader; None between terms."""
        found = wait(partial(self._request.client().leader, self._request.options))
        return found and Leader(*found)

    async def aleader(self) -> Leader | None:
        """The async form of `leader`."""
        found = await await_call(partial(self._request.client().leader, self._request.options))
        return found and Leader(*found)
