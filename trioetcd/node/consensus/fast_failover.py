"""Fast failover when the leader's process is known to have exited.

If the leader's address refuses connections and all its streams are closed, a follower does not wait for the election
timeout. It forgets the leader so that it can grant pre-votes (etcd-raft's ForgetLeader), and campaigns after a random
delay to avoid a split vote. The delay grows with the member's election timeout, because a longer one is how an operator
keeps a distant member from leading.

A false positive is harmless: members still in contact with the leader reject the pre-vote, and the next heartbeat
restores this member as a follower. In that case the leader is only unreachable from here, so fast failover is disabled
for the rest of the term. It is also disabled without pre-vote, where a mistaken campaign would depose the leader.
"""

import math
from collections.abc import Callable
from random import Random
from typing import Final, Protocol

import trio

from trioetcd.log import Logger
from trioetcd.node.leadership import Leadership
from trioetcd.raft.types import NO_NODE
from trioetcd.scheduling.waiters import Signal

JITTER_HEARTBEATS: Final = (3, 6)
"""Range of the random delay between campaigns, in heartbeat intervals.

A campaign takes two round trips and two fsyncs, and retrying sooner would abort it.
"""

_SPEEDUP: Final = 10
_HEARTBEAT_SECONDS_DEFAULT: Final = 0.1


class Campaigner(Protocol):
    """The Raft operations needed for fast failover."""

    def forget_leader(self) -> None:
        """Forget the current leader until a leader next makes contact."""

    def campaign(self) -> None:
        """Start an election if this member is eligible."""


class FastFailover:
    """Campaigns when the leader is reported down.

    Each further report triggers a retry for up to one election timeout. After that, normal elections take over.
    """

    def __init__(
        self,
        *,
        driver: Campaigner,
        leadership: Leadership,
        random: Random,
        clock: Callable[[], float],
        pre_vote: bool,
        heartbeat_seconds: float,
        election_seconds: float,
        log: Logger,
    ) -> None:
        self._driver = driver
        self._leadership = leadership
        self._random = random
        self._clock = clock
        self._pre_vote = pre_vote
        self._heartbeat_seconds = heartbeat_seconds
        self._election_seconds = election_seconds
        # A tenth of the election timeout, less the part that the default settings would add for all members alike.
        self._delay_seconds = max(election_seconds / _SPEEDUP - min(heartbeat_seconds, _HEARTBEAT_SECONDS_DEFAULT), 0)
        self._log = log
        self._gone = (NO_NODE, 0)  # (ID, term) of the last leader reported down
        self._until = -math.inf
        self._due = Signal()

    def note(self, member_id: int) -> None:
        """Handle a report that a peer refuses connections and has no open streams."""
        lead = self._leadership.lead
        if self._pre_vote and lead == member_id:
            leader_of_term = (lead, self._leadership.term)
            if self._gone == leader_of_term:
                return  # the previous report in this term was a false positive
            self._log.info("the leader is down: its address refuses connections", leader=f"{member_id:x}")
            self._gone = leader_of_term
            self._until = self._clock() + self._election_seconds
            self._driver.forget_leader()
        elif lead != NO_NODE or self._gone[0] != member_id:
            return
        self._due.set()

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Campaign whenever the leader is reported down, until cancelled."""
        task_status.started()
        while True:
            await self._due.wait()
            await trio.sleep(self._delay_seconds + self._random.uniform(0, self._heartbeat_seconds))
            if not self._leadership.has_leader and self._clock() < self._until:
                self._driver.campaign()
                await trio.sleep(self._random.uniform(*JITTER_HEARTBEATS) * self._heartbeat_seconds)
