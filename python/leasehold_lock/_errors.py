"""The exceptions. Their messages say what to do, and hold no secrets."""


class Error(Exception):
    """The base of all exceptions of this package."""


class ConfigError(Error, ValueError):
    """A URL, name or option is wrong, or the store refuses the login. Retrying does not help."""


class Held(Error):
    """The lock was still taken when the wait ended. Nothing was acquired."""


class Lost(Error):
    """The lease has ended, and another holder may have started. Stop the work."""


class Nested(Error):
    """The lock would wait for a block that encloses it. Locks are not reentrant."""


class Unavailable(Error):
    """The store did not respond. A write may still have been applied."""


class Done(Exception):
    """The job's period or key is done. The decorators return `SKIPPED` instead of raising it."""
