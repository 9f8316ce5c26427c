"""The TCP gateway: accepts connections on one address and forwards each to a reachable member.

The gateway does not inspect the traffic, so TLS passes through. An unreachable member is skipped, and probed every
`retry_seconds` until it accepts connections again. Before a client is turned away, the skipped members are tried too,
because a rolling restart makes each of them unreachable in turn.

The kernel accepts connections even for a frozen process, so the gateway also checks that each member responds. It
connects and immediately sends EOF, after which a running server closes the connection. This needs no certificate.
"""

from collections.abc import Awaitable, Callable, Collection, Sequence
from contextlib import suppress
from random import Random
from typing import Final, NamedTuple

import trio

from trioetcd.log import Logger
from trioetcd.net.sockets import accept, step_timeout
from trioetcd.net.sockets.stream import enable_keepalive

_CHUNK_BYTES: Final = 65_536
_DIAL_SECONDS: Final = 5.0
_RETRY_SECONDS_DEFAULT: Final = 300.0
"""What a retry delay of zero means in etcd."""
_CHECK_INTERVAL_SECONDS: Final = 1.0
_CHECK_SECONDS: Final = 1.5
_MISSES_MAX: Final = 2
"""One missed check proves nothing, because the gateway itself may have been paused."""
_UNWEIGHTED_PROBABILITY: Final = 0.01
"""Probability of choosing a zero-weight endpoint over weighted ones. RFC 2782 requires it to be very small."""


