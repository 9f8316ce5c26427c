"""The Standby RPC, through which `trioetcd standby` updates and promotes a standby cluster."""

from __future__ import annotations

from dataclasses import replace
from typing import Final, cast

from trioetcd.api.errors import ApiError, Code
from trioetcd.api.standby import Action, StandbyRequest, StandbyResponse
from trioetcd.node.calls import CallContext
from trioetcd.node.components import Components
from trioetcd.node.service.headers import Headers
from trioetcd.storage.history import encode_history
from trioetcd.storage.internal_ops import StandbyReset, StandbyUpdated
from trioetcd.storage.requests import RaftRequest
from trioetcd.storage.standby import NOT_STANDBY

_RESETS: Final = (Action.DEMOTE, Action.LOAD, Action.INSTALL)


class StandbyService:
    def __init__(self, *, components: Components, headers: Headers) -> None:
        self._components = components
        self._headers = headers

    async def control(self, request: StandbyRequest, context: CallContext) -> StandbyResponse:
        """Serve STATUS with a linearizable read, and propose other actions. All but DEMOTE require a standby."""
        components, machine = self._components, self._components.machine
        if request.action not in list(Action):
            raise ApiError(Code.INVALID_ARGUMENT, f"etcdserver: unknown standby action {request.action}")
        if request.action == Action.STATUS or not machine.standby.active:
            await components.reads.wait_linearizable()
            components.authenticator.check_root(context)  # a new member may only now have learned that auth is enabled
        if request.action == Action.STATUS:
            header, history = self._headers.current(), encode_history(machine.read_history())
            return replace(machine.standby.status, header=header, is_full=self._is_full, history=history)
        if not machine.standby.active and request.action != Action.DEMOTE:
            raise ApiError(*NOT_STANDBY)
        op: StandbyReset | StandbyUpdated
        if request.action in _RESETS:
            await components.known_requests.check(StandbyReset)
            op = StandbyReset(request=request)
        else:
            # The members' versions are not checked, because a member that is down must not block a promotion. One that
            # is too old to be part of a standby stops at this entry, which is safer than letting it serve.
            op = StandbyUpdated(request=request, membership=machine.standby.status.membership)
        response = cast("StandbyResponse", await components.proposals.submit(RaftRequest(op)))
        self._headers.complete(response.header)
        return response

    @property
    def _is_full(self) -> bool:
        machine, limit_bytes = self._components.machine, self._components.quota.limit_bytes
        is_measured = not machine.store.compaction.is_recovering
        return limit_bytes is not None and is_measured and machine.used_bytes >= limit_bytes
