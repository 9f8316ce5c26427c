"""The Standby RPC, through which `trioetcd standby` updates and promotes a standby cluster."""

from __future__ import annotations

from dataclasses import replace
from typing import cast
from zlib import crc32

from trioetcd.api.errors import ApiError, Code
from trioetcd.api.standby import Action, StandbyRequest, StandbyResponse
from trioetcd.node.calls import CallContext
from trioetcd.node.components import Components
from trioetcd.node.service.headers import Headers
from trioetcd.storage.internal_ops import StandbyUpdated
from trioetcd.storage.requests import RaftRequest
from trioetcd.storage.standby import NOT_STANDBY


class StandbyService:
    def __init__(self, *, components: Components, headers: Headers) -> None:
        self._components = components
        self._headers = headers

    async def control(self, request: StandbyRequest, context: CallContext) -> StandbyResponse:
        """Serve STATUS with a linearizable read, and propose other actions. Those fail unless this is a standby."""
        components, machine = self._components, self._components.machine
        if request.action not in list(Action):
            raise ApiError(Code.INVALID_ARGUMENT, f"etcdserver: unknown standby action {request.action}")
        if request.action == Action.STATUS or not machine.standby.active:
            await components.reads.wait_linearizable()
            components.authenticator.check_root(context)  # a new member may only now have learned that auth is enabled
        if request.action == Action.STATUS:
            return replace(machine.standby.status, header=self._headers.current())
        if not machine.standby.active:
            raise ApiError(*NOT_STANDBY)
        # The result of the check is replicated. Otherwise a member that is down would block a promotion.
        membership = crc32(repr(sorted(one.id for one in machine.members.members())).encode())
        if membership != machine.standby.status.membership:
            await components.known_requests.check(StandbyUpdated)
        op = StandbyUpdated(request=request, membership=membership)
        response = cast("StandbyResponse", await components.proposals.submit(RaftRequest(op)))
        self._headers.complete(response.header)
        return response