class Endpoint(NamedTuple):
    """A member's client address. The reachable endpoints with the lowest priority value are used."""

    host: str
    port: int
    priority: int = 0
    weight: int = 0

    def __str__(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"


type Dial = Callable[[str, int], Awaitable[trio.abc.HalfCloseableStream]]
"""Connects to host and port; raises `OSError`."""


class _Traffic:
    """The connections to one member, and the evidence that it responds."""

    def __init__(self) -> None:
        self.relays: set[trio.CancelScope] = set()
        self.has_received = False  # on any connection, since the current check began
        self.misses = 0  # consecutive checks without a response
        self.is_frozen = False


class Gateway:
    """Distributes connections round-robin, or by SRV weight."""

    def __init__(
        self, *, endpoints: Sequence[Endpoint], dial: Dial, retry_seconds: float, random: Random, log: Logger
    ) -> None:
        self._endpoints = list(endpoints)
        self._dial = dial
        self._retry_seconds = retry_seconds or _RETRY_SECONDS_DEFAULT
        self._random = random
        self._log = log
        self._failed: set[Endpoint] = set()
        self._traffic = {endpoint: _Traffic() for endpoint in endpoints}
        self._turn = 0

    async def run(
        self,
        listeners: Sequence[trio.abc.Listener[trio.abc.HalfCloseableStream]],
        *,
        task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED,
    ) -> None:
        """Serve until cancelled, which also closes all connections."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._probe_failed)
            if len(self._traffic) > 1:  # otherwise clients have no other member to go to
                nursery.start_soon(self._detect_frozen)
            for listener in listeners:
                nursery.start_soon(self._accept, listener, nursery)
            self._log.info("ready to proxy client requests", endpoints=[str(one) for one in self._endpoints])
            task_status.started()

    async def _accept(self, listener: trio.abc.Listener[trio.abc.HalfCloseableStream], nursery: trio.Nursery) -> None:
        def report(error: OSError) -> None:
            self._log.warning("failed to accept a client connection; retrying", error=str(error))

        async with listener:
            while True:
                nursery.start_soon(self._serve, await accept(listener, report=report))

    async def _serve(self, client: trio.abc.HalfCloseableStream) -> None:
        tried: set[Endpoint] = set()
        async with client:
            while (endpoint := self.pick(tried)) is not None:
                tried.add(endpoint)
                member = await self._connect(endpoint)
                if member is not None:
                    async with member:
                        await _relay(client, member, self._traffic[endpoint])
                    return
            self._log.warning("closed a connection because no endpoint is reachable")

    def pick(self, tried: Collection[Endpoint] = ()) -> Endpoint | None:
        """Choose the endpoint for the next connection; return None if all have been tried."""
        untried = [one for one in self._endpoints if one not in tried]
        responsive = [one for one in untried if not self._traffic[one].is_frozen]
        alive = [one for one in responsive if one not in self._failed] or responsive or untried
        best = min((one.priority for one in alive), default=0)
        weighted = [one for one in alive if one.priority == best and one.weight]
        unweighted = [one for one in alive if one.priority == best and not one.weight]
        if weighted and not (unweighted and self._random.random() < _UNWEIGHTED_PROBABILITY):
            return self._random.choices(weighted, [one.weight for one in weighted])[0]
        if not unweighted:
            return None
        self._turn += 1
        return unweighted[self._turn % len(unweighted)]

    async def _connect(self, endpoint: Endpoint) -> trio.abc.HalfCloseableStream | None:
        try:
            with step_timeout(_DIAL_SECONDS, "connecting"):
                member = await self._dial(endpoint.host, endpoint.port)
        except OSError as error:
            if endpoint not in self._failed:
                self._failed.add(endpoint)
                self._log.warning("deactivated endpoint", address=str(endpoint), error=str(error))
            return None
        if endpoint in self._failed:
            self._failed.discard(endpoint)
            self._traffic[endpoint].misses = 0
            self._log.info("activated endpoint", address=str(endpoint))
        return member

    async def _probe_failed(self) -> None:
        while True:
            await trio.sleep(self._retry_seconds)
            for endpoint in list(self._failed):
                member = await self._connect(endpoint)
                if member is not None:
                    await trio.aclose_forcefully(member)

    async def _detect_frozen(self) -> None:
        while True:
            responsive: set[Endpoint] = set()
            async with trio.open_nursery() as nursery:
                nursery.start_soon(trio.sleep, _CHECK_INTERVAL_SECONDS)
                for endpoint, traffic in self._traffic.items():
                    if traffic.relays or endpoint not in self._failed:
                        nursery.start_soon(self._check, endpoint, responsive)
            for endpoint, traffic in self._traffic.items():
                if traffic.is_frozen and endpoint in responsive:
                    traffic.is_frozen = False
                    self._log.info("activated endpoint", address=str(endpoint))
                elif traffic.misses >= _MISSES_MAX and responsive - self._failed:
                    self._abandon(endpoint, traffic)

    async def _check(self, endpoint: Endpoint, responsive: set[Endpoint]) -> None:
        traffic = self._traffic[endpoint]
        traffic.has_received = False
        with trio.move_on_after(_CHECK_SECONDS):
            try:
                member = await self._dial(endpoint.host, endpoint.port)
            except ConnectionRefusedError:  # it is down, or is shutting down and closes its connections itself
                traffic.misses = 0
                return
            except OSError as error:
                self._log.debug("failed to check an endpoint", address=str(endpoint), error=str(error))
            else:
                async with member:
                    with suppress(trio.BrokenResourceError):  # a reset is also a response
                        await member.send_eof()
                        await member.receive_some(1)
                traffic.has_received = True
        traffic.misses = 0 if traffic.has_received else traffic.misses + 1
        if traffic.has_received:
            responsive.add(endpoint)

    def _abandon(self, endpoint: Endpoint, traffic: _Traffic) -> None:
        if not traffic.is_frozen:
            traffic.is_frozen = True
            self._log.warning(
                "an endpoint does not respond; closing its connections",
                address=str(endpoint),
                connections=len(traffic.relays),
            )
        for scope in traffic.relays:
            scope.cancel()


async def _relay(client: trio.abc.HalfCloseableStream, member: trio.abc.HalfCloseableStream, traffic: _Traffic) -> None:
    """Copy in both directions until both reach EOF, either connection breaks, or the member is abandoned."""

    async def copy(source: trio.abc.HalfCloseableStream, target: trio.abc.HalfCloseableStream) -> None:
        try:
            while data := await source.receive_some(_CHUNK_BYTES):
                traffic.has_received |= source is member
                await target.send_all(data)
            await target.send_eof()
        except trio.BrokenResourceError:
            scope.cancel()

    for stream in (client, member):
        if isinstance(stream, trio.SocketStream):  # each side's own keepalives reach only the gateway
            with suppress(OSError):  # the connection is broken, which `copy` finds out
                enable_keepalive(stream.socket)
    traffic.relays.add(scope := trio.CancelScope())
    try:
        with scope:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(copy, client, member)
                nursery.start_soon(copy, member, client)
    finally:
        traffic.relays.remove(scope)
