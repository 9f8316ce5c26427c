"""The Lease service: grants and revocations go through the log, the time of leases is asked of the leader."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from functools import partial
from random import Random
from typing import Final, cast

import trio

from trioetcd.api import messages as m
from trioetcd.api.errors import ApiError, Code
from trioetcd.node.auth.authenticator import Authenticator
from trioetcd.node.calls import CallContext, WouldBlock, whole
from trioetcd.node.consensus.proposals import Proposals
from trioetcd.node.leader_calls import LeaderCalls
from trioetcd.node.lease_primary import LeasePrimary
from trioetcd.node.lessor import Lessor
from trioetcd.node.maintenance.quota import Quota
from trioetcd.node.parking import Waiter
from trioetcd.node.protocols import LeaseForwarder
from trioetcd.node.service.headers import Headers
from trioetcd.node.upkeep.leaderless import LeaderlessStreams

_KEYS_CHECKED_A_TURN: Final = 1_000
KEYS_LISTED_MAX: Final = 200_000
"""Limit for the keys listed with a lease: they are encoded in one step, of 80 ms for so many."""


class LeaseService:
    """Serves leases on every member; calls about their remaining time are forwarded to the leader."""

    def __init__(
        self,
        *,
        proposals: Proposals,
        headers: Headers,
        authenticator: Authenticator,
        random: Random,
        ttl_seconds_min: int,
        quota: Quota,
        leader_calls: LeaderCalls,
        lessor: Lessor,
        primary: LeasePrimary,
        forwarder: LeaseForwarder,
        leaderless: LeaderlessStreams,
    ) -> None:
        self._proposals = proposals
        self._headers = headers
        self._authenticator = authenticator
        self._random = random
        self._ttl_seconds_min = ttl_seconds_min
        self._quota = quota
        self._leader_calls = leader_calls
        self._lessor = lessor
        self._primary = primary
        self._forwarder = forwarder
        self._leaderless = leaderless

    async def lease_grant(self, request: m.LeaseGrantRequest, context: CallContext) -> m.LeaseGrantResponse:
        """Grant a lease; ID 0 lets the member choose one. A time to live below the minimum is raised to it."""
        if self._quota.is_tight:
            await self._quota.admit(request)
        return await whole(partial(self.begin_grant, has_room=True), self.finish_grant, request, context)

    def begin_grant(
        self, request: m.LeaseGrantRequest, context: CallContext, waiter: Waiter, *, has_room: bool = False
    ) -> bool:
        """The first step of `lease_grant`."""
        if not has_room and self._quota.is_tight:
            raise WouldBlock("whether there is room is asked of the disk")
        granted = m.LeaseGrantRequest(
            TTL=max(request.TTL, self._ttl_seconds_min), ID=request.ID or self._random.getrandbits(63) or 1
        )
        self._proposals.enqueue(self._authenticator.request(granted, context), waiter)
        return True

    def finish_grant(
        self, _: m.LeaseGrantRequest, __: CallContext, response: m.LeaseGrantResponse
    ) -> m.LeaseGrantResponse:
        """The second step of `lease_grant`."""
        self._headers.complete(response.header)
        return response

    async def lease_revoke(self, request: m.LeaseRevokeRequest, context: CallContext) -> m.LeaseRevokeResponse:
        """Revoke a lease and delete its keys, in one revision."""
        response = cast(
            "m.LeaseRevokeResponse", await self._proposals.submit(self._authenticator.request(request, context))
        )
        self._headers.complete(response.header)
        return response

    async def lease_keep_alive(self, request: m.LeaseKeepAliveRequest, _: CallContext) -> m.LeaseKeepAliveResponse:
        """Renew a lease and return its TTL; 0: there is no such lease (any more).

        Success means that the lease was there after the request had come, at the revision of the header or later.
        """
        header = self._headers.current()
        ttl = self._primary.keep_alive_now(request.ID)
        if ttl is None:
            await self._primary.refuse_on_standby()
            ttl = await self._leader_calls.ask(
                lambda: self._primary.keep_alive(request.ID),
                lambda leader: self._forwarder.keep_alive(leader, request.ID),
            )
        return m.LeaseKeepAliveResponse(header=header, ID=request.ID, TTL=ttl)

    def begin_keep_alive(self, request: m.LeaseKeepAliveRequest, _: CallContext, waiter: Waiter) -> bool:
        """The first step of `lease_keep_alive`, which renews the lease if that needs no wait."""
        ttl = self._primary.keep_alive_now(request.ID)
        if ttl is None:
            raise WouldBlock("the lease, or the leadership of this member, has to be looked into")
        waiter.wake(ttl)
        return True

    def finish_keep_alive(self, request: m.LeaseKeepAliveRequest, _: CallContext, ttl: int) -> m.LeaseKeepAliveResponse:
        """The second step of `lease_keep_alive`."""
        return m.LeaseKeepAliveResponse(header=self._headers.current(), ID=request.ID, TTL=ttl)

    def following(self, context: CallContext, end: Callable[[], None]) -> AbstractContextManager[None]:
        """Have `end` called, within the block of a stream that asked for a leader, once it has to end."""
        return self._leaderless.following(end) if context.require_leader else nullcontext()

    async def lease_time_to_live(
        self, request: m.LeaseTimeToLiveRequest, context: CallContext
    ) -> m.LeaseTimeToLiveResponse:
        """Return the remaining time of a lease, and with `keys` the attached keys; TTL -1: there is no such lease."""
        if request.keys and (count := self._lessor.key_count(request.ID)) > KEYS_LISTED_MAX:
            raise ApiError(
                Code.RESOURCE_EXHAUSTED,
                f"etcdserver: the keys of a lease are listed up to {KEYS_LISTED_MAX}, and this one has {count}: "
                "read them by their ranges, which say what lease each is on",
            )
        await self._primary.refuse_on_standby()
        response = await self._leader_calls.ask(
            lambda: self._primary.time_to_live(request),
            lambda leader: self._forwarder.time_to_live(leader, request),
        )
        if self._authenticator.is_on():  # the leader may know of more than this member had when it let the call in
            for count, key in enumerate(response.keys, start=1):
                self._authenticator.check(context, m.RangeRequest(key=key))
                if not count % _KEYS_CHECKED_A_TURN:
                    await trio.lowlevel.checkpoint()
        response.header = self._headers.current()
        return response

    async def lease_leases(self, request: m.LeaseLeasesRequest, context: CallContext) -> m.LeaseLeasesResponse:
        """List the leases of this member's state; on the leader, what expires first is first."""
        self._authenticator.check(context, request)
        leases = [m.LeaseStatus(ID=one) for one in self._lessor.lease_ids()]
        return m.LeaseLeasesResponse(header=self._headers.current(), leases=leases)
