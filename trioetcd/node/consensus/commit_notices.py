"""Delayed commit notifications to followers.

Under a steady write load, the commit index is piggybacked on the next append, which halves the number of messages. The
cost is a few milliseconds of delay for watches and serializable reads on followers. The core still notifies followers
that forward proposals immediately, because their clients are waiting.
"""

from collections.abc import Callable
from typing import Final

import trio

from trioetcd.raft import RawNode
from trioetcd.scheduling.waiters import Signal

COMMIT_NOTICE_DELAY_SECONDS: Final = 0.002
"""Roughly the interval between a client's consecutive writes."""


class CommitNotices:
    """Sends the commit index to followers, unless an append delivers it first."""

    def __init__(self, *, raw_node: RawNode) -> None:
        self._raw_node = raw_node
        self._committed = Signal()
        self._index = 0

    def note(self, index: int) -> None:
        """Record that this member, as leader, has committed up to `index`."""
        self._index = index
        if self._raw_node.is_commit_unsent(index):
            self._committed.set()

    async def run(self, flush: Callable[[], None]) -> None:
        """Shortly after each commit, notify followers that have not been sent it. Runs until cancelled."""
        while True:
            await self._committed.wait()
            index = self._index
            await trio.sleep(COMMIT_NOTICE_DELAY_SECONDS)
            if self._raw_node.send_commit(index):
                flush()
