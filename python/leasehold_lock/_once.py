"""Decorators for jobs that run once per period or key."""

import enum
import functools
import inspect
from collections.abc import Callable, Coroutine
from contextlib import suppress
from datetime import datetime, timezone
from typing import Any, Concatenate, Final, NamedTuple, ParamSpec, Protocol, TypeVar, overload

from . import _native
from ._block import Block
from ._errors import ConfigError, Done
from ._lease import Lease
from ._lock import Request, finished

P = ParamSpec("P")
T = TypeVar("T")


class Skipped(str, enum.Enum):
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


class OnceFor(Protocol):
    """The decorator that `Client.once_for` returns."""

    @overload
    def __call__(
        self, work: Callable[Concatenate[Lease, P], Coroutine[Any, Any, T]], /
    ) -> Callable[P, Coroutine[Any, Any, T | Skipped]]: ...
    @overload
    def __call__(self, work: Callable[Concatenate[Lease, P], T], /) -> Callable[P, T | Skipped]: ...


def _leading_arguments(block: Block) -> tuple[object, ...]:
    if (period := block.held.period()) is None:
        return (block.lease,)
    start, end = (datetime.fromtimestamp(ms / 1000, timezone.utc) for ms in period[1:])
    return block.lease, Period(period[0], start, end)


def decorate(
    request: Request, job: Callable[..., _native.Job], leading: int, work: Callable[..., Any]
) -> Any:
    """Wraps `work`, whose first `leading` arguments the wrapper supplies."""

    def run(*args: object, **kwargs: object) -> object:
        # No other `Done` gets here, because each job catches its own.
        with suppress(Done), (block := request.enter(job(*args, **kwargs))):
            return finished(work(*_leading_arguments(block), *args, **kwargs))
        return SKIPPED

    async def arun(*args: object, **kwargs: object) -> object:
        with suppress(Done):
            async with (block := await request.aenter(job(*args, **kwargs))):
                return await work(*_leading_arguments(block), *args, **kwargs)
        return SKIPPED

    wrapper: Any = functools.wraps(work)(arun if inspect.iscoroutinefunction(work) else run)
    try:
        # Celery and FastAPI read the signature.
        wrapper.__signature__ = inspect.signature(functools.partial(work, *[None] * leading))
    except (TypeError, ValueError):
        raise ConfigError(
            "a job is a function that takes the lease first, and then a period if it has one"
        ) from None
    return wrapper
