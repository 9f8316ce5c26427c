"""HTTP requests to another member."""

import math
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from typing import Final

import trio

from trioetcd.config.url import is_peer_url
from trioetcd.net.http11 import ClientConnection, HeaderList, Response
from trioetcd.net.sockets import begin_step, step_timeout
from trioetcd.node.environment import Dialer
from trioetcd.node.protocols import ForwardFailed
from trioetcd.peer.errors import NETWORK_ERRORS, PeerFailure
from trioetcd.peer.headers import PEER_URLS_MAX, host_header
from trioetcd.peer.transport import Transport

_CLOSE: Final = (b"Connection", b"close")


async def get(
    dialer: Dialer,
    url: str,
    path: str,
    headers: HeaderList = (),
    body: bytes = b"",
    *,
    connect_seconds: float = math.inf,
) -> Response:
    """GET `path` from the peer at `url` without using the transport. May raise `NETWORK_ERRORS`."""
    return await send(dialer, "GET", url, path, headers, body, connect_seconds=connect_seconds)


async def send(
    dialer: Dialer,
    method: str,
    url: str,
    path: str,
    headers: HeaderList,
    body: bytes,
    *,
    connect_seconds: float,
    awaits_lookup: bool = False,
) -> Response:
    """Like `get`, for any method. With `awaits_lookup`, the response gets the timeout of a DNS lookup."""
    with trio.fail_after(connect_seconds):
        connection = ClientConnection(await dialer.dial(url), host=host_header(url))
    begin_step(f"{method} {path}", is_lookup=awaits_lookup)
    try:
        return await connection.request(method, path, [*headers, _CLOSE], body)
    finally:
        await connection.aclose()


async def find_at(urls: Sequence[str], check: Callable[[str], Awaitable[bool]], seconds: float) -> bool:
    """Return whether `check`, which may raise `NETWORK_ERRORS`, succeeds at any URL. Each step gets `seconds`."""
    is_found = False

    async def attempt(url: str) -> None:
        nonlocal is_found
        # Another URL may work, and the caller reports that none did.
        with suppress(*NETWORK_ERRORS), step_timeout(seconds, "connecting"):
            if await check(url):
                is_found = True
                nursery.cancel_scope.cancel()

    async with trio.open_nursery() as nursery:
        for url in filter(is_peer_url, urls[:PEER_URLS_MAX]):
            nursery.start_soon(attempt, url)
    return is_found


async def forward(
    transport: Transport,
    leader_id: int,
    path: str,
    headers: HeaderList = (),
    body: bytes = b"",
    *,
    silence_seconds: float | None = None,
) -> Response:
    """POST a client's request to the leader, or raise `ForwardFailed`.

    `silence_seconds` detects a dead connection. Callers apply their own deadlines.
    """
    silence_seconds = silence_seconds or transport.timeouts.response_seconds
    peer = transport.peer(leader_id)
    if peer is None:
        raise ForwardFailed(f"member {leader_id:x} is not a known peer")
    try:
        return await peer.link.call(path, headers, body, receive_seconds=silence_seconds)
    except PeerFailure as failure:
        raise ForwardFailed(str(failure)) from failure
