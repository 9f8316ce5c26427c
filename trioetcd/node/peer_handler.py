"""Implements `peer.protocols.RaftHandler` by delegating to the member's components."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Protocol

from trioetcd.api import messages as m
from trioetcd.log import Logger
from trioetcd.node.components import Components
from trioetcd.node.consensus.snapshotting import IncomingSnapshot, OutgoingSnapshot
from trioetcd.node.maintenance.hashing import hash_keys
from trioetcd.raft.types import Message
from trioetcd.storage.members import Member


class HasComponents(Protocol):
    components: Components


class PeerHandler:
    """Handles peer messages and requests.

    The components need the transport, which needs this handler. `member.components` therefore does not exist yet when
    the handler is constructed.
    """

    def __init__(self, member: HasComponents, *, log: Logger) -> None:
        self._member = member
        self._log = log

    def process(self, messages: Sequence[Message]) -> None:
        self._member.components.driver.step(messages)

    def report_unreachable(self, member_id: int) -> None:
        self._member.components.driver.report_unreachable(member_id)

    def report_reachable(self) -> None:
        self._member.components.driver.report_reachable()

    def report_gone(self, member_id: int) -> None:
        self._member.components.fast_failover.note(member_id)

    def report_snapshot(self, member_id: int, *, ok: bool) -> None:
        self._member.components.driver.report_snapshot(member_id, ok=ok)

    def is_removed(self, member_id: int) -> bool:
        return self._member.components.machine.members.is_removed(member_id)

    def knows(self, member_id: int) -> bool:
        return self._member.components.membership.knows(member_id)

    def removed_by(self, member_id: int) -> None:
        """Stop because a peer reported that this member was removed. The removal's log entry may never arrive."""
        self._log.warning("a peer reports that this member was removed from the cluster", peer_id=f"{member_id:x}")
        self._member.components.membership.removed.set()

    def open_snapshot(self, message: Message) -> OutgoingSnapshot:
        return self._member.components.snapshotter.open_outgoing(message)

    def receive_snapshot(self, message: Message) -> IncomingSnapshot:
        return self._member.components.snapshotter.open_incoming(message)

    def list_members(self) -> Sequence[Member]:
        return self._member.components.machine.members.members()

    async def promote_member(self, member_id: int) -> tuple[Member, ...]:
        return await self._member.components.promotion.promote(member_id)

    async def hash_kv(self, revision: int) -> m.HashKVResponse:
        found = await hash_keys(self._member.components.machine, revision)
        header = m.ResponseHeader(revision=self._member.components.machine.store.revision)
        return m.HashKVResponse(header=header, hash=found.hash, compact_revision=found.compact_revision)

    async def is_downgrade_enabled(self) -> bool:
        return await self._member.components.downgrades.is_enabled()

    async def lease_keep_alive(self, lease_id: int) -> int:
        return (await self._member.components.lease_primary.keep_alive([lease_id]))[lease_id]

    async def lease_keep_alive_many(self, lease_ids: Sequence[int]) -> list[int]:
        return await self._member.components.lease_primary.keep_alive_many(lease_ids)

    async def lease_time_to_live(self, request: m.LeaseTimeToLiveRequest) -> m.LeaseTimeToLiveResponse:
        return await self._member.components.lease_primary.time_to_live(request)

    def cluster_version(self) -> str | None:
        return self._member.components.machine.members.cluster_version
