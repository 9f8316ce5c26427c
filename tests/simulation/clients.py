"""Connections over gRPC, JSON and the proxy. Every response is checked against the model when it arrives."""

import math
from collections import Counter
from collections.abc import Callable, Sequence
from random import Random
from typing import Any, NamedTuple

import trio

from tests.simulation.direct import direct_channel
from tests.simulation.health import Health, compaction_seconds
from tests.simulation.model import ACCESS_CHANGES, GUEST, WRITES, Model, Outcome, parts_of, puts_of, summarize
from tests.simulation.world import TIGHT_QUOTA_BYTES, World
from tests.tools.proxy.rig import PROXY_URL
from trioetcd.api import messages as m
from trioetcd.api.errors import Code, ErrorKind
from trioetcd.client import DeadlineExceeded, EtcdError, Unavailable
from trioetcd.client.client import open_channel
from trioetcd.client.transport.auth_session import STALE_TOKEN
from trioetcd.client.transport.channel import Channel
from trioetcd.client.transport.methods import METHODS
from trioetcd.frontend.keep_alive_call import retry_pause_seconds
from trioetcd.node.consensus.proposals import DROPPED
from trioetcd.node.service.kv import CATCH_UP_SECONDS
from trioetcd.testing.cluster import MemoryCluster
from trioetcd.testing.member import MemoryMember

PASSWORD = "password"
TIMEOUT_SECONDS = 5
_KV = (m.RangeRequest, *WRITES)
_GROWING = (m.LeaseGrantRequest, m.LockRequest, m.CampaignRequest, m.ProclaimRequest)
_TIMED = (*_KV, m.LeaseGrantRequest, m.LeaseKeepAliveRequest)
_OUTAGE_MESSAGES = {
    *(DROPPED[1], ErrorKind.NOT_SUPPORTED_FOR_LEARNER.message, ErrorKind.REQUEST_TOO_MANY_REQUESTS.message),
    # Locks and elections report these with another code.
    *(kind.message for kind in ErrorKind if kind.value[0] in (Code.UNAVAILABLE, Code.DEADLINE_EXCEEDED)),
}


class Route(NamedTuple):
    url: str
    transport: str = "grpc"
    user: str = "root"
    host: str = "client"


class _Start(NamedTuple):
    """The state when a request was sent."""

    time: float
    revision: int  # the highest in any linearizable response
    visible_revision: int  # the highest that any member has applied, and so could return to a serializable read
    compacted: int  # the highest that any member has applied
    outcomes: int
    leases: frozenset[int]
    pending_leases: frozenset[int]
    grants: int
    access_changes: int  # acknowledged so far
    auth_revision: int  # the highest that any member has applied
    members_changed_at: int  # likewise


