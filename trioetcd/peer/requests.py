"""HTTP requests to another member."""

from __future__ import annotations

import math
from typing import Final

import trio

from trioetcd.net.http11 import ClientConnection, HeaderList, Response
from trioetcd.net.sockets import begin_step
from trioetcd.node.environment import Dialer
from trioetcd.node.protocols import ForwardFailed
from trioetcd.peer.errors import PeerFailure
from trioetcd.peer.headers import host_header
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
    dialer: Dialer, method: str, url: str, path: str, headers: HeaderList, body: bytes, *, connect_seconds: float
) -> Response:
    """Like `get`, for any method."""
    with trio.fail_after(connect_seconds):
        connection = ClientConnection(await dialer.dial(url), host=host_header(url))
    begin_step(f"{method} {path}")
    try:
        return await connection.request(method, path, [*headers, _CLOSE], body)
    finally:
        await connection.aclose()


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
