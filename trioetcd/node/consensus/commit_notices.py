"""Tells followers of commits that no entries took along in time.

While writes follow each other, followers learn of a commit with the next entries: that halves the messages, each of
which wakes a process. It delays a follower's watches and serializable reads by some milliseconds. Followers that
forward proposals, whose clients wait for them, are told at once by the core.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import trio

from trioetcd.node.parking import Signal
from trioetcd.raft import RawNode

COMMIT_NOTICE_DELAY_SECONDS: Final = 0.002
"""About the time between two writes of a client."""


class CommitNotices:
    """Sends the commit index to followers when no append has carried it in time."""

    def __init__(self, *, raw_node: RawNode) -> None:
        self._raw_node = raw_node
        self._committed = Signal()
        self._index = 0

    def note(self, index: int) -> None:
        """As a leader, this member has committed up to `index`."""
        self._index = index
        self._committed.set()

    async def run(self, flush: Callable[[], None]) -> None:
        """Look after each commit whether followers have heard of it, until cancelled."""
        while True:
            await self._committed.wait()
            index = self._index
            await trio.sleep(COMMIT_NOTICE_DELAY_SECONDS)
            if self._raw_node.send_commit(index):
                flush()
