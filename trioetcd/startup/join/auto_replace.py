"""Lets a member that has lost its data replace its former self (`--auto-replace`).

    empty member                                   any peer that has the flag
    1. list the members ─────────────────────────▶ confirms the quorum
    2. is the former self running? ──────────────▶ (every peer, and the member's own peer URL)
    3. remove it ────────────────────────────────▶ one entry removes it and names its successor
    4. add a learner ────────────────────────────▶ adds that successor
    5. start as the learner, and catch up
    6. request its own promotion, like a client of that learner

These are the steps of `member replace` for a member that is down (`replace.py`), sent to the peer port. The member can
be killed anywhere. Before step 5 its directory is still empty, so it starts again at step 1, and the cluster's record
of step 3 permits step 4 (`storage/vacancies.py`). If it finds a successor already, it replaces that one too, because
the successor may have acknowledged entries from a directory that is also lost. After step 5, its ID shows that it is to
be promoted.

Before each request, the member meets the peer (`peer/identity/meetings.py`). A stale name could otherwise lead it to a
twin cluster, where it would remove the member that has the same peer URL.

The empty directory never votes or acknowledges under an ID that has done so before, so Raft's guarantees hold.
"""

from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from http import HTTPStatus
from typing import Any

import trio

from trioetcd.api import messages as m
from trioetcd.api.errors import ApiError, Code
from trioetcd.client.errors import EtcdError, MemberNotFound, error_of
from trioetcd.config import MemberConfig, StartRefused, how_to_replace, urls_overlap
from trioetcd.config.advice import Command, advise, then
from trioetcd.log import Logger, Throttle, null_logger
from trioetcd.node.environment import Environment
from trioetcd.node.identity.statement import Meeting, Statement
from trioetcd.node.service.cluster import ClusterService
from trioetcd.peer.calls.remote import fetch_cluster
from trioetcd.peer.calls.replacement import ReplacementClient
from trioetcd.peer.errors import PeerFailure, PeerRefused
from trioetcd.peer.identity.meetings import Meetings, visiting
from trioetcd.peer.status import REPEAT_SECONDS
from trioetcd.peer.timeouts import PeerTimeouts
from trioetcd.startup.join.membership import (
    RETRY_SECONDS,
    Added,
    ChangeRefused,
    Report,
    add_learner,
    is_at,
    list_members,
    promote,
)
from trioetcd.startup.join.probes import answering_probes
from trioetcd.startup.join.replace import remove_if_down
from trioetcd.startup.rules.decision import Replacing
from trioetcd.startup.rules.joining import Joining, how_to_join
from trioetcd.storage.machine import StateMachine
from trioetcd.storage.members import Member
from trioetcd.storage.vacancies import is_replacement, replaces_voter
from trioetcd.util.stopping import until_stopped


async def replace_former_self(
    config: MemberConfig, environment: Environment, replacing: Replacing, stop: trio.Event
) -> Joining | None:
    """Begin or resume the replacement of the member at this peer URL, and return the learner to start as.

    The member list in `replacing` may be out of date, and only tells which peers to ask. Waits for a quorum until
    `stop` is set, and then returns None. Raises `StartRefused` if the former member is running, if the operator has
    removed it, or if no peer has the flag.
    """
    result: Joining | StartRefused | None = None
    async with (
        answering_probes(config, environment),
        visiting(config, environment) as meetings,
        until_stopped(stop),
    ):
        peers = _Peers(config, environment, meetings, replacing)
        try:
            result = _joining(replacing.cluster_id, await _replace(config, peers, replacing.former, environment.log))
        except StartRefused as refusal:  # raised outside the block, to avoid an ExceptionGroup
            result = refusal
    if isinstance(result, StartRefused):
        raise result
    return result


