"""Serves a peer that has lost its data and replaces its former self (`startup/join/auto_replace.py`).

The peer has no credentials, so it gets a narrow form of the Cluster service. It can remove only the member at its own
peer URL, and only while that member is down and the others have a quorum. It can add only the successor that such a
removal has named (`storage/vacancies.py`), as a learner with the former member's URLs.
"""

from collections.abc import Callable, Sequence
from itertools import count

import trio

from trioetcd.api import messages as m
from trioetcd.api.errors import ApiError, Code, ErrorKind
from trioetcd.config import MemberConfig, urls_overlap
from trioetcd.log import Logger
from trioetcd.node.components import Components
from trioetcd.node.service.cluster import ClusterService, member_message
from trioetcd.raft.types import ConfChangeType
from trioetcd.storage.members import Member, Membership, compute_member_id
from trioetcd.storage.vacancies import replacement_id, replaces_voter


class ReplacementService:
    """`peer_urls` are the requester's. The methods may raise `ApiError`, and the caller sets their deadline.

    `received_bytes` returns how much this member has received from a peer.
    """

    def __init__(
        self,
        *,
        config: MemberConfig,
        components: Components,
        cluster: ClusterService,
        received_bytes: Callable[[int], int],
        log: Logger,
    ) -> None:
        self._config = config
        self._components = components
        self._cluster = cluster
        self._received_bytes = received_bytes
        self._log = log

    @property
    def _members(self) -> Membership:
        return self._components.machine.members

    async def member_list(
        self,
    ) -> m.MemberListResponse:
        """Return the current members, which requires a quorum."""
        await self._components.reads.wait_linearizable()
        return m.MemberListResponse(members=[*map(member_message, self._members.members())])

    async def is_running(self, peer_urls: Sequence[str]) -> bool:
        """Return whether this member has a connection to the member at `peer_urls`, or still hears from it."""
        if (former := self._at(peer_urls)) is None:
            return False
        before = self._received_bytes(former.id)
        await trio.sleep(self._config.election_timeout_ms / 1000)
        return self._components.reconfig_check.is_connected(former.id) or self._received_bytes(former.id) > before

    async def member_remove(self, member_id: int, peer_urls: Sequence[str]) -> m.MemberRemoveResponse:
        """Remove the requester's former self, and name its successor in the same entry."""
        await self._components.reads.wait_linearizable()
        former = self._removable(member_id, peer_urls)
        await self._components.reconfiguration.change(
            ConfChangeType.REMOVE_NODE,
            Member(self._successor_id(former), peer_urls=former.peer_urls, is_learner=True),
            node_id=former.id,
            admit=lambda: self._removable(member_id, peer_urls),
        )
        self._log.warning(
            "removed a member that has lost its data, at the request of its replacement",
            member_id=f"{former.id:x}",
            peer_urls=list(former.peer_urls),
        )
        return m.MemberRemoveResponse()

    async def member_add(self, peer_urls: Sequence[str]) -> m.MemberAddResponse:
        """Add the successor for the vacancy at `peer_urls`. A repeated request gets the same member."""
        await self._components.reads.wait_linearizable()
        if self._at(peer_urls) is None and (vacancy := self._members.vacancies.at(peer_urls)) is not None:

            def admit() -> None:
                if self._members.vacancies.at(peer_urls) != vacancy:
                    raise ApiError(Code.UNAVAILABLE, "the membership has changed")

            await self._cluster.add(Member(vacancy.successor_id, peer_urls=vacancy.peer_urls, is_learner=True), admit)
        if (added := self._at(peer_urls)) is None or added.name:
            raise ApiError.of(ErrorKind.MEMBER_NOT_FOUND if added is None else ErrorKind.PEER_URL_EXIST)
        members = [*map(member_message, self._members.members())]
        return m.MemberAddResponse(member=member_message(added), members=members)

    def _at(self, peer_urls: Sequence[str]) -> Member | None:
        return next((one for one in self._members.members() if urls_overlap(one.peer_urls, peer_urls)), None)

    def _removable(self, member_id: int, peer_urls: Sequence[str]) -> Member:
        members, check = self._members, self._components.reconfig_check
        if (former := members.get(member_id)) is None:
            raise ApiError.of(ErrorKind.MEMBER_NOT_FOUND)
        if former != self._at(peer_urls):
            raise ApiError(Code.PERMISSION_DENIED, f"member {member_id:x} does not have the requester's peer URL")
        if check.is_connected(member_id):
            raise ApiError(Code.FAILED_PRECONDITION, f"member {member_id:x} is still running")
        # A member that has only just started would not know yet whether the former member is running.
        check.require_stable_quorum()
        check.may_remove(member_id)
        if sum(one.is_learner for one in members.members() if one != former) >= self._config.max_learners:
            raise ApiError.of(ErrorKind.TOO_MANY_LEARNERS)  # the successor could not be added
        return former

    def _successor_id(self, former: Member) -> int:
        becomes_voter = not former.is_learner or replaces_voter(former.id)
        hashes = (compute_member_id(former.peer_urls, f"{former.id:x}", attempt) for attempt in count())
        candidates = (replacement_id(one, becomes_voter=becomes_voter) for one in hashes)
        return next(one for one in candidates if not (self._members.knows(one) or self._members.is_removed(one)))
