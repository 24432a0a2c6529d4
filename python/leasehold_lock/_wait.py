"""Waits for native calls. Python does the waiting, so signals, gevent and asyncio keep working."""

from __future__ import annotations

import asyncio
import logging
import os
import select
import time
import weakref
from collections.abc import Callable
from contextlib import suppress
from functools import partial

from . import _native, _stopping
from ._errors import ConfigError

# A wait passes warnings on at least this often, in seconds.
_LOG_INTERVAL = 1.0
_IDLE_BELLS_MAX = 16

_logger = logging.getLogger("leasehold_lock")
_idle_bells: list[_native.Bell] = []
_awaited: set[int] = set()
# A child has none of the threads that were waiting.
os.register_at_fork(after_in_child=_awaited.clear)


class Overdue(Exception):
    """The call had not ended within its grace period."""


def forward_warnings() -> None:
    """Logs what the Rust threads have queued."""
    for level, message in _native.take_warnings():
        _logger.log(level, "%s", message)


def _borrow_bell() -> _native.Bell:
    try:
        while (bell := _idle_bells.pop()).is_inherited():
            pass
    except IndexError:
        return _native.Bell()
    return bell


def _sleeper(descriptor: int) -> Callable[[], object]:
    """A function that returns when `descriptor` is readable, or warnings are due."""
    # Looked up each time, because gevent may patch it after the import, and eventlet removes it.
    if not hasattr(select, "poll"):
        return partial(select.select, [descriptor], [], [], _LOG_INTERVAL)
    poller = select.poll()
    poller.register(descriptor, select.POLLIN)
    return partial(poller.poll, _LOG_INTERVAL * 1000)


def wait[T](start: Callable[[_native.Bell], _native.Call[T]], grace: float | None = None) -> T:
    """Blocks this thread or greenlet until the call ends. An exception, such as Ctrl-C, cancels it.

    So does the end of `grace`, which is noticed within `_LOG_INTERVAL` and raises `Overdue`.
    """
    until = None if grace is None else time.monotonic() + grace
    bell = _borrow_bell()
    call = start(bell)
    try:
        _awaited.add(call.id)
        sleep = _sleeper(bell.fileno())
        # A spin keeps the GIL, and would hold up the calls of other threads.
        if len(_awaited) == 1:
            call.spin()
        while True:
            sleep()
            forward_warnings()
            if call.id in bell.take():
                return call.result()
            if until and time.monotonic() >= until:
                raise Overdue
    except KeyboardInterrupt as error:
        _stopping.note(error)
        raise
    finally:
        try:
            call.cancel()
        finally:
            # Also if a signal handler raises here, or no later call would spin.
            _awaited.discard(call.id)
        if len(_idle_bells) < _IDLE_BELLS_MAX:
            _idle_bells.append(bell)


class LoopBell:
    """The bell of one event loop. It keeps no reference to the loop, which can therefore be collected."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.bell = _native.Bell()
        self.callbacks: dict[int, Callable[[], object]] = {}
        self._has_timer = False
        loop.add_reader(self.bell.fileno(), self.dispatch)

    def watch(self, call: _native.Call[object], callback: Callable[[], object]) -> None:
        self.callbacks[call.id] = callback
        if not self._has_timer:
            self._tick()

    def cancel(self, call: _native.Call[object]) -> None:
        self.callbacks.pop(call.id, None)
        call.cancel()

    def dispatch(self) -> None:
        for call_id in self.bell.take():
            if callback := self.callbacks.pop(call_id, None):
                callback()
        forward_warnings()

    def _tick(self) -> None:
        self._has_timer = bool(self.callbacks)
        if self._has_timer:
            asyncio.get_running_loop().call_later(_LOG_INTERVAL, self._tick)
        forward_warnings()


_loop_bells: weakref.WeakKeyDictionary[asyncio.AbstractEventLoop, LoopBell] = weakref.WeakKeyDictionary()


def loop_bell() -> LoopBell:
    loop = asyncio._get_running_loop()
    if loop is None:
        raise ConfigError("the async forms need asyncio: under trio, call the synchronous ones in a thread")
    found = _loop_bells.get(loop)
    if found is None or found.bell.is_inherited():
        found = _loop_bells[loop] = LoopBell(loop)
    return found


async def await_call[T](start: Callable[[_native.Bell], _native.Call[T]], grace: float | None = None) -> T:
    """Suspends this task until the call ends, or raises `Overdue` after `grace` seconds.

    A cancellation does not shorten `grace`, because anyio cancels a task again at each await.
    """

    def wake() -> None:
        if not ended.done():
            ended.set_result(None)

    bell = loop_bell()
    ended: asyncio.Future[None] = asyncio.get_running_loop().create_future()
    until = time.monotonic() + grace if grace else 0
    call = start(bell.bell)
    try:
        bell.watch(call, wake)
        if grace:
            ended.get_loop().call_later(grace, wake)
        # Other tasks get a turn, and start their calls. Only a lone call spins.
        await asyncio.sleep(0)
        if len(bell.callbacks) == 1 and not ended.done():
            call.spin()
            bell.dispatch()
        await ended
        if call.id in bell.callbacks:
            raise Overdue
        return call.result()
    except asyncio.CancelledError:
        while call.id in bell.callbacks and time.monotonic() < until:
            with suppress(asyncio.CancelledError):
                await asyncio.sleep(0.001)
        raise
    finally:
        bell.cancel(call)
