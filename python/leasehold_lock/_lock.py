"""Locks."""

from __future__ import annotations

import asyncio
import inspect
import logging
import sys
from collections.abc import Callable, Coroutine
from contextlib import AsyncExitStack, ExitStack
from functools import partial, wraps
from types import FrameType
from typing import Any, NamedTuple, cast

from . import _native
from ._block import Block, acquiring, enclosing_blocks, enclosing_leases, finished, refuse_held

# Results that earlier versions pickled look for it here.
from ._election import Leader as Leader
from ._errors import ConfigError
from ._lease import AcquiredLease, Duration, Lease
from ._request import Request
from ._statement import exit_method, statement_of
from ._wait import await_call, wait


class Waiter(NamedTuple):
    """A waiting client. One of an earlier release has only a mode, and so may any at first."""

    mode: str  # "exclusive", "shared" or "permit"
    label: str | None
    host: str | None
    pid: int | None
    waited: float | None  # Seconds since it joined the queue.


def _opener() -> object:
    """The frame of the `with` statement that enters or leaves a `Lock`, or the exit stack that does."""
    frame = sys._getframe(2)
    stack = frame.f_locals.get("self") if frame.f_globals.get("__name__") == "contextlib" else None
    return stack if isinstance(stack, (ExitStack, AsyncExitStack)) else frame


def _is_pool(opener: object) -> bool:
    """A pool's thread works for many holders, so its context does not tell them apart."""
    return isinstance(opener, FrameType) and opener.f_globals.get("__name__") == "concurrent.futures.thread"


class Lock:
    """A lock for `with`, for `acquire` or as a decorator. Threads and tasks may share it."""

    def __init__(self, request: Request) -> None:
        self._request = request
        # Each open block, with the result of `_opener`.
        self._blocks: dict[Block, object] = {}
        # How many of those blocks were left by an exit that could have meant another.
        self._unmatched = 0

    def acquire(self) -> Lease:
        """Waits for the lock, and returns a lease that is renewed until its `release`."""
        return AcquiredLease(self._request, wait(acquiring(self._request)))

    async def aacquire(self) -> Lease:
        """The async form of `acquire`. A loss does not cancel the task."""
        return AcquiredLease(self._request, await await_call(acquiring(self._request)))

    def acquire_detached(self, duration: Duration) -> int:
        """Waits for the lock, takes it for `duration`, and returns the token for `Client.release_detached`.

        The lease outlives this process. Nothing renews it, and nothing stops the work when it expires.
        """
        return wait(self._detaching(duration)).detach()

    async def aacquire_detached(self, duration: Duration) -> int:
        """The async form of `acquire_detached`."""
        return (await await_call(self._detaching(duration))).detach()

    def locked(self) -> bool:
        """Whether the name or any of its permits is taken, by anybody. The answer can be outdated at once."""
        return wait(partial(self._request.session().locked, self._request.options))

    async def alocked(self) -> bool:
        """The async form of `locked`."""
        return await await_call(partial(self._request.session().locked, self._request.options))

    def waiters(self) -> list[Waiter] | None:
        """The first clients that wait for the name, in order, or `None` if the store cannot know them."""
        found = wait(partial(self._request.session().waiters, self._request.options))
        return None if found is None else [Waiter(*fields) for fields in found]

    async def awaiters(self) -> list[Waiter] | None:
        """The async form of `waiters`."""
        found = await await_call(partial(self._request.session().waiters, self._request.options))
        return None if found is None else [Waiter(*fields) for fields in found]

    def __call__[F: Callable[..., Any]](self, work: F) -> F:
        """Decorates `work`, so that each call runs in a block of this lock, with unchanged arguments."""
        if not callable(work):
            raise ConfigError("a lock decorates a function: put it below `@classmethod` or `@property`")
        # Without `self`, the function can be pickled while somebody holds this lock.
        request = self._request

        def run(*args: object, **kwargs: object) -> object:
            with Block(request.for_call(args, kwargs)):
                return finished(work(*args, **kwargs))

        async def arun(*args: object, **kwargs: object) -> object:
            async with Block(request.for_call(args, kwargs)):
                return finished(await work(*args, **kwargs))

        wrapper: Any = wraps(work)(arun if inspect.iscoroutinefunction(work) else run)
        # Celery checks a task's arguments against it.
        wrapper.__signature__ = inspect.signature(work)
        return cast(F, wrapper)

    def __reduce__(self) -> tuple[type[Lock], tuple[Request]]:
        refuse_held(self._request)
        return Lock, (self._request,)

    def __copy__(self) -> Lock:
        # `copy.copy` would otherwise refuse a held lock too.
        return Lock(self._request)

    def __enter__(self) -> Lease:
        statement, opener, block = statement_of(self), _opener(), Block(self._request)
        lease = block.enter(statement)
        self._blocks[block] = opener
        return lease

    @exit_method
    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        if block := self._pop(_opener()):
            block.leave(error)

    async def __aenter__(self) -> Lease:
        statement, opener, block = statement_of(self), _opener(), Block(self._request)
        lease = await block.aenter(statement)
        self._blocks[block] = opener
        return lease

    @exit_method
    def __aexit__(
        self, kind: object, error: BaseException | None, traceback: object
    ) -> Coroutine[Any, Any, None]:
        block = self._pop(_opener())
        return block.aleave(error) if block else asyncio.sleep(0)

    def _detaching(self, duration: Duration) -> Callable[[_native.Bell], _native.Call[_native.Detachable]]:
        request = self._request
        return partial(
            request.session().acquire_detached, request.options, duration, enclosing_leases(request.name)
        )

    def _pop(self, opener: object) -> Block | None:
        # A framework may resume a generator in another thread and context, so the opener comes first.
        own = None
        for block, its_opener in self._blocks.copy().items():
            if block.statement and not block.statement():
                self._blocks.pop(block, None)
                block.abandon()
            elif its_opener is opener:
                own = block
        own = own or self._entered_elsewhere(opener)
        if own is None:
            return None
        del self._blocks[own]
        if self._unmatched and self._unmatched >= len(left := self._without_statement()):
            self._unmatched = 0
            for block in left:
                self._blocks.pop(block, None)
                block.abandon()
        return own

    def _without_statement(self) -> list[Block]:
        return [block for block in self._blocks.copy() if not block.statement]

    def _entered_elsewhere(self, opener: object) -> Block | None:
        around = [block for block in enclosing_blocks(self._request.name) if block in self._blocks]
        if around and not _is_pool(opener):
            return around[-1]
        blocks = self._without_statement()
        if not blocks:
            raise ConfigError("this lock has no open block to leave: use it in a `with` statement")
        if len(blocks) > self._unmatched + 1:
            self._unmatched += 1
            logging.getLogger("leasehold_lock").warning(
                "this exit could belong to several holders of the lock, so their leases stay held until all "
                "have left: use `lease = lock.acquire()` and `lease.release()` across threads and tasks"
            )
            return None
        return blocks[0]
