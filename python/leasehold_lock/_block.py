"""One run of a `with` block: its acquire, the reaction to a loss, and its release."""

from __future__ import annotations

import asyncio
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from functools import partial
from typing import Any

from . import _native, _stopping
from ._errors import Lost
from ._lease import Lease
from ._wait import LoopBell, await_call, loop_bell, wait

# A context tells apart the requests that share a pool's thread.
_entered: ContextVar[tuple[Block, ...]] = ContextVar("leasehold_lock", default=())
open_blocks: set[Block] = set()


def _current_task() -> asyncio.Task[Any] | None:
    loop = asyncio._get_running_loop()
    return asyncio.current_task(loop) if loop else None


def _cancellations(task: asyncio.Task[Any], withdraw_one: bool = False) -> int:
    if sys.version_info >= (3, 11):
        return task.uncancel() if withdraw_one else task.cancelling()
    return 0


def enclosing_blocks(name: str) -> list[Block]:
    """The open blocks of `name` around the caller, outermost first. Their tasks and threads have none."""
    blocks = [block for block in _entered.get() if block.lease.name == name and block in open_blocks]
    if not blocks:
        return blocks
    thread, task = threading.get_ident(), _current_task()
    return [block for block in blocks if block.thread == thread and block.task in (None, task)]


class Block:
    """Opens when its lease is granted."""

    def __init__(self, name: str, held: _native.Lease) -> None:
        self.held = held
        self.lease = Lease(name, held)
        self.thread = threading.get_ident()
        self.task = _current_task()
        self.was_lost = False
        self._watch: tuple[LoopBell, _native.Call[bool]] | None = None
        # How many cancellations the task had before the one for a loss.
        self._cancelled_after: int | None = None
        _entered.set((*filter(open_blocks.__contains__, _entered.get()), self))
        open_blocks.add(self)

    def cancel_on_loss(self) -> None:
        # Only a body that awaits can be cancelled, so the watch starts then.
        if task := self.task:
            task.get_loop().call_soon(self._watch_loss, task, _cancellations(task))

    def _watch_loss(self, task: asyncio.Task[Any], earlier: int) -> None:
        def on_end() -> None:
            if self in open_blocks and call.result() and task.cancel():
                self._cancelled_after = earlier

        if self in open_blocks:
            bell, call = self._watch = loop_bell(), self.held.ended(None, loop_bell().bell)
            # Deferred, because the task itself may be running when the bell is read.
            bell.watch(call, partial(task.get_loop().call_soon, on_end))

    def __enter__(self) -> Lease:
        return self.lease

    async def __aenter__(self) -> Lease:
        return self.lease

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        if self._close(error):
            with self._releasing(error):
                wait(partial(self.held.complete, error is None))

    async def __aexit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        task = self.task
        if self._close(error):
            if task and self._cancelled_after is not None:
                is_only_ours = _cancellations(task, withdraw_one=True) <= self._cancelled_after
                if is_only_ours and isinstance(error, asyncio.CancelledError):
                    error = None
            with self._releasing(error):
                # A coroutine that is being closed may not await.
                if not isinstance(error, GeneratorExit):
                    await await_call(partial(self.held.complete, error is None))

    def _close(self, error: BaseException | None) -> bool:
        """Returns whether this process has to release the lease."""
        was_open = self in open_blocks
        open_blocks.discard(self)
        if self._watch:
            self._watch[0].cancel(self._watch[1])
        self.task = self._watch = None
        # Interrupted work may still have requests in flight, so `lock_delay` applies.
        if error is not None and not isinstance(error, Exception):
            self.held.mark_cut_off()
        _stopping.note(error)
        return was_open and not self.held.is_inherited()

    @contextmanager
    def _releasing(self, error: BaseException | None) -> Iterator[None]:
        try:
            yield
        except Lost:
            self.was_lost = True
            # A loss replaces the body's error, unless that is a loss too, or Ctrl-C or a cancellation.
            if error is None or (isinstance(error, Exception) and not isinstance(error, Lost)):
                raise
        finally:
            self.held.abandon()
