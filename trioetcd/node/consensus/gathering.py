"""Briefly delays a Raft round so that it can include an entire burst of requests.

Closed-loop clients all send their next request right after a round completes, and reading that burst takes several
event loop iterations. Starting a round after the first iteration would split the clients into two alternating groups
and halve the batch size.

There is no delay when only a few requests are waiting. Each check yields twice, because a request is queued one or two
iterations after its bytes arrive.
"""

from collections.abc import Sized
from typing import Final

import trio

_BURST_MIN: Final = 4
_BURST_MAX: Final = 512
"""Stop waiting at this batch size, beyond which the per-request share of a round's cost is negligible."""
_GROWTH_SHARE_MIN: Final = 0.125
"""A flood of costly calls adds only a few in each iteration, and would otherwise hold up a round for hundreds."""


async def gather(waiting: Sized) -> None:
    """Yield until `waiting` stops growing quickly. This is a checkpoint only during a burst."""
    before = 0
    while _BURST_MIN <= (count := len(waiting)) < _BURST_MAX:
        if count - before < max(_BURST_MIN // 2, _GROWTH_SHARE_MIN * count):
            return
        before = count
        await trio.lowlevel.checkpoint()
        await trio.lowlevel.checkpoint()
