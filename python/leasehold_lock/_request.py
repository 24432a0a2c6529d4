"""What a lock, an election or a job asks for."""

import inspect
from collections.abc import Callable, Mapping
from typing import Any, cast

from . import _native
from ._errors import ConfigError

type Name = str | Callable[..., str]


class Request:
    """A name and its options, which can be acquired any number of times."""

    def __init__(
        self,
        session: Callable[[], _native.Session],
        name: Name,
        keywords: Mapping[str, object],
        is_election: bool = False,
    ):
        self.session = session
        self._name_of = None
        if callable(name) and not is_election:
            # The placeholder lets wrong keywords fail before the first call.
            self._name_of, name = name, "-"
        self._options = _native.Options(name, keywords, is_election)
        self._keywords = keywords
        self._is_election = is_election
        self.name = cast(str, name)
        self.on_overrun: Any = keywords.get("on_overrun")
        if self.on_overrun is not None and (
            not callable(self.on_overrun) or inspect.iscoroutinefunction(self.on_overrun)
        ):
            raise ConfigError("on_overrun must be a function, and not async: it runs in a thread of its own")

    def __reduce__(self) -> tuple[object, ...]:
        # `session` is a method of the client, which is pickled as its URL.
        return Request, (self.session, self._name_of or self.name, self._keywords, self._is_election)

    @property
    def options(self) -> _native.Options:
        if self._name_of:
            raise ConfigError("only a decorator's name can be a function: pass a str")
        return self._options

    def for_call(self, args: tuple[object, ...], kwargs: Mapping[str, object]) -> Request:
        """The request of one call of a decorated function."""
        return (
            Request(self.session, self._name_of(*args, **kwargs), self._keywords) if self._name_of else self
        )
