"""Cancels a task for a lost lease, and later tells whether somebody else has cancelled it too."""

import asyncio
import sys
from typing import Any

# The tasks that are leaving a block because of a cancellation, and wait for its release.
unwinding: set[object] = set()

if sys.version_info >= (3, 11):

    def count(task: asyncio.Task[Any]) -> int:
        return task.cancelling()

    def request(task: asyncio.Task[Any]) -> bool:
        """Returns False if the task has ended, or the caller has to try again later."""
        return task.cancel()

    def withdraw(task: asyncio.Task[Any], earlier: int) -> bool:
        """Returns whether ours was the only request since `count` returned `earlier`."""
        return task.uncancel() <= earlier

else:
    # Python 3.10 does not count requests, and merges those that arrive before the task's next step. So ours
    # waits for an earlier one, and leaves a message that a later one overwrites.
    _OURS = "the lease was lost"

    def count(task: asyncio.Task[Any]) -> int:
        return 0

    def request(task: Any) -> bool:
        is_pending = task._must_cancel or (task._fut_waiter and task._fut_waiter.cancelled())
        if is_pending or task in unwinding or not task.cancel():
            return False
        task._cancel_message = _OURS
        return True

    def withdraw(task: Any, earlier: int) -> bool:
        # An anyio scope inside the block reacts to our request. One around the block repeats its own.
        return task._cancel_message is _OURS or "cancel scope" in str(task._cancel_message)
