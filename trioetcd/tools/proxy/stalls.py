"""Distinguishes a frozen member from a slow one. Repeating requests to a slow member would add to its load.

A member serves requests roughly in order. A call's progress therefore includes the responses to other calls that
started earlier or at about the same time. Later calls and repeated ones do not count, because they may have reached
another member.
"""

from typing import Final

import trio

from trioetcd.util.delays import DoublingDelay

_STALL_SECONDS: Final = (1.0, 60.0)  # the first and the longest wait for a member that may be frozen
_LIMIT_SECONDS: Final = 30.0  # a member itself gives up after about 7 s
_STEPS: Final = 4
"""A wait is counted in steps, so that one long iteration of the proxy's own event loop does not use it up."""
_PERIOD_SECONDS: Final = _STALL_SECONDS[0] / _STEPS


class RecentResponses:
    """The time of the latest response, by the period in which its call started."""

    def __init__(self) -> None:
        self._responded_at: dict[int, float] = {}

    def note(self, period: int) -> None:
        now = trio.current_time()
        if period not in self._responded_at:
            self._responded_at = {one: at for one, at in self._responded_at.items() if at > now - _STALL_SECONDS[0]}
        self._responded_at[period] = now

    def has_any(self, *, since: float, period_max: int) -> bool:
        return any(at > since and period <= period_max for period, at in self._responded_at.items())


class CallProgress:
    """The progress of one call, which starts now."""

    def __init__(self, recent: RecentResponses) -> None:
        self._recent = recent
        self._period = int(trio.current_time() / _PERIOD_SECONDS)
        self._delay = DoublingDelay(*_STALL_SECONDS)
        self._responses = 0
        self._is_repeated = False
        self.limit = trio.move_on_after(_LIMIT_SECONDS)
        """A scope for all attempts of the call. Progress extends its deadline."""

    def note_response(self) -> None:
        self._responses += 1
        if not self._is_repeated:
            self._recent.note(self._period)

    async def wait_until_stalled(self, done: trio.Event) -> None:
        """Wait for `done`, but give up after a delay without progress. The caller then repeats the call."""
        step_seconds, silent_steps = self._delay.next_seconds() / _STEPS, 0
        try:
            while silent_steps < _STEPS and not done.is_set():
                responses, since = self._responses, trio.current_time()
                with trio.move_on_after(step_seconds):
                    await done.wait()
                is_queued = not self._is_repeated and self._recent.has_any(since=since, period_max=self._period + 1)
                silent_steps = 0 if is_queued or self._responses > responses else silent_steps + 1
                if not silent_steps:
                    self.limit.deadline = trio.current_time() + _LIMIT_SECONDS
        finally:  # the caller also repeats the call if it cancels this wait
            self._is_repeated = True
