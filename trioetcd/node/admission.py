"""Admission: the checks that every client call passes before its service sees it, in this order.

1. The state of the member: a learner serves little, and a call that asks for a leader (`hasleader`) needs one.
2. The rule of the RPC (`auth.rules`), while auth is on. While it is off that costs one look.

Front ends get the methods of services here and nowhere else (`Services.method`), so no service can forget to ask. What
the member does for itself (health, peers, the calls that locks and elections are made of) asks the services directly.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, AsyncIterator, Callable
from contextlib import aclosing, asynccontextmanager
from typing import Any, Final

import trio

from trioetcd.api import messages as m
from trioetcd.api.errors import ApiError, ErrorKind
from trioetcd.api.services import Rpc
from trioetcd.node.auth.authenticator import Authenticator
from trioetcd.node.auth.rules import RULES, Rule
from trioetcd.node.calls import CallContext, TwoSteps, WouldBlock, peer_urls_of
from trioetcd.node.consensus.leadership import Leadership
from trioetcd.node.membership import MembershipView
from trioetcd.node.parking import Waiter

Method = Callable[..., Any]
"""A method of a service. For a unary RPC it is a coroutine function of request and context; for one that streams
answers an async generator function of the same; `Watch` opens its sessions with the context alone, as a context
manager."""

_CHECKED_FIRST: Final[dict[str, Callable[[Any], object]]] = {"/etcdserverpb.Cluster/MemberAdd": peer_urls_of}
"""Checks of the request itself that come before the caller's; all other errors are shown to permitted callers only."""


def _learner_serves(request: object) -> bool:
    match request:
        case m.StatusRequest() | m.SnapshotRequest():
            return True
        case m.RangeRequest():
            return request.serializable
        case _:
            return False


class Admission:
    """Wraps the methods of services in the checks that all calls have in common."""

    def __init__(
        self,
        *,
        authenticator: Authenticator,
        leadership: Leadership,
        membership: MembershipView,
        election_timeout_seconds: float,
    ) -> None:
        self._authenticator = authenticator
        self._leadership = leadership
        self._membership = membership
        self._election_seconds_max = 2 * election_timeout_seconds  # the longest randomized timeout

    def protect(self, rpc: Rpc, method: Method) -> Method:
        """Wrap a method in the checks. An RPC without a rule is always refused."""
        rule = RULES.get(rpc.grpc_path)
        if rpc.name == "Watch":
            return self._session(rule, method)
        if rpc.server_streaming and not rpc.client_streaming:
            return self._stream(rule, method)
        return self._unary(rpc, rule, method)

    def protect_steps(self, rpc: Rpc, steps: TwoSteps) -> TwoSteps:
        """Put the checks before the two steps of a method. `WouldBlock` leaves a call to the method of `protect`.

        A read is decided by its second step, in the turn in which it is answered.
        """
        rule, begin = RULES.get(rpc.grpc_path), steps.begin
        is_decided_before = rule not in (Rule.READ, Rule.APPLY)
        authenticator, leadership, membership = self._authenticator, self._leadership, self._membership

        def begin_admitted(request: object, context: CallContext, waiter: Waiter) -> bool:
            if membership.is_learner or (context.require_leader and not leadership.has_leader):
                raise WouldBlock("whether this call is admitted takes more than a glance")
            if authenticator.machine.auth.enabled:
                if not authenticator.is_known(context):
                    raise WouldBlock("the entry that grants the token is not applied here yet")
                if is_decided_before:
                    self._check_rule(rule, request, context)
            return begin(request, context, waiter)

        def refuse(_: object, __: CallContext, ___: Waiter) -> bool:
            raise WouldBlock("an RPC without a rule is refused by `protect`")

        if rule is None:
            return TwoSteps(refuse, steps.finish)
        return TwoSteps(begin_admitted, steps.finish)

    def _unary(self, rpc: Rpc, rule: Rule | None, method: Method) -> Method:
        authenticator = self._authenticator
        check_first = _CHECKED_FIRST.get(rpc.grpc_path)

        async def admitted(request: object, context: CallContext) -> object:
            await self._check_member(request, context)
            if rule is not None and (rule is Rule.OPEN or not authenticator.is_on()):
                return await method(request, context)
            if check_first is not None:
                check_first(request)
            await self._check_caller(rule, request, context)
            response = await method(request, context)
            if rule is Rule.READ:
                authenticator.check(context, request)
            return response

        return admitted

    def _stream(self, rule: Rule | None, method: Method) -> Method:
        async def admitted(request: object, context: CallContext) -> AsyncGenerator[object, None]:
            await self._check_member(request, context)
            await self._check_caller(rule, request, context)
            async with aclosing(method(request, context)) as answers:
                async for answer in answers:
                    yield answer

        return admitted

    def _session(self, rule: Rule | None, open_session: Method) -> Method:
        @asynccontextmanager
        async def admitted(context: CallContext) -> AsyncIterator[Any]:
            await self._check_member(None, context)
            await self._check_caller(rule, None, context)
            async with open_session(context) as session:
                yield session

        return admitted

    async def _check_member(self, request: object, context: CallContext) -> None:
        """Refuse calls that a learner does not serve, and calls that require a leader while there is none."""
        if self._membership.is_learner and not _learner_serves(request):
            raise ApiError.of(ErrorKind.NOT_SUPPORTED_FOR_LEARNER)
        if context.require_leader and not self._leadership.has_leader:
            await self._wait_for_election()

    async def _wait_for_election(self) -> None:
        """Wait out a recent loss of the leader, because kube-apiserver discards its watch cache on "no leader"."""
        leadership = self._leadership
        with trio.move_on_at(leadership.lost_at + self._election_seconds_max):
            while not leadership.has_leader:
                await leadership.changed.wait()
            return
        raise ApiError.of(ErrorKind.NO_LEADER)

    async def _check_caller(self, rule: Rule | None, request: object, context: CallContext) -> None:
        await self._authenticator.wait_known(context)
        self._check_rule(rule, request, context)

    def _check_rule(self, rule: Rule | None, request: object, context: CallContext) -> None:
        """Apply the parts of a rule that are decided before the service sees the call."""
        authenticator = self._authenticator
        if rule is Rule.USER:
            authenticator.check_user(context)
        elif rule is Rule.ROOT:
            authenticator.check_root(context)
        elif rule is Rule.BEFORE:
            authenticator.check(context, request)
        elif rule is None:
            raise ApiError.of(ErrorKind.PERMISSION_DENIED)
