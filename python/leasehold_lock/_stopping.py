"""Whether the program may have been told to stop, and so must not wait for the end of an outage."""

import signal
import sys

# Well within the 30 s that Kubernetes allows a pod to stop, in seconds.
_STOP_TIMEOUT = 5.0

_was_interrupted = False


def note(error: BaseException | None) -> None:
    """Remembers a Ctrl-C that has passed through this package, because the program may catch it."""
    global _was_interrupted
    if isinstance(error, KeyboardInterrupt):
        _was_interrupted = True


def flush_timeout() -> float | None:
    """How long closing and exiting wait for pending writes; None leaves that to the library."""
    unhandled = getattr(sys, "last_value", None)
    is_interrupted = _was_interrupted or isinstance(sys.exc_info()[1] or unhandled, KeyboardInterrupt)
    # Python does not tell whether a handler has run, so a program that has one counts as stopping.
    return _STOP_TIMEOUT if is_interrupted or callable(signal.getsignal(signal.SIGTERM)) else None
