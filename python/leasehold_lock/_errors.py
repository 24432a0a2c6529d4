"""The exceptions. Their messages say what to do, and hold no secrets."""

from typing import NamedTuple


class Holder(NamedTuple):
    """A lock's holder, as other clients see it."""

    label: str
    token: int
    meta: dict[str, str]
    remaining: float | None  # Seconds until its lease expires unless it is renewed, if the store tells.


class Error(Exception):
    """The base of all exceptions of this package."""


class Closed(Error):
    """`Client.close` has ended this call, or this election's campaign."""


class ConfigError(Error, ValueError):
    """A URL, name or option is wrong, or the store refuses the login. Retrying does not help."""


class Held(Error):
    """The lock was still taken when the wait ended. Nothing was acquired."""

    _holder: tuple[str, int, list[tuple[str, str]], float | None] | None = None

    @property
    def holder(self) -> Holder | None:
        """Who was seen last. None if the name was only reserved, as for an earlier waiter or a lock delay."""
        if self._holder is None:
            return None
        label, token, meta, remaining = self._holder
        return Holder(label, token, dict(meta), remaining)


class Lost(Error):
    """The lease has ended, and another holder may have started. Stop the work."""


class Nested(Error):
    """The lock would wait for a block that encloses it. Locks are not reentrant."""


class Unavailable(Error):
    """The store did not respond, so a write may still have been applied. Or it is in its recovery delay."""

    recovers_in: float | None = None  # Seconds left of the recovery delay, if that is the cause.


class Done(Exception):
    """The job's period or key is done. The decorators return `SKIPPED` instead of raising it."""
