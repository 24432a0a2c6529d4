"""Whether the program may have been told to stop, and so must not wait for the end of an outage."""

import asyncio
import os
import signal
import sys

from . import _native

# In seconds. With the library's last second, it is well within the 30 s that Kubernetes allows a pod to stop.
_STOP_TIMEOUT = 4.0

_may_be_stopping = False


def note(error: BaseException | None) -> None:
    """Remembers a sign of a stop: the program may catch the error, and asyncio removes its handlers."""
    global _may_be_stopping
    # A handler may have run before an acquire began to watch it, so a program with one counts as stopping.
    # Under asyncio, Ctrl-C arrives as a cancellation.
    _may_be_stopping = (
        _may_be_stopping
        or isinstance(error, (KeyboardInterrupt, asyncio.CancelledError))
        or callable(signal.getsignal(signal.SIGTERM))
    )


def flush_timeout() -> float | None:
    """How long closing and exiting wait for pending writes; None leaves that to the library."""
    note(sys.exc_info()[1] or getattr(sys, "last_value", None))
    is_stopping = _may_be_stopping or _native.was_signalled()
    # A long wait inside `leasehold run` would cost that run its lease, although its work has finished.
    return _STOP_TIMEOUT if is_stopping or "LEASEHOLD_HELD" in os.environ else None
