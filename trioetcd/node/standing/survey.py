"""Exchanges statements with the peers that are on another side, and acts on the verdicts (`rules.py`).

A healthy cluster exchanges nothing. A refused connection makes its peer a suspect, and a suspect is sent this member's
statement and responds with its own. So a member judges only processes that are at an address that it lists, or that
list its own address. A copy at a new address is neither.

A forced side also polls the addresses of its former members, because two forced members do not connect to each other.
Those addresses may have new owners, so it sends its statement only to a former member that has lost its directory.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Final

import trio

from trioetcd.api.errors import ApiError
from trioetcd.node.consensus.reads import LinearizableReads
from trioetcd.node.leadership import Leadership
from trioetcd.node.membership import MembershipView
from trioetcd.node.standing.reports import Standing
from trioetcd.node.standing.rules import Conflict, Stop, is_former_member, judge, loses_by_directory
from trioetcd.node.standing.statement import Statement, StatementSource
from trioetcd.storage.machine import StateMachine

PAUSE_SECONDS: Final = 1.0
POLL_SECONDS: Final = 4.0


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
        # Peers wait at least one election timeout for the response.
        self._confirm_seconds = election_timeout_seconds / 2

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Question suspects and former members until cancelled."""
        task_status.started()
        while True:
            suspects, machine = self._standing.take_suspects(), self._machine
            current = {url for one in machine.members.members() for url in one.peer_urls}
            listed = [url for one in self._membership.peers() if one.id in suspects for url in one.urls]
            former = [url for url in machine.lineage.record.former_urls if url not in current]
            if listed or former:
                await self._question(listed, former)
                await trio.sleep(PAUSE_SECONDS)
            with trio.move_on_after(POLL_SECONDS):
                await self._standing.has_suspects.wait()

    async def respond(self, other: Statement | None) -> Statement:
        """Return this member's statement, and judge the requester's if it sent one."""
        own = self._describe(has_quorum=await self._confirm_quorum())
        if other is not None:
            self._judge(own, other)
        return own

    async def _question(self, listed: list[str], former: list[str]) -> None:
        async def exchange(url: str) -> None:
            own = await self.respond(None)
            if (other := await self._source.fetch(url, own)) is not None:
                self._judge(self._describe(has_quorum=own.has_quorum), other)  # a write may have arrived meanwhile

        async def poll(url: str) -> None:
            if (other := await self._source.fetch(url)) is None:
                return
            own = await self.respond(None)
            if loses_by_directory(other, own):
                await self._source.fetch(url, own)
            elif is_former_member(own, other):
                self._judge(own, other)

        async with trio.open_nursery() as nursery:
            for url in listed:
                nursery.start_soon(exchange, url)
            for url in former:
                nursery.start_soon(poll, url)

    def _judge(self, own: Statement, other: Statement) -> None:
        match judge(own, other):
            case Stop() as stop:
                self._standing.stop(stop)
            case Conflict(reason):
                self._standing.conflicts.note(reason)

    async def _confirm_quorum(self) -> bool:
        if self._leadership.has_leader and not self._standing.is_stopping:
            with trio.move_on_after(self._confirm_seconds), suppress(ApiError):  # either way, there is no quorum
                await self._reads.wait_linearizable()
                return not self._standing.is_stopping
        return False

    def _describe(self, *, has_quorum: bool) -> Statement:
        machine, first = self._machine, self._first
        own = machine.members.get(first.member_id)
        return Statement(
            member_id=first.member_id,
            cluster_id=first.cluster_id,
            directory_id=first.directory_id,
            peer_urls=first.peer_urls if own is None else own.peer_urls,
            members=machine.members.members(),
            claim=machine.read_claim(first.member_id),
            lineage=machine.lineage.record,
            revision=machine.store.revision,
            is_replayed=machine.applied.index >= self._replayed_index,
            has_quorum=has_quorum,
        )
