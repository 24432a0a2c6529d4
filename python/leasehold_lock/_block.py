"""One run of a `with` block: its acquire, the reaction to a loss, and its release."""

from __future__ import annotations

import asyncio
import inspect
import itertools
import threading
import weakref
from collections.abc import Callable, Coroutine
from contextvars import ContextVar
from functools import partial
from typing import Any

from . import _native, _stopping
from ._errors import ConfigError, Lost
from ._lease import Lease, acquired
from ._release import grace_after, is_cancellation
from ._request import Request
from ._statement import Statement, exit_method, statement_of
from ._wait import LoopBell, Overdue, await_call, loop_bell, wait

# A context tells apart the requests that share a pool's thread.
# Each variable has the IDs of the blocks whose names hash to it, so an entry copies few of the open ones.
_BUCKETS = 1024
_entered = [ContextVar[tuple[int, ...]]("leasehold_lock", default=()) for _ in range(_BUCKETS)]
_ids = itertools.count()
open_blocks: dict[int, Block] = {}


def _current_task() -> asyncio.Task[Any] | None:
    loop = asyncio._get_running_loop()
    return asyncio.current_task(loop) if loop else None


def enclosing_blocks(name: str) -> list[Block]:
    """The open blocks of `name` around the caller, outermost first. Their tasks and threads have none."""
    entered = map(open_blocks.get, _entered[hash(name) % _BUCKETS].get())
    blocks = [block for block in entered if block and block.lease.name == name and block.is_open()]
    if not blocks:
        return blocks
    thread, task = threading.get_ident(), _current_task()
    return [block for block in blocks if block.thread == thread and block.task in (None, task)]


def enclosing_leases(name: str) -> list[_native.Lease]:
    return [block.held for block in enclosing_blocks(name)] if open_blocks else []


def acquiring(
    request: Request, job: _native.Job | None = None, session: _native.Session | None = None
) -> Callable[[_native.Bell], _native.Call[_native.Lease]]:
    return partial(
        (session or request.session()).acquire, request.options, job, enclosing_leases(request.name)
    )


def refuse_held(request: Request) -> None:
    """Refuses to pickle what this process holds: its copy would not have the lease, and would wait for it."""
    leases = [block.held for block in open_blocks.copy().values() if block._request is request]
    leases += [held for held, (_, its_request) in acquired.copy().items() if its_request is request]
    if not all(held.is_over() for held in leases):
        raise TypeError(
            f"{request.name!r} is held, and a copy would not share its lease: pass the lease's token, or "
            "pickle a new lock or election from the client"
        )


def finished[T](result: T) -> T:
    """Refuses the result of a function whose work would start only after the release."""
    if inspect.isawaitable(result) or inspect.isgenerator(result) or inspect.isasyncgen(result):
        raise ConfigError("an awaitable or a generator would run without the lock: finish its work first")
    return result


