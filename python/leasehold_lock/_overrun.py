"""Calls `on_overrun`. The holder's own thread or event loop may hang, and Rust threads never call Python."""

import logging
import os
import threading
import time
from collections.abc import Callable

from . import _native
from ._wait import wait

# How many seconds the exit waits for the callbacks, as `leasehold run` waits for `--on-overrun`.
_EXIT_TIMEOUT = 60.0

_watchers: dict[_native.Lease, threading.Thread] = {}
os.register_at_fork(after_in_child=_watchers.clear)


def watch(held: _native.Lease, callback: Callable[[str], object]) -> None:
    """Starts a thread that ends with the lease."""

    def run() -> None:
        try:
            if limit := wait(held.overrun):
                callback(limit)
        except Exception:
            logging.getLogger("leasehold_lock").exception("on_overrun failed")
        finally:
            _watchers.pop(held, None)

    thread = _watchers[held] = threading.Thread(target=run, name="leasehold-overrun", daemon=True)
    try:
        thread.start()
    except BaseException:
        # The caller never gets this lease.
        held.abandon()
        _watchers.pop(held, None)
        raise


def finish(timeout: float | None) -> None:
    """Waits for the callbacks of ended leases: the `Lost` of an overrun often ends the program."""
    until = time.monotonic() + (timeout or _EXIT_TIMEOUT)
    for held, thread in _watchers.copy().items():
        if held.is_over() and thread.is_alive():
            thread.join(max(0, until - time.monotonic()))
