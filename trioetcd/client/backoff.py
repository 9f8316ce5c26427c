"""Delays between retries."""

from random import Random
from typing import Final

import trio

from trioetcd.util.delays import DoublingDelay

_SECONDS: Final = (0.05, 2.0)  # initial and maximum delay


class Backoff:
    """Exponential backoff with jitter: each delay is scaled by 0.5 to 1, so that clients do not retry in sync."""

    def __init__(self, random: Random) -> None:
        self._random = random
        self._delay = DoublingDelay(*_SECONDS)

    def reset(self) -> None:
        """Return to the initial delay."""
        self._delay.reset()

    async def wait_until(self, deadline: float) -> bool:
        """Sleep before the next attempt. Return False immediately if `deadline` (on Trio's clock) has passed."""
        left = deadline - trio.current_time()
        if left <= 0:
            return False
        await trio.sleep(min(self.next_seconds(), left))
        return True

    def next_seconds(self) -> float:
        """Return the time to wait before the next attempt."""
        return self._delay.next_seconds() * self._random.uniform(0.5, 1.0)
