"""Makes the storage code's own file operations fail, or stops it at one of them as if the process were killed."""

import os
import sys
import threading
import traceback
from collections.abc import Callable
from functools import cache

_EVENTS = frozenset(
    [
        "open",
        *(
            f"os.{name}"
            for name in ["chmod", "link", "listdir", "mkdir", "remove", "rename", "rmdir", "scandir", "truncate"]
        ),
    ]
)
DESCRIPTOR_EVENTS = frozenset(["open", "os.listdir", "os.scandir"])


class Killed(BaseException):
    """The process is gone, but the page cache is intact."""


class FileCalls:
    """An audit hook. It affects only the main thread, and not LevelDB's own calls."""

    def __init__(self) -> None:
        self.reset()
        sys.addaudithook(self._audit)

    def reset(self) -> None:
        self._events: frozenset[str] = frozenset()
        self.has_failed = False

    def fail(self, number: int, code: int) -> None:
        """Make the `number`th call from now fail."""
        self._arm(_EVENTS, number, 1, lambda: OSError(code, os.strerror(code)))

    def fail_all(self, events: frozenset[str], code: int) -> None:
        self._arm(events, 1, sys.maxsize, lambda: OSError(code, os.strerror(code)))

    def kill(self, number: int) -> None:
        """Raise `Killed` from the `number`th call and from all later ones, so that nothing is cleaned up."""
        self._arm(_EVENTS, number, sys.maxsize, Killed)

    def hasten(self, number: int) -> None:
        """Move a requested fault to the `number`th call from now."""
        self._skipped = number - 1

    def _arm(self, events: frozenset[str], number: int, count: int, make_error: Callable[[], BaseException]) -> None:
        self._skipped, self._count, self._make_error = number - 1, count, make_error
        self._events = events

    def _audit(self, event: str, _: object) -> None:
        if event not in self._events or not self._count or threading.current_thread() is not threading.main_thread():
            return
        if not any("/trioetcd/storage/" in frame.f_code.co_filename for frame, _ in traceback.walk_stack(None)):
            return
        if self._skipped:
            self._skipped -= 1
            return
        self._count -= 1
        self.has_failed = True
        raise self._make_error()


@cache
def file_calls() -> FileCalls:
    """Return the only instance, because an audit hook cannot be removed."""
    return FileCalls()
