"""Tells when a `with` statement has ended, even if a signal kept its `__exit__` from running.

A handler can raise at the first instruction of any Python function, so no `try` protects `__exit__`. But the
statement looks that method up before it calls `__enter__`, and drops it when it ends. The callback of a weak
reference to it can be native, and then no handler interrupts it.
"""

from __future__ import annotations

import opcode
import sys
import threading
import weakref
from collections.abc import Callable
from functools import partial
from typing import Any, cast

# Always weak, because a traceback keeps the variables of its frames.
type Statement = weakref.ref[Any]

# The instruction that looks `__exit__` up, unless a later Python renames it. Other callers may drop it early.
_LOOKUP = opcode.opmap.get("LOAD_SPECIAL")

_beginning = threading.local()


class _Exit:
    def __init__(self, method: Callable[..., Any]) -> None:
        self._method = method

    def __get__(self, manager: object, owner: object = None) -> Callable[..., Any]:
        if manager is None:
            return self._method
        # Unlike a bound method, a partial stays on the caller's stack until its call returns.
        bound, frame = partial(self._method, manager), sys._getframe(1)
        if frame.f_code.co_code[frame.f_lasti] == _LOOKUP:
            _beginning.statement = weakref.ref(bound)
        return bound


def exit_method[F: Callable[..., Any]](method: F) -> F:
    """Decorates `__exit__` or `__aexit__`, so that `statement_of` works."""
    return cast(F, _Exit(method))


def statement_of(manager: object) -> Statement | None:
    """The `with` statement that is entering `manager`; None for a direct call of `__enter__`."""
    statement: Statement | None = _beginning.__dict__.pop("statement", None)
    bound = statement and statement()
    return statement if bound and bound.args[0] is manager else None
