"""Distributed locks that survive a busy interpreter and a fork. Start with `Client`."""

from ._client import Client
from ._errors import ConfigError, Error, Held, Lost, Nested, Unavailable
from ._lease import Lease
from ._lock import Election, Leader, Lock
from ._once import SKIPPED, Period, Skipped

__all__ = ["SKIPPED", "Client", "Election", "Leader", "Lease", "Lock", "Period", "Skipped"]
__all__ += ["ConfigError", "Error", "Held", "Lost", "Nested", "Unavailable"]
