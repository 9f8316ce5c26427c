"""Implements `peer.protocols.RaftHandler` by delegating to the member's components."""

from __future__ import annotations

from collections.abc import Sequence

from trioetcd.api import messages as m
from trioetcd.log import Logger
from trioetcd.node.consensus.driver import RaftDriver
from trioetcd.node.consensus.gone_leader import GoneLeader
from trioetcd.node.consensus.snapshotting import IncomingSnapshot, OutgoingSnapshot, Snapshotter
from trioetcd.node.lease_primary import LeasePrimary
from trioetcd.node.maintenance.downgrade import Downgrades
from trioetcd.node.maintenance.hashing import hash_keys
from trioetcd.node.membership import MembershipView
from trioetcd.node.reconfig.promotion import Promotion
from trioetcd.raft.types import Message
from trioetcd.storage.machine import StateMachine
from trioetcd.storage.members import Member


class PeerHandler:
    """Handles peer messages and requests.

    The transport, driver and handler depend on each other in a cycle. The handler is therefore created first, and
    `attach` supplies the other components before any of them runs.
    """

    def __init__(self, *, machine: StateMachine, log: Logger) -> None:
        self._machine = machine
        self._log = log

    def attach(
        self,
        *,
        driver: RaftDriver,
        gone_leader: GoneLeader,
        snapshotter: Snapshotter,
        membership: MembershipView,
        downgrades: Downgrades,
        lease_primary: LeasePrimary,
        promotion: Promotion,
    ) -> None:
        self._driver = driver
        self._gone_leader = gone_leader
        self._snapshotter = snapshotter
        self._membership = membership
        self._downgrades = downgrades
        self._lease_primary = lease_primary
        self._promotion = promotion

    def process(self, messages: Sequence[Message]) -> None:
        self._driver.step(messages)

    def report_unreachable(self, member_id: int) -> None:
        self._driver.report_unreachable(member_id)

    def report_reachable(self) -> None:
        self._driver.report_reachable()

    def report_gone(self, member_id: int) -> None:
        self._gone_leader.note(member_id)

    def report_snapshot(self, member_id: int, *, ok: bool) -> None:
        self._driver.report_snapshot(member_id, ok=ok)

    def is_removed(self, member_id: int) -> bool:
        return self._machine.members.is_removed(member_id)

    def knows(self, member_id: int) -> bool:
        return self._membership.knows(member_id)

    def removed_by(self, member_id: int) -> None:
        """Stop because a peer reported that this member was removed. The removal's log entry may never arrive."""
        self._log.warning("a peer reports that this member was removed from the cluster", peer_id=f"{member_id:x}")
        self._membership.removed.set()

    def open_snapshot(self, message: Message) -> OutgoingSnapshot:
        return self._snapshotter.open_outgoing(message)

    def receive_snapshot(self, message: Message) -> IncomingSnapshot:
        return self._snapshotter.open_incoming(message)

    def list_members(self) -> Sequence[Member]:
        return self._machine.members.members()

    async def promote_member(self, member_id: int) -> tuple[Member, ...]:
        return await self._promotion.promote(member_id)

    async def hash_kv(self, revision: int) -> m.HashKVResponse:
        found = await hash_keys(self._machine, revision)
        header = m.ResponseHeader(revision=self._machine.store.revision)
        return m.HashKVResponse(header=header, hash=found.hash, compact_revision=found.compact_revision)

    async def is_downgrade_enabled(self) -> bool:
        return await self._downgrades.is_enabled()

    async def lease_keep_alive(self, lease_id: int) -> int:
        return (await self._lease_primary.keep_alive([lease_id]))[lease_id]

    async def lease_keep_alive_many(self, lease_ids: Sequence[int]) -> list[int]:
        return await self._lease_primary.keep_alive_many(lease_ids)

    async def lease_time_to_live(self, request: m.LeaseTimeToLiveRequest) -> m.LeaseTimeToLiveResponse:
        return await self._lease_primary.time_to_live(request)

    def cluster_version(self) -> str | None:
        return self._machine.members.cluster_version
