"""Decides when rounds run inline: in the turn in which a request or another member's message came.

A lone request then costs no step of the scheduler, on one member or on several. Nor does a burst that has come whole.
One that lacks some of its requests is left to the driver's task, which waits a moment for them (`gathering`).
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from trioetcd.node.consensus.driver import RaftDriver
from trioetcd.node.consensus.leadership import Leadership
from trioetcd.node.consensus.proposals import Proposals
from trioetcd.node.consensus.reads import LinearizableReads
from trioetcd.node.parking import Signal
from trioetcd.raft.types import APP, APP_RESP, Message
from trioetcd.sockets.epoll_reader import TurnObserver

_APPENDS: Final = (APP, APP_RESP)


class InlineRounds(TurnObserver):
    """Takes the messages of other members, and looks after each batch of sockets."""

    def __init__(
        self,
        *,
        driver: RaftDriver,
        work: Signal,
        proposals: Proposals,
        reads: LinearizableReads,
        leadership: Leadership,
    ) -> None:
        self._driver = driver
        self._work = work
        self._proposals = proposals
        self._reads = reads
        self._leadership = leadership

    def step(self, messages: Sequence[Message]) -> None:
        """Give messages of other members to the core, which all come this way, and do what follows."""
        if len(messages) == 1 and messages[0].type in _APPENDS and self._driver.step_inline(messages[0]):
            return
        self._driver.step(messages)
        if not self.is_burst:
            self._run()

    def sockets_ready(self) -> None:
        """Do not wake the driver's task yet."""
        self._work.is_held = True

    def sockets_drained(self) -> None:
        """Run the round of a burst of writes if none of them is missing."""
        if self._proposals.is_burst_whole and not self._reads.is_burst:
            self._run()

    def sockets_served(self) -> None:
        """Run rounds for what came, or wake the driver's task."""
        work = self._work
        if work.is_set and not self.is_burst:
            self._run()
        work.is_held = False
        if work.is_set:
            work.set()

    def _run(self) -> None:
        self._work.clear()
        if not self._driver.run_inline():
            self._work.set()

    @property
    def is_burst(self) -> bool:
        """True if more requests are to be expected than those that wait for a round."""
        return self._proposals.is_burst or self._reads.is_burst

    @property
    def is_answer_near(self) -> bool:
        """True if another member's answer is worth polling for."""
        return self._leadership.is_leader and (self._proposals.is_answer_near or self._reads.is_answer_near)
