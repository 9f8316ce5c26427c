"""Requests to three members that are far apart. This work tree's client calls every server, from next to the member."""

import math
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any

import trio

from bench.clusters import configure
from bench.measure import BenchError
from bench.tables import Figures
from tests.harness.calls import wait_leader
from tests.harness.relays import Relays
from tests.harness.servers import Server, running
from trioetcd.api import messages as m
from trioetcd.client import EtcdError
from trioetcd.client.transport.grpc_transport import GrpcConnection
from trioetcd.client.transport.methods import METHODS

RTT_SECONDS = 0.1
LOOKUPS = 400
_SECONDS_MAX = 120
_TTL = 3600

Call = Callable[[object], Awaitable[Any]]


class _UncutRelays(Relays):
    async def source_of(self, accepted: trio.SocketStream) -> str:
        """Only cuts need the sender's name, and searching for it would slow a server that opens many connections."""
        return ""


@contextmanager
def serving(kind: str, folder: Path, scale: float) -> Iterator[dict[str, Callable[[], Figures]]]:
    """Start a cluster, and yield the function that measures each line."""
    servers = configure(kind, 3, folder)
    relays = _UncutRelays(servers, delay_seconds=RTT_SECONDS / 2, connect_seconds=RTT_SECONDS)
    requests = {"Put": _put, "Get": _get, "Renewal": _renew, "Lock hand-over": _hand_over}
    lines: dict[str, Callable[[], Figures]] = {
        f"{name} at {place}": partial(_measure, servers, request, is_at_leader=place == "the leader")
        for name, request in requests.items()
        for place in ("the leader", "a follower")
    }
    count = math.ceil(LOOKUPS * scale)
    lines[f"{count} concurrent TimeToLive calls at a follower"] = partial(
        _measure, servers, partial(_look_up, count), is_at_leader=False
    )
    with relays.running(), running(*servers):
        yield lines


def _measure(servers: list[Server], request: Callable[[Call], Awaitable[Figures]], *, is_at_leader: bool) -> Figures:
    leader = wait_leader(servers)
    server = leader if is_at_leader else next(one for one in servers if one is not leader)

    async def run() -> Figures:
        # A `Client` would repeat a read that fails, and so hide the failure.
        connection = GrpcConnection(await trio.open_tcp_stream(*server.address), scheme="http", authority=server.name)
        with trio.fail_after(_SECONDS_MAX):
            async with trio.open_nursery() as nursery:
                await nursery.start(connection.run)
                result = await request(lambda message: connection.call(METHODS[type(message)], message, None))
                nursery.cancel_scope.cancel()
        return result

    figures = trio.run(run)
    if wait_leader(servers) is not leader:
        raise BenchError("the leader changed during a measurement")
    return figures


async def _timed(*calls: Callable[[], Awaitable[object]]) -> Figures:
    await trio.sleep(RTT_SECONDS)  # lets the round of the previous request finish
    began = trio.current_time()
    async with trio.open_nursery() as nursery:
        for call in calls:
            nursery.start_soon(call)
    return {"round_trips": (trio.current_time() - began) / RTT_SECONDS}


async def _put(call: Call) -> Figures:
    return await _timed(partial(call, m.PutRequest(key=b"key", value=b"value")))


async def _get(call: Call) -> Figures:
    return await _timed(partial(call, m.RangeRequest(key=b"key")))


async def _renew(call: Call) -> Figures:
    (lease,) = await _grant(call, 1)
    renew = partial(call, m.LeaseKeepAliveRequest(ID=lease))
    await renew()  # a follower may have to connect to the leader first
    return await _timed(renew)


async def _hand_over(call: Call) -> Figures:
    """Measure from the holder's Unlock request to the waiter's Lock response."""
    holder, waiter = await _grant(call, 2)
    name, acquired = b"lock%x" % holder, trio.Event()
    held = await call(m.LockRequest(name=name, lease=holder))

    async def wait() -> None:
        await call(m.LockRequest(name=name, lease=waiter))
        acquired.set()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(wait)
        await trio.sleep(5 * RTT_SECONDS)
        return await _timed(partial(call, m.UnlockRequest(key=held.key)), acquired.wait)


async def _look_up(count: int, call: Call) -> Figures:
    failed = 0

    async def look_up(lease: int) -> None:
        nonlocal failed
        try:
            response = await call(m.LeaseTimeToLiveRequest(ID=lease))
        except EtcdError:
            failed += 1
        else:
            failed += lease != response.ID or response.TTL <= 0

    figures = await _timed(*[partial(look_up, lease) for lease in await _grant(call, count)])
    return figures | {"failed": failed}


async def _grant(call: Call, count: int) -> list[int]:
    leases = []

    async def grant() -> None:
        leases.append((await call(m.LeaseGrantRequest(TTL=_TTL))).ID)

    async with trio.open_nursery() as nursery:
        for _ in range(count):
            nursery.start_soon(grant)
    return leases
