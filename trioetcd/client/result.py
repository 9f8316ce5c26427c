"""Outcomes that one thread sets and other threads or event loops wait for."""

import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import Any, Final

CLOSED: Final = "this client is closed"


class Result[T]:
    """An outcome that one thread sets once and other threads wait for.

    Unlike `concurrent.futures.Future`, it has no shared lock that a KeyboardInterrupt could leave acquired.
    """

    _value: T

    def __init__(self) -> None:
        self.is_done = False
        self.has_value = False
        self.error: Exception | None = None
        self._callbacks: list[Callable[[], object]] = []

    @property
    def is_cancelled(self) -> bool:
        return self.is_done and not self.has_value and self.error is None

    def set(self, value: T) -> None:
        self._value, self.has_value = value, True
        self.finish()

    def finish(self, error: Exception | None = None) -> None:
        """Wake the waiters, unless already done. Without a value or an error, the result counts as cancelled."""
        if not self.is_done:
            self.error, self.is_done = error, True
            for callback in self._callbacks.copy():
                callback()

    def get(self) -> T:
        """Wait for the outcome, then return the value or raise the error."""
        if not self.is_done:
            wait_any([self])
        if not self.has_value:
            raise self.error or RuntimeError(CLOSED)
        return self._value

    def take(self) -> T:
        """Like `get`, for the last reader. It drops the error, whose traceback refers to the result and its request."""
        try:
            return self.get()
        finally:
            self.error = None

    @staticmethod
    @contextmanager
    def notifying(results: Sequence[Result[Any]], callback: Callable[[], object]) -> Iterator[None]:
        """Call `callback`, from any thread and possibly more than once, when any of the results is done."""
        lists = [result._callbacks for result in results]  # noqa: SLF001 # the same class
        for callbacks in lists:
            callbacks.append(callback)
        try:
            if any(result.is_done for result in results):
                callback()
            yield
        finally:
            for callbacks in lists:
                callbacks.remove(callback)


def wait_any(results: Sequence[Result[Any]], seconds: float | None = None) -> bool:
    """Block until one of the results is done. Return False on timeout."""
    latch = threading.Lock()
    latch.acquire()

    def wake() -> None:
        with suppress(RuntimeError):  # already woken by another result
            latch.release()

    with Result.notifying(results, wake):
        return latch.acquire(timeout=-1 if seconds is None else min(max(seconds, 0), threading.TIMEOUT_MAX))
