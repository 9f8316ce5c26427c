"""Carries statements (`node/standing/statement.py`) between members, as MessagePack.

    GET  /members/standing     returns this member's statement
    POST /members/standing     also judges the statement in the body

Neither request needs a cluster ID or a membership, because they exist to find out that those differ.
"""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable, Iterable
from http import HTTPStatus
from typing import Final

import msgspec
import trio
from msgspec.structs import replace

from trioetcd import json_text
from trioetcd.log import Logger
from trioetcd.net.sockets import step_timeout
from trioetcd.node.environment import Dialer
from trioetcd.node.standing.statement import Program, Statement
from trioetcd.peer.checks import HISTORY_MISMATCH
from trioetcd.peer.errors import NETWORK_ERRORS, describe
from trioetcd.peer.headers import BadHeader, PeerIdentity, is_peer_url, read_id, write_headers
from trioetcd.peer.listener import DOWNGRADE_PATH, Exchange, PeerRoute, Reply
from trioetcd.peer.members import BadMembers
from trioetcd.peer.overviews import OVERVIEW_PATH
from trioetcd.peer.remote import fetch_members
from trioetcd.peer.requests import get, send
from trioetcd.storage.identity.lineage import Record

STATEMENT_PATH: Final = "/members/standing"
STATEMENT_BYTES_MAX: Final = 256 * 1024


class BadStatement(ValueError):
    """A statement could not be decoded."""


def encode_statement(statement: Statement) -> bytes:
    return msgspec.msgpack.encode(statement)


def decode_statement(data: bytes) -> Statement:
    try:
        return msgspec.msgpack.decode(data, type=Statement)
    except (msgspec.DecodeError, RecursionError, UnicodeError) as error:
        raise BadStatement(f"invalid statement: {error}") from error


def statement_route(respond: Callable[[Statement | None], Awaitable[Statement]]) -> PeerRoute:
    async def serve(exchange: Exchange) -> Reply:
        body = await exchange.connection.read_body(STATEMENT_BYTES_MAX)
        try:
            theirs = decode_statement(body) if exchange.request.method == "POST" else None
        except BadStatement as error:
            return Reply(400, f"{error}\n".encode(), ((b"Content-Type", b"text/plain; charset=utf-8"),))
        return Reply(200, encode_statement(await respond(theirs)), ((b"Content-Type", b"application/msgpack"),))

    return PeerRoute(STATEMENT_PATH, "GET, POST", serve)


class StatementFetcher:
    """Each step of a request gets `step_seconds`. `identity` is None while this member has no ID."""

    def __init__(
        self, *, dialer: Dialer, identity: PeerIdentity | None, step_seconds: float, lookup_seconds: float, log: Logger
    ) -> None:
        self._dialer = dialer
        self._identity = identity
        self._step_seconds = step_seconds
        self._lookup_seconds = lookup_seconds
        self._log = log

    async def fetch_all(self, urls: Iterable[str], is_enough: Callable[[Statement], bool]) -> list[Statement]:
        """Query the URLs concurrently, until one statement `is_enough`. The result is in the order of `urls`."""
        found: dict[str, Statement | None] = dict.fromkeys(urls)

        async def query(url: str) -> None:
            found[url] = statement = await self._attempt(url, None, self._log.info)
            if statement is not None and is_enough(statement):
                nursery.cancel_scope.cancel()

        async with trio.open_nursery() as nursery:
            for url in found:
                nursery.start_soon(query, url)
        return [one for one in found.values() if one is not None]

    async def fetch(self, url: str, own: Statement | None = None) -> Statement | None:
        return await self._attempt(url, own, self._log.debug)

    async def _attempt(self, url: str, own: Statement | None, log: Callable[..., object]) -> Statement | None:
        if not is_peer_url(url):  # a member update may contain any URL
            return None
        try:
            with step_timeout(self._step_seconds, "connecting", lookup_seconds=self._lookup_seconds):
                return await self._fetch(url, own)
        except (*NETWORK_ERRORS, BadStatement, BadMembers, BadHeader) as error:
            log("could not fetch the member list from a peer", url=url, reason=describe(error))
            return None

    async def _fetch(self, url: str, own: Statement | None) -> Statement | None:
        method, body = ("GET", b"") if own is None else ("POST", encode_statement(own))
        response = await send(self._dialer, method, url, STATEMENT_PATH, (), body, connect_seconds=math.inf)
        if response.status == HTTPStatus.OK:
            return decode_statement(response.body)
        return await self._piece_together(url)

    async def _piece_together(self, url: str) -> Statement | None:
        """Build the statement of etcd or of a release before 0.6.0 from the routes that it has."""
        cluster = await fetch_members(self._dialer, url)
        if cluster is None:
            return None
        found = Statement(cluster_id=cluster.cluster_id, peer_urls=(url,), members=cluster.members)
        if cluster.version is None:
            return replace(found, program=Program.ETCD)
        try:
            overview = json_text.loads((await get(self._dialer, url, OVERVIEW_PATH)).body)
            member_id, revision = read_id(overview["id"], "id"), int(overview["revision"])
            has_quorum = overview["leader"] is not None and await self._confirm_quorum(url)
            found = replace(found, member_id=member_id, revision=revision, has_quorum=has_quorum)
        except (ValueError, LookupError, TypeError, AttributeError) as error:
            self._log.debug("a peer has no overview", url=url, reason=describe(error))
        return replace(found, program=Program.EARLIER, lineage=Record(evicted=await self._ask_if_evicted(url, found)))

    async def _confirm_quorum(self, url: str) -> bool:
        """A leader may be unable to commit. In every release, this route makes a linearizable read."""
        with trio.move_on_after(self._step_seconds / 2):
            return (await get(self._dialer, url, DOWNGRADE_PATH)).status == HTTPStatus.OK
        return False

    async def _ask_if_evicted(self, url: str, peer: Statement) -> tuple[int, ...]:
        """Return this member's ID if 0.5.0 evicted it. Only then does it refuse a request that claims no history."""
        own = self._identity
        if own is None or own.cluster_id != peer.cluster_id or any(one.id == own.member_id for one in peer.members):
            return ()
        headers = write_headers(own._replace(peer_urls=()), to=peer.member_id)
        response = await get(self._dialer, url, f"/raft/stream/message/{own.member_id:x}", headers)
        return (own.member_id,) if HISTORY_MISMATCH.encode() in response.body else ()
