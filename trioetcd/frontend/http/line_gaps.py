"""Pauses between the lines of a JSON watch that would otherwise arrive together.

etcd3gw parses each HTTP chunk as one message, and its watcher dies silently if that fails. nginx and HAProxy join the
chunks that they read together. A gap makes that unlikely, but costs a timer and a write, so busy streams and large
fan-outs get none. Merging the responses instead would break the guarantee of one response per revision.
"""

import math
from collections.abc import Awaitable, Callable, Sequence
from typing import Final

import trio

_GAP_SECONDS: Final = 0.002
_QUIET_SECONDS: Final = 0.1
_STREAM_GAPS_MAX: Final = 16
"""A stream gets more only after it has been quiet, so gaps do not limit its throughput."""
_GAPS_PER_SECOND: Final = 500


class GapBudget:
    """Limits the gaps of all streams together."""

    def __init__(self) -> None:
        self._remaining = 0
        self._renews_at = -math.inf

    def take(self, gaps: int, now: float) -> bool:
        """Take all of the gaps and return True, or take none."""
        if now >= self._renews_at:
            self._remaining, self._renews_at = _GAPS_PER_SECOND, now + 1
        if gaps > self._remaining:
            return False
        self._remaining -= gaps
        return True


class LineGaps:
    """Paces the lines of one stream."""

    def __init__(self, budget: GapBudget) -> None:
        self._budget = budget
        self._wanted = 0  # the gaps that were needed since the stream was last quiet, even if they were refused
        self._sent_at = -math.inf

    async def send(self, lines: Sequence[bytes], write: Callable[[Sequence[bytes]], Awaitable[None]]) -> None:
        """Pass the lines to `write` one at a time if they get gaps, and otherwise together."""
        now = trio.current_time()
        if now >= self._sent_at + _QUIET_SECONDS:
            self._wanted = 0
        gaps = len(lines) if now < self._sent_at + _GAP_SECONDS else len(lines) - 1
        self._wanted += gaps
        if gaps and self._wanted <= _STREAM_GAPS_MAX and self._budget.take(gaps, now):
            for line in lines:
                if now < (due_at := self._sent_at + _GAP_SECONDS):
                    await trio.sleep_until(due_at)
                await write((line,))
                self._sent_at = trio.current_time()
        else:
            await write(lines)
            self._sent_at = trio.current_time()