async def _replace(config: MemberConfig, peers: _Peers, former: Member | None, log: Logger) -> Added:
    urls, report = peers.own_urls, peers.report
    report("this member has no data; asking the other members to replace it")
    try:
        current = await list_members(peers)
        old = next((one for one in current if is_at(one, urls)), None)
        # Any other member at this URL was added by the operator, and is waiting for its first start.
        if old is not None and (old.name or is_replacement(old.ID) or (former is not None and former.id == old.ID)):
            await remove_if_down(
                peers, old, current, urls, is_running=lambda one: peers.require_down(one.ID), report=report
            )
        added = await add_learner(peers, urls, report)
    except MemberNotFound as error:
        raise StartRefused(
            advise(
                f"{config.name} was removed from its cluster or never added, because no member has {','.join(urls)}",
                then(": ", "to add it, ", how_to_join(config)),
            )
        ) from error
    except (ChangeRefused, EtcdError) as error:
        raise StartRefused(
            advise(f"{config.name} has no data in {config.data_dir}, and cannot be replaced: ", error)
        ) from error
    log.warning("this member was replaced; rejoining the cluster", member_id=f"{added.member.ID:x}")
    return added


def _joining(cluster_id: int, added: Added) -> Joining:
    members = {
        one.ID: Member(one.ID, one.name, tuple(one.peerURLs), tuple(one.clientURLs), one.isLearner)
        for one in added.members
    }
    return Joining(cluster_id=cluster_id, own=members[added.member.ID], members=tuple(members.values()))


def _reporter(log: Logger) -> Report:
    throttle = Throttle(interval_seconds=REPEAT_SECONDS, clock=trio.current_time)

    def report(line: str) -> None:
        if throttle.admit(line) is not None:
            log.warning(line)

    return report


def _why_not(peer: Statement | None) -> str:
    if peer is None:
        return "it does not respond"
    if peer.meeting is Meeting.NONE:
        return "it does not reach this process at this member's peer URL"
    return f"it is in cluster {peer.cluster_id:x}"


