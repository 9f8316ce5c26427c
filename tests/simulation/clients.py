"""Connections over gRPC, JSON and the proxy. Every response is checked against the model when it arrives."""

from __future__ import annotations

from collections import Counter
from random import Random
from typing import Any, NamedTuple

import trio

from tests.proxy.rig import PROXY_URL
from tests.simulation.health import Health
from tests.simulation.model import ACCESS_CHANGES, GUEST, WRITES, Model, Outcome, parts_of, summarize
from tests.simulation.world import World
from trioetcd.api import messages as m
from trioetcd.api.errors import ErrorKind
from trioetcd.client import DeadlineExceeded, EtcdError, Unavailable
from trioetcd.client.client import open_channel
from trioetcd.client.transport.channel import STALE_TOKEN, Channel
from trioetcd.client.transport.methods import METHODS
from trioetcd.node.background import compaction
from trioetcd.node.consensus.proposals import DROPPED
from trioetcd.testing.cluster import MemoryCluster
from trioetcd.testing.member import MemoryMember

PASSWORD = "password"
TIMEOUT_SECONDS = 5
_KV = (m.RangeRequest, *WRITES)
_TIMED = (*_KV, m.LeaseGrantRequest, m.LeaseKeepAliveRequest)


class Route(NamedTuple):
    url: str
    transport: str = "grpc"
    user: str = "root"
    host: str = "client"


class _Start(NamedTuple):
    """The state when a request was sent."""

    time: float
    revision: int  # the highest in any linearizable response
    compacted: int  # the highest acknowledged compaction
    outcomes: int
    access_changes: int  # acknowledged so far