class Block:
    """Opens when its lease is granted. It can be entered once."""

    held: _native.Lease
    lease: Lease
    was_lost = False
    # Its callback releases the lease. None if the block was not entered by a `with` statement.
    statement: Statement | None = None
    _watch: tuple[LoopBell, _native.Call[bool]] | None = None
    # How many cancellations the task had before the one for a loss.
    _cancelled_after: int | None = None

    def __init__(
        self, request: Request, job: _native.Job | None = None, session: _native.Session | None = None
    ):
        self.id = next(_ids)
        # It keeps the client until the release has begun, or the exit would not wait for that.
        self._request: Request | None = request
        self._acquire = acquiring(request, job, session)
        self.thread = threading.get_ident()
        self.task = _current_task()

    def __enter__(self) -> Lease:
        return self.enter(statement_of(self))

    async def __aenter__(self) -> Lease:
        return await self.aenter(statement_of(self))

    @exit_method
    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        self.leave(error)

    @exit_method
    def __aexit__(
        self, kind: object, error: BaseException | None, traceback: object
    ) -> Coroutine[Any, Any, None]:
        return self.aleave(error)

    def enter(self, statement: Statement | None) -> Lease:
        try:
            self.held = wait(self._acquire)
            return self._open(statement)
        except BaseException:
            self.abandon()
            raise

    async def aenter(self, statement: Statement | None) -> Lease:
        try:
            self.held = await await_call(self._acquire)
            # Only a body that awaits can be cancelled, so the watch starts then.
            if task := self.task:
                task.get_loop().call_soon(self._watch_loss, task, task.cancelling())
            return self._open(statement)
        except BaseException:
            self.abandon()
            raise

    def _open(self, statement: Statement | None) -> Lease:
        # A traceback can keep this block, which must not keep the connection open.
        del self._acquire
        assert self._request
        self.lease = Lease(self._request, self.held)
        if statement:
            self.statement = weakref.ref(statement(), self.held.interrupt)
        entered = _entered[hash(self.lease.name) % _BUCKETS]
        entered.set((*filter(open_blocks.__contains__, entered.get()), self.id))
        open_blocks[self.id] = self
        return self.lease

    def is_open(self) -> bool:
        if self.statement and not self.statement():
            open_blocks.pop(self.id, None)
        return self.id in open_blocks

    def abandon(self) -> None:
        """Closes the block, and releases its lease in the background."""
        if hasattr(self, "held"):
            self.held.abandon()
        open_blocks.pop(self.id, None)
        self._request = None

    def _watch_loss(self, task: asyncio.Task[Any], earlier: int) -> None:
        def on_end() -> None:
            if self.is_open() and call.result() and task.cancel():
                self._cancelled_after = earlier

        if self.is_open():
            bell, call = self._watch = loop_bell(), self.held.ended(None, loop_bell().bell)
            # Deferred, because the task itself may be running when the bell is read.
            bell.watch(call, partial(task.get_loop().call_soon, on_end))

    def leave(self, error: BaseException | None) -> None:
        try:
            if self._close(error):
                wait(partial(self._complete, error is None), grace_after(error))
        except Overdue:
            pass
        except Lost:
            if self._note_loss(error):
                raise
        finally:
            self.abandon()

    def aleave(self, error: BaseException | None) -> Coroutine[Any, Any, None]:
        # The statement drops `__aexit__` before it awaits the result, which therefore takes its place.
        leaving = self._aleave(error)
        try:
            self.statement = weakref.ref(leaving, self.held.interrupt)
        except BaseException:
            leaving.close()
            raise
        return leaving

    async def _aleave(self, error: BaseException | None) -> None:
        task = self.task
        try:
            if not self._close(error):
                return
            if task and self._cancelled_after is not None:
                is_only_ours = task.uncancel() <= self._cancelled_after
                if is_only_ours and isinstance(error, asyncio.CancelledError):
                    error = None
            # A coroutine that is being closed may not await.
            if not isinstance(error, GeneratorExit):
                await await_call(partial(self._complete, error is None), grace_after(error))
        except Overdue:
            pass
        except Lost:
            if self._note_loss(error):
                raise
        finally:
            self.abandon()

    def _close(self, error: BaseException | None) -> bool:
        """Returns whether this process has to release the lease."""
        was_open = self.id in open_blocks
        open_blocks.pop(self.id, None)
        if self._watch:
            self._watch[0].cancel(self._watch[1])
        self.task = self._watch = None
        # Interrupted work may still have requests in flight, so `lock_delay` applies.
        if is_cancellation(error):
            self.held.mark_cut_off()
            _stopping.note(error)
        return was_open and not self.held.is_inherited()

    def _complete(self, has_succeeded: bool, bell: _native.Bell) -> _native.Call[object]:
        call = self.held.complete(has_succeeded, bell)
        # While the request is in flight, where it delays nothing.
        _stopping.note(None)
        return call

    def _note_loss(self, error: BaseException | None) -> bool:
        """Returns whether the loss replaces the body's error: not another loss, Ctrl-C or a cancellation."""
        self.was_lost = True
        return error is None or (isinstance(error, Exception) and not isinstance(error, Lost))
