"""Decorators for jobs that run once per period or key."""

import enum
import functools
import inspect
from collections.abc import Callable, Coroutine
from contextlib import suppress
from datetime import UTC, datetime
from typing import Any, Concatenate, Final, NamedTuple, ParamSpec, Protocol, TypeVar, overload

from . import _native
from ._block import Block, finished
from ._errors import ConfigError, Done
from ._lease import Lease
from ._request import Request

P = ParamSpec("P")
S = TypeVar("S")
T = TypeVar("T")


class Skipped(str, enum.Enum):  # noqa: UP042 (`StrEnum` would change `str(SKIPPED)`)
    """The type of `SKIPPED`. It is a string, so that a task queue can store it as a result."""

    SKIPPED = "skipped"


SKIPPED: Final = Skipped.SKIPPED
"""What a job returns if its period or key is already done."""


class Period(NamedTuple):
    """The period that a job runs for. After a wait, it may no longer be the current one."""

    label: str
    start: datetime
    end: datetime


class OncePer(Protocol):
    """The decorator that `Client.once_per` returns."""

    @overload
    def __call__(
        self, work: Callable[Concatenate[Lease, Period, P], Coroutine[Any, Any, T]], /
    ) -> Callable[P, Coroutine[Any, Any, T | Skipped]]: ...
    @overload
    def __call__(self, work: Callable[Concatenate[Lease, Period, P], T], /) -> Callable[P, T | Skipped]: ...
    @overload
    def __call__(
        self, work: Callable[Concatenate[S, Lease, Period, P], Coroutine[Any, Any, T]], /
    ) -> Callable[Concatenate[S, P], Coroutine[Any, Any, T | Skipped]]: ...
    @overload
    def __call__(
        self, work: Callable[Concatenate[S, Lease, Period, P], T], /
    ) -> Callable[Concatenate[S, P], T | Skipped]: ...


class OnceFor(Protocol):
    """The decorator that `Client.once_for` returns."""

    @overload
    def __call__(
        self, work: Callable[Concatenate[Lease, P], Coroutine[Any, Any, T]], /
    ) -> Callable[P, Coroutine[Any, Any, T | Skipped]]: ...
    # Only a function that takes two leases also matches the overloads for methods.
    @overload
    def __call__(  # type: ignore[overload-overlap]
        self, work: Callable[Concatenate[Lease, P], T], /
    ) -> Callable[P, T | Skipped]: ...
    @overload
    def __call__(
        self, work: Callable[Concatenate[S, Lease, P], Coroutine[Any, Any, T]], /
    ) -> Callable[Concatenate[S, P], Coroutine[Any, Any, T | Skipped]]: ...
    @overload
    def __call__(
        self, work: Callable[Concatenate[S, Lease, P], T], /
    ) -> Callable[Concatenate[S, P], T | Skipped]: ...


class Periods:
    """Tells which period a call is for. Unlike a closure or a native job, it can be pickled."""

    def __init__(
        self, period: object, tz: str | None, offset: object, at: Callable[..., datetime] | None
    ) -> None:
        self._current = _native.Job.per(period, tz, offset)
        self._arguments = period, tz, offset
        self._at = at

    def __call__(self, /, *args: object, **kwargs: object) -> _native.Job:
        return self._current if self._at is None else self._current.at(self._at(*args, **kwargs))

    def __reduce__(self) -> tuple[object, ...]:
        return Periods, (*self._arguments, self._at)


def keyed(key: Callable[..., str], forget_after: object, /, *args: object, **kwargs: object) -> _native.Job:
    return _native.Job.keyed(key(*args, **kwargs), forget_after)


def _leading_arguments(block: Block) -> tuple[object, ...]:
    if (period := block.held.period()) is None:
        return (block.lease,)
    start, end = (datetime.fromtimestamp(ms / 1000, UTC) for ms in period[1:])
    return block.lease, Period(period[0], start, end)


def _signature(work: Callable[..., Any], leading: int) -> tuple[int, inspect.Signature]:
    """The position of the lease among the arguments of `work`, and the signature that its callers see."""
    try:
        parameters = list(inspect.signature(work).parameters.values())
        first, second, *_ = [parameter.name.strip("_") for parameter in parameters] + ["", ""]
        # A Celery task with `bind=True` need not call its first parameter `self`.
        position = int(first in ("self", "cls") or (first, second) == ("task", "lease"))
        rest = inspect.signature(functools.partial(work, *[None] * (position + leading)))
        return position, rest.replace(parameters=[*parameters[:position], *rest.parameters.values()])
    except TypeError, ValueError:
        raise ConfigError(
            "a job is a function that takes the lease first, or after `self`, and then a period if it has one"
        ) from None


def decorate(
    request: Request, job: Callable[..., _native.Job], leading: int, work: Callable[..., Any]
) -> Any:
    """Wraps `work`, and supplies its first `leading` arguments after a method's `self`."""
    position, signature = _signature(work, leading)

    def run(*args: object, **kwargs: object) -> object:
        block = Block(request.for_call(args, kwargs), job(*args, **kwargs))
        # No other `Done` gets here, because each job catches its own.
        with suppress(Done), block:
            return finished(work(*args[:position], *_leading_arguments(block), *args[position:], **kwargs))
        return SKIPPED

    async def arun(*args: object, **kwargs: object) -> object:
        block = Block(request.for_call(args, kwargs), job(*args, **kwargs))
        with suppress(Done):
            async with block:
                return await work(*args[:position], *_leading_arguments(block), *args[position:], **kwargs)
        return SKIPPED

    wrapper: Any = functools.wraps(work)(arun if inspect.iscoroutinefunction(work) else run)
    # Celery and FastAPI read the signature.
    wrapper.__signature__ = signature
    return wrapper
