"""Exchanges statements with the peers that are on another side, and acts on the verdicts (`rules.py`).

A refused connection makes its peer a suspect, and a suspect is sent this member's statement and responds with its own.
Each judges the other only if they meet (`peer/identity/meetings.py`). Whatever the verdict, another history with a
quorum at a listed URL is reported (`foreign_peers.py`).

No connection is refused at a member's second URL, or if a name changes while its streams stay open. Every listed URL is
therefore also asked for its statement now and then.

For a week after a forced start, the members also poll the addresses of the former members. Those may know none of the
current members, or may have been forced too, and then no connection would ever be refused.

Members that were each restored as a cluster of one do not list each other either. They ask the peers in their flags,
first before they serve a client, so that of two that start together at least the later one finds the other.
"""

from collections.abc import Callable
from contextlib import suppress
from typing import Final

import trio

from trioetcd.api.errors import ApiError
from trioetcd.config import urls_except
from trioetcd.node.consensus.reads import LinearizableReads
from trioetcd.node.identity.conflicts import Stop
from trioetcd.node.identity.standing import Standing
from trioetcd.node.identity.statement import Statement, StatementSource, is_founder
from trioetcd.node.leadership import Leadership
from trioetcd.node.membership import MembershipView
from trioetcd.scheduling import routine
from trioetcd.startup.rules.facts import are_restored_apart
from trioetcd.startup.rules.rules import Conflict, judge
from trioetcd.storage.machine import StateMachine

PAUSE_SECONDS: Final = 1.0
POLL_SECONDS: Final = 4.0
SWEEP_SECONDS: Final = 20.0


class Survey:
    """`first` has the member's IDs and initial peer URLs. `replayed_index` is its commit index when it started."""

    def __init__(
        self,
        *,
        machine: StateMachine,
        standing: Standing,
        membership: MembershipView,
        leadership: Leadership,
        reads: LinearizableReads,
        first: Statement,
        replayed_index: int,
        source: StatementSource,
        cluster_token: str,
        wall_seconds: Callable[[], float],
        election_timeout_seconds: float,
    ) -> None:
        self._machine = machine
        self._standing = standing
        self._membership = membership
        self._leadership = leadership
        self._reads = reads
        self._first = first
        self._replayed_index = replayed_index
        self._source = source
        self._questioning: set[str] = set()
        self._cluster_token = cluster_token
        self._wall_seconds = wall_seconds
        # Peers wait at least one election timeout for the response.
        self._confirm_seconds = election_timeout_seconds / 2

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Question suspects and former members until cancelled."""
        task_status.started()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._sweep)
            if self._may_have_lone_rivals():
                nursery.start_soon(self._poll_lone_restores)
            while True:
                if urls := self._take_urls():
                    for url in urls:
                        if url not in self._questioning:  # an address that does not respond must not delay the others
                            self._questioning.add(url)
                            nursery.start_soon(self._question, url)
                    await trio.sleep(PAUSE_SECONDS)
                with routine.move_on_after(POLL_SECONDS):
                    await self._standing.has_suspects.wait()

    async def respond(self, other: Statement | None) -> Statement:
        """Return this member's statement, and judge the requester's if it sent one."""
        own = self._describe(has_quorum=await self._confirm_quorum())
        if other is not None:
            self._judge(own, other)
        return own

    async def meet_lone_restores(self) -> None:
        """If this member was restored alone, meet the peers in its flags that were too. Return only if it may serve."""

        async def meet(url: str) -> None:
            other = await self._source.fetch(url)
            if other is not None and are_restored_apart(self._describe(has_quorum=False), other):
                await self._exchange(url)

        if self._may_have_lone_rivals():
            async with trio.open_nursery() as nursery:
                for url in self._first.flagged_urls:
                    nursery.start_soon(meet, url)
            if self._standing.is_stopping:
                await trio.sleep_forever()

    def peer_urls(self) -> tuple[str, ...]:
        """Return the peer URLs that the cluster has registered for this member, or else those in its flags."""
        own = self._machine.members.get(self._first.member_id)
        return self._first.peer_urls if own is None else own.peer_urls

    def _take_urls(self) -> list[str]:
        suspects, machine = self._standing.take_suspects(), self._machine
        self._standing.foreign_peers.keep(self._listed_urls())
        current = {url for one in machine.members.members() for url in one.peer_urls}
        suspected = [url for one in self._membership.peers() if one.id in suspects for url in one.urls]
        former = urls_except(machine.lineage.record.guarded_urls(self._wall_seconds()), current)
        return suspected + self._standing.foreign_peers.urls() + former

    def _listed_urls(self) -> list[str]:
        return [url for one in self._membership.peers() for url in one.urls]

    def _may_have_lone_rivals(self) -> bool:
        return bool(self._first.flagged_urls) and self._describe(has_quorum=False).is_restored_alone

    async def _poll_lone_restores(self) -> None:
        while self._may_have_lone_rivals():
            await routine.sleep(POLL_SECONDS)
            await self.meet_lone_restores()

    async def _sweep(self) -> None:
        while True:
            await routine.sleep(SWEEP_SECONDS)
            async with trio.open_nursery() as nursery:
                for url in self._listed_urls():
                    nursery.start_soon(self._check, url)

    async def _check(self, url: str) -> None:
        other = await self._source.fetch(url)
        if url not in self._standing.foreign_peers.urls():  # those are being questioned, which shows more
            self._standing.foreign_peers.note(url, self._describe(has_quorum=False), other)

    async def _question(self, url: str) -> None:
        await self._exchange(url)
        self._questioning.remove(url)

    async def _exchange(self, url: str) -> None:
        own = await self.respond(None)
        other = await self._source.exchange(url, own)
        own = self._describe(has_quorum=own.has_quorum)  # a write may have arrived meanwhile
        verdict = None if other is None else self._judge(own, other)
        if url in self._listed_urls():
            self._standing.foreign_peers.note(url, own, other, is_conflict=isinstance(verdict, Conflict))

    def _judge(self, own: Statement, other: Statement) -> Stop | Conflict | None:
        match verdict := judge(own, other):
            case Stop() as stop:
                self._standing.stop(stop)
            case Conflict(reason):
                self._standing.conflicts.note(reason)
        return verdict

    async def _confirm_quorum(self) -> bool:
        if self._leadership.has_leader and not self._standing.is_stopping:
            with trio.move_on_after(self._confirm_seconds), suppress(ApiError):  # either way, there is no quorum
                await self._reads.wait_linearizable()
                return not self._standing.is_stopping
        return False

    def _describe(self, *, has_quorum: bool) -> Statement:
        machine, first = self._machine, self._first
        return Statement(
            member_id=first.member_id,
            cluster_id=first.cluster_id,
            directory_id=first.directory_id,
            peer_urls=self.peer_urls(),
            advertised_urls=first.advertised_urls,
            flagged_urls=first.flagged_urls,
            members=machine.members.members(),
            claim=machine.read_claim(first.member_id),
            lineage=machine.lineage.record,
            revision=machine.store.revision,
            skipped=machine.store.revision - machine.store.gaps.last_write(machine.store.revision),
            is_replayed=machine.applied.index >= self._replayed_index,
            has_quorum=has_quorum,
            process=first.process,
            is_founder=is_founder(first.member_id, self.peer_urls(), self._cluster_token),
        )