class Clients:
    def __init__(
        self, world: World, cluster: MemoryCluster, model: Model, health: Health, nursery: trio.Nursery
    ) -> None:
        self.counts: Counter[str] = Counter()
        self.revision = 1
        self._compacted = 0
        self._access_changes = 0
        self._world = world
        self._cluster = cluster
        self._model = model
        self._health = health
        self._nursery = nursery
        self._random = Random(f"{world.seed} clients")
        self._channels: dict[Route, Channel] = {}

    def route(self, member: MemoryMember | None = None) -> Route:
        if member is None and self._world.has_proxy and self._random.random() < 0.4:
            return Route(PROXY_URL)
        member = member or self._random.choice(self._cluster.running or self._cluster.members)
        return Route(member.client_url, self._random.choice(["grpc", "grpc", "json"]))

    async def channel(self, route: Route) -> Channel:
        if route not in self._channels:
            self._channels[route] = await self._nursery.start(self._hold_channel, route)
        return self._channels[route]

    async def _hold_channel(self, route: Route, *, task_status: trio.TaskStatus[Channel]) -> None:
        async with open_channel(
            route.url.split(","),
            credentials=(route.user, PASSWORD) if self._world.has_auth else None,
            open_stream=lambda endpoint: self._cluster.network.dial(route.host, endpoint.url),
            transport=route.transport,
            retry_seconds=0,
            random=self._random,
        ) as channel:
            task_status.started(channel)
            await trio.sleep_forever()

    async def call(self, request: Any, route: Route | None = None) -> Any:
        """Send a request and check the result. Return the response, or None after an error."""
        route = route or self.route()
        channel = await self.channel(route)
        start = _Start(
            trio.current_time(), self.revision, self._compacted, len(self._model.outcomes), self._access_changes
        )
        access_changes = len(self._model.guest_access) - 1
        try:
            with trio.fail_after(TIMEOUT_SECONDS):
                response = await channel.call(request, METHODS[type(request)].response)
        except (EtcdError, trio.TooSlowError) as error:
            self.counts["failed" if _is_outage(error) else "refused"] += 1
            if _is_outage(error):
                self._check_latency(request, route, start, error)
            elif isinstance(request, _KV) and error.message not in STALE_TOKEN:
                self._check_refusal(request, route, start, error)
            return None
        self.counts["proxy" if route.url == PROXY_URL else route.transport] += 1
        self._check_latency(request, route, start, None)
        if isinstance(request, _KV):
            self._check_response(request, route, start, response)
        elif isinstance(request, m.LeaseGrantRequest | m.LeaseKeepAliveRequest | m.LeaseTimeToLiveRequest):
            self._check_lease(request, start, response)
        elif isinstance(request, ACCESS_CHANGES):
            self._access_changes = max(self._access_changes, access_changes + 1)
        return response

    async def expect_refusal(
        self, request: Any, kind: ErrorKind, route: Route | None = None, *, token: str | None = None
    ) -> None:
        """Send a request that must fail with this error. `token` replaces the route's credentials."""
        channel = await self.channel(route or self.route())
        if token is not None:
            channel = channel.with_token(token)
        try:
            with trio.fail_after(TIMEOUT_SECONDS):
                await channel.call(request, METHODS[type(request)].response)
        except (EtcdError, trio.TooSlowError) as error:
            if not (_is_outage(error) or error.message in (kind.message, *STALE_TOKEN)):
                raise AssertionError(f"a request failed with the wrong error: {request}: {error!r}") from error
            self.counts["refused"] += 1
        else:
            raise AssertionError(f"a request was not refused: {request}: expected {kind.message}")

    def _check_lease(self, request: Any, start: _Start, response: Any) -> None:
        model = self._model
        if isinstance(request, m.LeaseTimeToLiveRequest) and response.grantedTTL:
            assert response.grantedTTL == model.leases.get(request.ID, response.grantedTTL), f"wrong TTL: {response}"
            keys = [model.keys_of(request.ID, revision) for revision in range(start.revision, model.revision + 1)]
            assert sorted(response.keys) in keys, f"a lease lists the wrong keys: {response}, not any of {keys}"
        elif response.TTL > 0:
            assert model.leases.get(response.ID, response.TTL) == response.TTL, f"wrong TTL: {response}"
            model.promise(response.ID, start.time + response.TTL)
        else:
            assert request.ID not in model.leases, f"a live lease was reported as gone: {request}"

    def _check_latency(self, request: object, route: Route, start: _Start, error: Exception | None) -> None:
        deadline = self._health.deadline(route.url, start.time)
        if deadline is not None and isinstance(request, _TIMED):
            self.counts["with a latency bound"] += 1
            if isinstance(request, m.LeaseKeepAliveRequest):
                deadline += 0.5  # renewing an expired lease waits for its revocation
            if isinstance(request, m.CompactionRequest) and request.physical:
                # Compaction pauses after each slice, which may be one record. It passes over them up to four times.
                deadline += 4 * len(self._model.events) * compaction.PAUSE_SECONDS
            if isinstance(error, EtcdError) or trio.current_time() > deadline:
                raise AssertionError(
                    f"a healthy quorum did not serve a request in time: {type(request).__name__} to {route} "
                    f"from {start.time:.3f} to {trio.current_time():.3f}, {error=}; {self._cluster.describe()}"
                )

    def _check_response(self, request: Any, route: Route, start: _Start, response: Any) -> None:
        revision, result = response.header.revision, summarize(response)
        if _is_write(request):
            self._find_outcome(Outcome(request, (revision, result)), start)
            if isinstance(request, m.CompactionRequest):
                self._compacted = max(self._compacted, request.revision)
        else:
            is_serializable = getattr(request, "serializable", False)
            expected = self._model.read(request, revision, 0 if is_serializable else start.compacted)
            assert result == expected, f"a read returned wrong data: {request} at {revision}: {result}, not {expected}"
            if is_serializable:
                return
            if route.user == GUEST:
                assert any(self.permissions(request, start.access_changes)), f"a read was not permitted: {request}"
        assert revision >= start.revision, f"a response was stale: {route} returned {revision} after {start.revision}"
        self.revision = max(self.revision, revision)

    def _check_refusal(self, request: Any, route: Route, start: _Start, error: EtcdError) -> None:
        if _is_write(request):
            self._find_outcome(Outcome(request, error.message), start)
            return
        revision = getattr(request, "revision", 0)
        is_justified = {
            ErrorKind.PERMISSION_DENIED.message: route.user == GUEST
            and not all(self.permissions(request, start.access_changes)),
            ErrorKind.COMPACTED.message: 0 < revision < self._model.compacted,
            ErrorKind.FUTURE_REV.message: revision > start.revision,
        }.get(error.message)
        assert is_justified, f"a read was wrongly refused: {request} to {route}: {error!r}"

    def permissions(self, request: Any, access_changes: int) -> list[bool]:
        """Return whether the guest could make a request, for each state since the given number of changes."""
        return [access.permits(request) for access in self._model.guest_access[access_changes:]]

    def _find_outcome(self, outcome: Outcome, start: _Start) -> None:
        """Check that a write was committed, with this result, between its request and its response."""
        outcomes = self._model.outcomes
        candidates = [one for one in outcomes[start.outcomes :] if one.request == outcome.request]
        assert outcome in candidates, f"a write's response does not match the log: {outcome}, not in {candidates}"


def _is_outage(error: Exception) -> bool:
    return isinstance(error, Unavailable | DeadlineExceeded | trio.TooSlowError) or error.message == DROPPED[1]


def _is_write(request: object) -> bool:
    return any(isinstance(part, WRITES) for part in parts_of(request))
