"""Inline calls that a monitor looks at (`--metrics=extensive`, `--audit-log`, traces, `--log-level=debug`).

A wire has two classes of inline calls. It makes those with `ObservedCall` in them only where there is somebody to look.
"""

from __future__ import annotations

from trioetcd.api.errors import ApiError, Code
from trioetcd.frontend.unary_calls import InlineCall


class ObservedCall(InlineCall):
    """Stands before a wire's own class of inline calls, and tells the monitor how each call ended."""

    _started = (0.0, "")

    def find_traceparent(self) -> bytes | None:
        """The trace that the client says its call is a part of."""
        raise NotImplementedError

    def begin(self) -> bool:
        """Start the call, and the clock. The monitor reads the fields of the response, so it must not be encoded."""
        self._context = self._context._replace(encoding=None)
        self._started = self._rpc.start_observing(self._context)
        return super().begin()

    def answer(self, response: object) -> None:
        """Send the response, then tell of it."""
        super().answer(response)
        self._tell(Code.OK, response)

    def refuse(self, error: ApiError) -> None:
        """Send the error, likewise."""
        super().refuse(error)
        self._tell(error.code)

    def abandon(self) -> None:
        """Abandon the call, likewise."""
        if self.is_waiting:
            self._tell(Code.CANCELED)
        super().abandon()

    def note_slow(self, seconds: float) -> None:
        """Do nothing: the monitor finds out by itself."""

    def _tell(self, code: int, response: object = None) -> None:
        context = self._context
        if (traceparent := self.find_traceparent()) is not None:
            context = context._replace(traceparent=traceparent.decode("latin-1"))
        self._rpc.tell(self._message, context, started=self._started, code=code, response=response)
