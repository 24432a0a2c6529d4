"""Keeps a release from hiding or delaying a cancellation."""

from __future__ import annotations

import logging
import sys
from collections.abc import Callable, Coroutine, Iterator
from contextlib import contextmanager
from functools import partial, update_wrapper, wraps
from typing import Any, cast

from . import _stopping
from ._errors import Error
from ._wait import Overdue

# For how many seconds a cancelled caller waits for a release. That then continues in the background.
_GRACE = 1.0


def is_cancellation(error: BaseException | None) -> bool:
    """Whether it is one of those that `except Exception` lets pass, such as Ctrl-C and `sys.exit`."""
    return error is not None and not isinstance(error, Exception)


def grace_after(error: BaseException | None) -> float | None:
    """The time limit of a release after work that has ended with `error`."""
    return _GRACE if is_cancellation(error) else None


def grace_of_caller() -> float | None:
    """The time limit of an explicit release, which may stand in a `finally` or `except` clause."""
    if (error := sys.exc_info()[1]) is not None:
        _stopping.note(error)
    return grace_after(error)


@contextmanager
def giving_way(name: str, grace: float | None) -> Iterator[None]:
    """Surrounds an explicit release. During a cancellation, its failure is only logged."""
    try:
        yield
    except Overdue:
        pass
    except Error as error:
        if grace is None:
            raise
        log_failure(name, error)


def log_failure(name: str, error: Error) -> None:
    logging.getLogger("leasehold_lock").warning(
        "the release of %.200r failed during a cancellation: %s", name, error
    )


class _Bound(partial[Any]):
    def __call__(self, /, *args: Any, **kwargs: Any) -> Any:
        return cast(Any, self.func).__wrapped__(*self.args, *args, **kwargs)


class _EagerMethod:
    def __init__(self, method: Callable[..., Any]) -> None:
        @wraps(method)
        async def declared(*args: object, **kwargs: object) -> None:
            await method(*args, **kwargs)

        self._declared = declared

    def __get__(self, instance: object, owner: object = None) -> Callable[..., Any]:
        if instance is None:
            return self._declared
        bound = update_wrapper(_Bound(self._declared, instance), self._declared)
        # `inspect.signature` would follow it, and show `self`.
        del bound.__wrapped__
        return bound


def eager[F: Callable[..., Coroutine[Any, Any, None]]](method: F) -> F:
    """Lets a method that returns a coroutine pass for `async def`, which frameworks test for.

    Unlike the coroutine, the method sees its caller's exception even under `asyncio.shield` or `wait_for`.
    """
    return cast(F, _EagerMethod(method))