class Clients:
    def __init__(self, world: World, cluster: MemoryCluster, model: Model, health: Health) -> None:
        self.counts: Counter[str] = Counter()
        self.revision = 1
        self.impatient_share = 0.0  # of the calls, which their clients cancel almost immediately
        self._access_changes = 0
        self._world = world
        self._cluster = cluster
        self._model = model
        self._health = health
        self._random = Random(f"{world.seed} clients")

    def connect_in(self, nursery: trio.Nursery) -> None:
        """Hold new connections in `nursery`, and forget the earlier ones."""
        self._nursery = nursery
        self._channels: dict[Route, Channel] = {}

    def route(self, member: MemoryMember | None = None) -> Route:
        if member is None and self._world.has_proxy and self._random.random() < 0.4:
            return Route(PROXY_URL)
        if member is None:
            member = self._random.choice(self._cluster.members) if self._random.random() < 0.1 else self.voter()
        return Route(member.client_url, self._random.choice(["grpc", "grpc", "json"]))

    def is_voter(self, member: MemoryMember) -> bool:
        return member.client_url not in self._health.learner_urls

    def voter(self, preferred: Sequence[MemoryMember] = ()) -> MemoryMember:
        """Choose a voter, if possible a preferred or at least a running one."""
        choices = ([*filter(self.is_voter, one)] for one in (preferred, self._cluster.running, self._cluster.members))
        return self._random.choice(next(filter(None, choices)))

    def voter_route(self) -> Route:
        return self.route(self.voter())

    async def channel(self, route: Route) -> Channel:
        if self._world.is_storm:
            route = route._replace(transport="direct")
            if route not in self._channels:
                self._channels[route] = direct_channel(self._cluster, route.url, self._credentials(route), self._random)
        elif route not in self._channels:
            self._channels[route] = await self._nursery.start(self._hold_channel, route)
        return self._channels[route]

    def _credentials(self, route: Route) -> tuple[str, str] | None:
        return (route.user, PASSWORD) if self._world.has_auth else None

    async def _hold_channel(self, route: Route, *, task_status: trio.TaskStatus[Channel]) -> None:
        async with open_channel(
            route.url.split(","),
            credentials=self._credentials(route),
            open_stream=lambda endpoint: self._cluster.network.dial(route.host, endpoint.url),
            transport=route.transport,
            retry_seconds=0,
            random=self._random,
        ) as channel:
            task_status.started(channel)
            await trio.sleep_forever()

    async def call(self, request: Any, route: Route | None = None, *, timeout_seconds: float = TIMEOUT_SECONDS) -> Any:
        """Send a request and check the result. Return the response, or None after an error."""
        route = route or self.route()
        channel = await self.channel(route)
        start = self._start()
        access_changes = len(self._model.guest_access) - 1
        if self.impatient_share and self._random.random() < self.impatient_share:
            timeout_seconds = self._random.choice([0.02, 0.2]) * self._random.random()
        try:
            with trio.fail_after(timeout_seconds):
                response = await channel.call(request, METHODS[type(request)].response)
        except (EtcdError, trio.TooSlowError) as error:
            self.counts["failed" if _is_outage(error) else "refused"] += 1
            if _is_outage(error):
                self._check_latency(request, route, start, error)
            elif error.message == ErrorKind.NO_SPACE.message:
                self._check_no_space(request, route, start)
            elif error.message in STALE_TOKEN:
                self._check_new_token(request, route, start, error)
            elif isinstance(request, _KV):
                self._check_refusal(request, route, start, error)
            return None
        self.counts["proxy" if route.url == PROXY_URL else route.transport] += 1
        self._check_latency(request, route, start, response)
        if isinstance(request, _TIMED) and not getattr(request, "serializable", False):
            assert not self._health.is_unpromoted(route.url), (
                f"a learner served a request that only voters may serve: {request}"
            )
        if isinstance(request, _KV):
            self._check_response(request, route, start, response)
        elif isinstance(request, m.LeaseGrantRequest | m.LeaseKeepAliveRequest | m.LeaseTimeToLiveRequest):
            self._check_lease(request, start, response)
        elif isinstance(request, ACCESS_CHANGES):
            self._access_changes = max(self._access_changes, access_changes + 1)
        else:
            assert self._is_current(request, start, response), f"a response was wrong or stale: {request}: {response}"
        return response

    def _is_current(self, request: object, start: _Start, response: Any) -> bool:
        """Return whether a read of users, roles or members shows a state that existed during the request."""
        accesses = self._model.guest_access[start.access_changes :]
        match request:
            case m.AuthStatusRequest():
                return response.authRevision >= start.auth_revision
            case m.AuthUserGetRequest():
                return (GUEST in response.roles) in [access.has_role for access in accesses]
            case m.AuthRoleGetRequest():
                return {(one.key, one.range_end): one.permType for one in response.perm} in [a.grants for a in accesses]
            case m.MemberListRequest(linearizable=True):
                states = [one for index, one in self._model.memberships.items() if index >= start.members_changed_at]
                return {(one.ID, one.isLearner) for one in response.members} in states
        return True

    def _start(self) -> _Start:
        machines = [member.parts.machine for member in self._cluster.running]
        stores = [machine.store for machine in machines]
        leases = frozenset(self._model.leases)
        # A single member serves its applied state. Grants and revocations that are only committed are still pending.
        pending = [leases ^ one.leases.all.keys() for one in machines if len(one.members.members()) == 1]
        return _Start(
            time=trio.current_time(),
            revision=self.revision,
            visible_revision=max([self.revision, *(store.revision for store in stores)]),
            compacted=max([0, *(store.compact_revision for store in stores)]),
            outcomes=len(self._model.outcomes),
            access_changes=self._access_changes,
            auth_revision=max([0, *(machine.auth.revision for machine in machines)]),
            members_changed_at=max([0, *(machine.members.changed_at for machine in machines)]),
            leases=leases,
            pending_leases=frozenset().union(*pending),
            grants=self._model.grants,
        )

    async def expect_refusal(
        self,
        request: Any,
        kind: ErrorKind,
        route: Route | None = None,
        *,
        token: str | None = None,
        unless: Callable[[], bool] = lambda: False,
    ) -> bool:
        """Send a request that must fail with this error, `unless` its reason has ended by then.

        `token` replaces the route's credentials. Return False if an outage or `unless` left the question open.
        """
        channel = await self.channel(route or self.route())
        if token is not None:
            channel = channel.with_token(token)
        try:
            with trio.fail_after(TIMEOUT_SECONDS):
                await channel.call(request, METHODS[type(request)].response)
        except (EtcdError, trio.TooSlowError) as error:
            expected = kind.message, *STALE_TOKEN, *self._alarm_errors()
            if not (_is_outage(error) or error.message in expected or unless()):
                raise AssertionError(f"a request failed with the wrong error: {request}: {error!r}") from error
            self.counts["refused"] += 1
            return not _is_outage(error)
        assert unless(), f"a request was not refused: {request}: expected {kind.message}"
        return False

    def _alarm_errors(self) -> list[str]:
        """Return the errors that may take precedence over the reason for a refusal."""
        return [ErrorKind.NO_SPACE.message, ErrorKind.CORRUPT.message] if self._model.has_had_alarm else []

    def _check_no_space(self, request: Any, route: Route, start: _Start) -> None:
        """The member's view of the alarm may be stale, and during faults it may have failed to raise the alarm."""
        self.counts["no space"] += 1
        if self._health.deadline(route.url, start.time) is not None:
            is_full = self._model.no_space_until > start.time - self._health.bound_seconds
        else:
            is_full = self._model.has_had_alarm or self._world.settings["quota_backend_bytes"] == TIGHT_QUOTA_BYTES
        grows = puts_of(request) or isinstance(request, _GROWING)
        assert is_full and grows, f"a request was wrongly refused for lack of space: {request}"  # noqa: PT018

    def _check_new_token(self, request: Any, route: Route, start: _Start, error: EtcdError) -> None:
        """A channel reports a stale token only after it has logged in again, so the token is newer than the call."""
        ttl_seconds = self._world.settings.get("auth_token_ttl_seconds", math.inf)
        may_have_expired = trio.current_time() - start.time >= ttl_seconds
        is_revoked = self._start().auth_revision != start.auth_revision
        assert may_have_expired or is_revoked or not self._health.has_kept_tokens(route.url, start.time), (
            f"a member rejected the token that it had just issued: {request} to {route}: {error!r}"
        )

    def _check_lease(self, request: Any, start: _Start, response: Any) -> None:
        model = self._model
        is_pending = response.ID in start.pending_leases
        existed = response.ID in start.leases or is_pending or model.grant_numbers.get(response.ID, 0) > start.grants
        if isinstance(request, m.LeaseTimeToLiveRequest) and response.grantedTTL:
            assert response.grantedTTL == model.leases.get(request.ID, response.grantedTTL), (
                f"LeaseTimeToLive returned the wrong granted TTL: {response}"
            )
            keys = [model.keys_of(request.ID, revision) for revision in range(start.revision, model.revision + 1)]
            assert sorted(response.keys) in keys, f"a lease has the wrong keys: expected one of {keys}, got {response}"
            assert existed and 0 <= response.TTL <= response.grantedTTL, f"wrong time to live: {response}"  # noqa: PT018
        elif response.TTL > 0:
            assert model.leases.get(response.ID, response.TTL) == response.TTL, (
                f"a lease response has the wrong TTL: {response}"
            )
            assert existed or not isinstance(request, m.LeaseKeepAliveRequest), (
                f"a revoked lease was renewed: {response}"
            )
            model.promise(response.ID, start.time + response.TTL)
        else:
            is_regranted = model.grant_numbers.get(request.ID, 0) > start.grants
            assert request.ID not in model.leases or is_regranted or is_pending, (
                f"a live lease was reported as gone: {request}"
            )

    def _check_latency(self, request: object, route: Route, start: _Start, result: object) -> None:
        error = result if isinstance(result, Exception) else None
        extra_seconds = 0.5 * isinstance(request, m.LeaseKeepAliveRequest)  # it may wait for a revocation
        if isinstance(request, m.CompactionRequest) and request.physical:
            extra_seconds = compaction_seconds(self._world, self._model)
        # The renewal of an expired lease is blocked at first, and forwarded again after its revocation.
        has_ended = isinstance(result, m.LeaseKeepAliveResponse) and result.TTL == 0 and result.ID in start.leases
        if has_ended and route.url == PROXY_URL:  # the proxy pauses between its checks for the member's response
            extra_seconds += retry_pause_seconds(extra_seconds)
        deadline = self._health.deadline(route.url, start.time, extra_seconds, forwardings=1 + has_ended)
        if (
            isinstance(error, EtcdError)
            and ErrorKind.TIMEOUT.message in error.message
            and not isinstance(request, m.RangeRequest)
            and self._health.has_received_snapshot(route.url, start.time)
        ):
            return  # a snapshot hides whether a write was applied
        if deadline is not None and isinstance(request, _TIMED):
            self.counts["with a latency bound"] += 1
            if isinstance(error, EtcdError) or trio.current_time() > deadline:
                raise AssertionError(
                    f"a healthy quorum did not serve a request in time: {type(request).__name__} to {route} "
                    f"from {start.time:.3f} to {trio.current_time():.3f}, {error=}; {self._cluster.describe()}"
                )

    def _check_response(self, request: Any, route: Route, start: _Start, response: Any) -> None:
        revision, result = response.header.revision, summarize(response)
        if _is_write(request):
            if not self._is_overtaken(request, start):
                self._find_outcome(Outcome(request, (revision, result)), start)
        else:
            is_serializable = getattr(request, "serializable", False)
            expected = self._model.read(request, revision, 0 if is_serializable else start.compacted)
            assert result == expected, (
                f"a read returned wrong data: {request} at revision {revision}: expected {expected}, got {result}"
            )
            if is_serializable:
                return
            if route.user == GUEST:
                assert any(self.permissions(request, start.access_changes)), (
                    f"a read succeeded without permission: {request}"
                )
        oldest = start.visible_revision
        assert revision >= oldest, f"a response was stale: {route}: expected revision >= {oldest}, got {revision}"
        self.revision = max(self.revision, revision)

    def _is_overtaken(self, request: Any, start: _Start) -> bool:
        """Return whether a compaction had no effect, because a member had already done as much by itself."""
        return (
            isinstance(request, m.CompactionRequest)
            and 0 < request.revision <= self._model.compacted_automatically
            and Outcome(request, ErrorKind.COMPACTED.message) in self._model.outcomes[start.outcomes :]
        )

    def _check_refusal(self, request: Any, route: Route, start: _Start, error: EtcdError) -> None:
        if _is_write(request):
            is_denial = route.user == GUEST and error.message == ErrorKind.PERMISSION_DENIED.message
            # A member denies most writes before they enter the log.
            if not (is_denial and self._model.may_deny_guest(request, start.access_changes, start.revision)):
                self._find_outcome(Outcome(request, error.message), start)
            return
        revision = getattr(request, "revision", 0)
        has_waited = trio.current_time() - start.time >= CATCH_UP_SECONDS - 1e-6
        could_not_catch_up = has_waited and getattr(request, "serializable", False)
        is_justified = {
            ErrorKind.PERMISSION_DENIED.message: route.user == GUEST
            and not all(self.permissions(request, start.access_changes)),
            ErrorKind.COMPACTED.message: 0 < revision < self._model.compacted,
            ErrorKind.FUTURE_REV.message: revision > start.visible_revision or could_not_catch_up,
        }.get(error.message)
        assert is_justified, f"a read was wrongly refused: {request} to {route}: {error!r}"

    def permissions(self, request: Any, access_changes: int) -> list[bool]:
        """Return whether the guest could make a request, for each state since the given number of changes."""
        return [access.permits(request) for access in self._model.guest_access[access_changes:]]

    def _find_outcome(self, outcome: Outcome, start: _Start) -> None:
        """Check that a write was committed, with this result, between its request and its response."""
        outcomes = self._model.outcomes
        candidates = [one for one in outcomes[start.outcomes :] if one.request == outcome.request]
        assert outcome in candidates, (
            f"a write response matches no committed result: expected one of {candidates}, got {outcome}"
        )


def _is_outage(error: Exception) -> bool:
    if isinstance(error, Unavailable | DeadlineExceeded | trio.TooSlowError):
        return True
    return error.message in _OUTAGE_MESSAGES


def _is_write(request: object) -> bool:
    return any(isinstance(part, WRITES) for part in parts_of(request))
