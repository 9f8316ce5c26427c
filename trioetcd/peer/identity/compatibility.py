"""Exchanges statements with earlier releases, and with etcd.

    0.6.0           GET and POST /members/standing. It judges any statement that it gets, and never calls back.
    earlier, etcd   No statements. One is pieced together from other routes, and has no identity.

A visit by 0.6.0 can be checked in both directions. A visit to it can be checked only in one (`Meeting.ONE_WAY`).
"""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable, Sequence
from http import HTTPStatus

import msgspec
import trio
from msgspec.structs import replace

from trioetcd.config import urls_overlap
from trioetcd.log import Logger
from trioetcd.node.environment import Dialer
from trioetcd.node.identity.rules import judge
from trioetcd.node.identity.statement import Meeting, Program, Statement
from trioetcd.peer.calls.overviews import OVERVIEW_PATH
from trioetcd.peer.calls.remote import fetch_members
from trioetcd.peer.calls.requests import find_at, get, send
from trioetcd.peer.checks import HISTORY_MISMATCH
from trioetcd.peer.errors import describe
from trioetcd.peer.headers import BadHeader, PeerIdentity, host_header, read_claim, read_id, write_headers
from trioetcd.peer.identity.statements import STATEMENT_BYTES_MAX, STATEMENT_PATH, BadStatement, decode, statement_reply
from trioetcd.peer.listener import DOWNGRADE_PATH
from trioetcd.peer.server import Exchange, PeerRoute, Reply, text_reply
from trioetcd.storage.identity.lineage import Lineage
from trioetcd.util import json_text

# -- 0.6.0


async def meet_earlier_release(
    dialer: Dialer, url: str, other: Statement | None, own: Statement | None
) -> Statement | None:
    """Return `other`, which was fetched from `url`, with its `meeting`. Send `own` if that member needs it.

    A member that lists this one visits it in turn, which is the safer way for it to get a verdict.
    """
    if other is None or not urls_overlap([url], other.peer_urls):
        return other
    is_needed = own is not None and other.program is Program.CURRENT and other.member_at(own.peer_urls) is None
    if own is not None and is_needed and judge(other, replace(own, meeting=Meeting.ONE_WAY)) is not None:
        await send(dialer, "POST", url, STATEMENT_PATH, (), msgspec.msgpack.encode(own), connect_seconds=math.inf)
    return replace(other, meeting=Meeting.ONE_WAY)


def statement_route(
    own_urls: Callable[[], Sequence[str]],
    respond: Callable[[Statement | None], Awaitable[Statement]],
    *,
    dialer: Dialer,
    local: PeerIdentity,
    seconds: float,
) -> PeerRoute:
    """GET returns this member's statement, to any release. POST is a visit by 0.6.0, which is called back in `seconds`.

    If they have not met, the error makes 0.6.0 take this member for an earlier release, whose history it ignores.
    """

    async def reaches(url: str, visitor: Statement) -> bool:
        """Its statement has no process ID, but the response to a probe has its directory ID."""
        headers = write_headers(local._replace(cluster_id=visitor.cluster_id), to=visitor.member_id)
        try:
            header = read_claim((await get(dialer, url, "/raft/probing", headers)).headers)
        except BadHeader:
            return False
        return header is not None and header.directory_id == visitor.directory_id

    async def serve(exchange: Exchange) -> Reply:
        body = await exchange.connection.read_body(STATEMENT_BYTES_MAX)
        if exchange.request.method == "GET":
            return statement_reply(await respond(None))
        try:
            visitor = decode(body, Statement)
        except BadStatement as error:
            return text_reply(400, str(error))
        is_addressed = exchange.request.headers.get(b"host") in [host_header(url).encode() for url in own_urls()]
        if not (is_addressed and await find_at(visitor.peer_urls, lambda url: reaches(url, visitor), seconds)):
            return text_reply(HTTPStatus.MISDIRECTED_REQUEST, "the two members have not met")
        return statement_reply(await respond(replace(visitor, meeting=Meeting.MUTUAL)))

    return PeerRoute(STATEMENT_PATH, "GET, POST", serve)


# -- releases before 0.6.0, and etcd


async def piece_together(
    dialer: Dialer, url: str, own: PeerIdentity | None, step_seconds: float, log: Logger
) -> Statement | None:
    """Build a peer's statement from the routes that it has. `own` is None while this member has no ID."""
    cluster = await fetch_members(dialer, url)
    if cluster is None:
        return None
    found = Statement(cluster_id=cluster.cluster_id, peer_urls=(url,), members=cluster.members)
    if cluster.version is None:
        return replace(found, program=Program.ETCD)
    try:
        overview = json_text.loads((await get(dialer, url, OVERVIEW_PATH)).body)
        member_id, revision = read_id(overview["id"], "id"), int(overview["revision"])
        has_quorum = overview["leader"] is not None and await _confirm_quorum(dialer, url, step_seconds / 2)
        found = replace(found, member_id=member_id, revision=revision, has_quorum=has_quorum)
    except (ValueError, LookupError, TypeError, AttributeError) as error:
        log.debug("a peer has no overview", url=url, reason=describe(error))
    evicted = await _ask_if_evicted(dialer, url, own, found)
    return replace(found, program=Program.EARLIER, lineage=Lineage(evicted=evicted))


async def _confirm_quorum(dialer: Dialer, url: str, seconds: float) -> bool:
    """A leader may be unable to commit. In every release, this route makes a linearizable read."""
    with trio.move_on_after(seconds):
        return (await get(dialer, url, DOWNGRADE_PATH)).status == HTTPStatus.OK
    return False


async def _ask_if_evicted(dialer: Dialer, url: str, own: PeerIdentity | None, peer: Statement) -> tuple[int, ...]:
    """Return this member's ID if 0.5.0 evicted it. Only then does it refuse a request that claims no history."""
    if own is None or own.cluster_id != peer.cluster_id or any(one.id == own.member_id for one in peer.members):
        return ()
    headers = write_headers(own._replace(peer_urls=()), to=peer.member_id)
    response = await get(dialer, url, f"/raft/stream/message/{own.member_id:x}", headers)
    return (own.member_id,) if HISTORY_MISMATCH.encode() in response.body else ()