class _Peers:
    """The other members, as a `ClusterCaller` that tries them in turn until one has a quorum."""

    def __init__(
        self, config: MemberConfig, environment: Environment, meetings: Meetings, replacing: Replacing
    ) -> None:
        cluster_id, members, former, peer_urls = replacing
        self._config = config
        self._environment = environment
        self._meetings = meetings
        self._cluster_id = cluster_id
        self._former = former
        self.report = _reporter(environment.log)
        self.own_urls = list(peer_urls)
        self._timeouts = PeerTimeouts.of(config)
        self._client = ReplacementClient(
            dialer=environment.dialer, cluster_id=cluster_id, peer_urls=self.own_urls, timeouts=self._timeouts
        )
        self._urls = self._of_others([one.peer_urls for one in members])

    def _of_others(self, members: Sequence[Sequence[str]]) -> list[str]:
        return [url for urls in members if not urls_overlap(urls, self.own_urls) for url in urls]

    async def call(self, request: object) -> Any:
        while True:
            unsupported, unmet = 0, []
            for url in self._urls:
                peer = await self._meetings.meet(url, self.own_urls)
                if peer is None or peer.meeting is Meeting.NONE or peer.cluster_id != self._cluster_id:
                    self.report(f"cannot ask {url} for the replacement ({_why_not(peer)})")
                    unmet += [peer] if peer else []
                    continue
                try:
                    response = await self._client.call(url, request)
                except ApiError as error:
                    if error.code is not Code.UNAVAILABLE:
                        raise error_of(error.code, error.message) from error
                    self.report(f"waiting for the other members to have a stable quorum ({url}: {error.message})")
                except PeerFailure as failure:
                    if isinstance(failure, PeerRefused) and failure.status == HTTPStatus.NOT_FOUND:
                        unsupported += 1
                    else:
                        self.report(f"cannot ask {url} for the replacement ({failure})")
                else:
                    if isinstance(response, m.MemberListResponse):
                        self._urls = self._of_others([one.peerURLs for one in response.members])
                    self._urls.sort(key=url.__ne__)  # the next request need not wait for peers that are down
                    return response
            if unsupported == len(self._urls):
                raise ChangeRefused(
                    advise(
                        "no other member runs with --auto-replace",
                        then(". ", "Restart one with that flag"),
                        then("; ", "or, ", how_to_replace(self._config.name, self.own_urls)),
                    )
                )
            await self._check_unmet(unmet)
            await trio.sleep(RETRY_SECONDS)

    async def _check_unmet(self, peers: Sequence[Statement]) -> None:
        """Raise `ChangeRefused` if these peers, which respond but cannot be asked, show that waiting will not help."""
        for peer in peers:
            if peer.meeting is not Meeting.NONE and peer.has_quorum:
                raise ChangeRefused(
                    advise(
                        f"{peer.label} is in cluster {peer.cluster_id:x}, but the first peer to respond was in "
                        f"{self._cluster_id:x}",
                        then(". ", "Check that the members' names resolve correctly"),
                        then(", and ", "start this one again"),
                    )
                )
        if peers and self._former is not None:  # their calls may be reaching the former member
            await self.require_down(self._former.id)

    async def require_down(self, former_id: int) -> bool:
        """Return False once nobody sees the former member running, or raise `ChangeRefused`.

        Peers notice the loss of a host only after a timeout. Waiting longer than that would let a second process, which
        was started by mistake, take the member's place at its next restart.
        """
        deadline = trio.current_time() + self._timeouts.response_seconds
        while witnesses := await self._find_witnesses():
            if trio.current_time() > deadline:
                raise ChangeRefused(
                    advise(
                        f"member {former_id:x} is still running, according to {witnesses[0]}",
                        then(
                            ". ",
                            "To add a member, run ",
                            Command("trioetcd join", "OTHER-MEMBER-URL ..."),
                            " with another name and peer URL",
                        ),
                        then("; ", "to discard that member's data, stop it first"),
                    )
                )
            await trio.sleep(RETRY_SECONDS)
        return False

    async def _find_witnesses(self) -> list[str]:
        """Return the own URLs at which a member responds, and the peers that see the former member."""
        environment, witnesses = self._environment, []

        async def ask_own(url: str) -> None:
            seconds = self._timeouts.dial_seconds
            if await fetch_cluster(environment.dialer, [url], step_seconds=seconds, log=null_logger()) is not None:
                witnesses.append(url)

        async def ask_peer(url: str) -> None:
            with suppress(ApiError, PeerFailure):  # the peer that performs the removal checks for itself
                if await self._client.is_running(url):
                    witnesses.append(url)

        async with trio.open_nursery() as nursery:
            for url in (*self.own_urls, *self._urls):
                nursery.start_soon(ask_own if url in self.own_urls else ask_peer, url)
        return sorted(witnesses)


class OwnPromotion:
    """Gets a learner promoted that has replaced a voter, in this run or an earlier one.

    The request takes the route of a client's `member promote`, so the leader checks the learner's progress.
    """

    def __init__(
        self,
        *,
        member_id: int,
        machine: StateMachine,
        cluster: ClusterService,
        wait_published: Callable[[], Awaitable[None]],
        log: Logger,
    ) -> None:
        self._member_id = member_id
        self._machine = machine
        self._cluster = cluster
        self._wait_published = wait_published
        self._log = log
        self.is_done = trio.Event()

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Return once this member has the role of its former self, or has been removed."""
        task_status.started()
        if replaces_voter(self._member_id):
            await self._promote()
        self.is_done.set()

    async def _promote(self) -> None:
        await self._wait_published()
        if (own := self._machine.members.get(self._member_id)) is None or not own.is_learner:
            return
        try:
            await promote(self, own.id, _reporter(self._log))
        except ChangeRefused as error:
            self._log.warning(str(error))
        else:
            self._log.info("this member was promoted to voter", member_id=f"{own.id:x}")

    async def call(self, request: object) -> Any:
        assert isinstance(request, m.MemberPromoteRequest)
        try:
            return await self._cluster.promote(request.ID)
        except ApiError as error:
            raise error_of(error.code, error.message) from error
