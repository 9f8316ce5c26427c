"""The TCP gateway: accepts connections on one address and forwards each to a reachable member.

The gateway does not inspect the traffic, so TLS passes through. An unreachable member is skipped, and probed every
`retry_seconds` until it accepts connections again.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from random import Random
from typing import Final, NamedTuple

import trio

from trioetcd.log import Logger
from trioetcd.net.sockets import step_timeout

_CHUNK_BYTES: Final = 65_536
_DIAL_SECONDS: Final = 5.0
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


Dial = Callable[[str, int], Awaitable[trio.abc.HalfCloseableStream]]
"""Connects to host and port; raises `OSError`."""


class Gateway:
    """Distributes connections round-robin, or by SRV weight."""

    def __init__(
        self, *, endpoints: Sequence[Endpoint], dial: Dial, retry_seconds: float, random: Random, log: Logger
    ) -> None:
        self._endpoints = list(endpoints)
        self._dial = dial
        self._retry_seconds = retry_seconds
        self._random = random
        self._log = log
        self._failed: set[Endpoint] = set()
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
            for listener in listeners:
                nursery.start_soon(trio.serve_listeners, self._serve, [listener])
            self._log.info("ready to proxy client requests", endpoints=[str(one) for one in self._endpoints])
            task_status.started()

    async def _serve(self, client: trio.abc.HalfCloseableStream) -> None:
        async with client:
            while (endpoint := self.pick()) is not None:
                member = await self._connect(endpoint)
                if member is not None:
                    async with member:
                        await _relay(client, member)
                    return
            self._log.warning("closed a connection because no endpoint is reachable")

    def pick(self) -> Endpoint | None:
        """Choose the endpoint for the next connection; return None if all are unreachable."""
        alive = [one for one in self._endpoints if one not in self._failed]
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
            self._log.info("activated endpoint", address=str(endpoint))
        return member

    async def _probe_failed(self) -> None:
        while True:
            await trio.sleep(self._retry_seconds)
            for endpoint in list(self._failed):
                member = await self._connect(endpoint)
                if member is not None:
                    await trio.aclose_forcefully(member)


async def _relay(one: trio.abc.HalfCloseableStream, other: trio.abc.HalfCloseableStream) -> None:
    """Copy in both directions until both reach EOF or either connection breaks."""
    async with trio.open_nursery() as nursery:
        for source, target in ((one, other), (other, one)):
            nursery.start_soon(_copy, source, target, nursery.cancel_scope)


async def _copy(
    source: trio.abc.HalfCloseableStream, target: trio.abc.HalfCloseableStream, scope: trio.CancelScope
) -> None:
    try:
        while data := await source.receive_some(_CHUNK_BYTES):
            await target.send_all(data)
        await target.send_eof()
    except trio.BrokenResourceError:
        scope.cancel()
