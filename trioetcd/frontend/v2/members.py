"""The `/v2/members` and `/v2/machines` endpoints."""

import json
import re
from typing import Any, Final
from urllib.parse import urlsplit

import trio

from trioetcd.api import messages as m
from trioetcd.api.errors import ApiError, ErrorKind
from trioetcd.api.go_compat.url import BadPeerUrls, normalize_peer_urls
from trioetcd.api.json_codec.encoder import quote
from trioetcd.frontend.http.paths import decode_path
from trioetcd.frontend.http.response_headers import TEXT
from trioetcd.frontend.v2.responses import Responder, read_body
from trioetcd.net.http11 import Request, ServerConnection
from trioetcd.node.calls import ANYONE, CallContext
from trioetcd.node.v2.services import V2Services
from trioetcd.storage.members import Member

PREFIX: Final = "/v2/members"
_METHODS: Final = "GET,POST,DELETE,PUT"
_ID: Final = re.compile(r"[0-9a-fA-F]{1,16}")
_JSON_TYPE: Final = "application/json"
_CONFLICTS: Final = {
    ErrorKind.MEMBER_EXIST.message: "membership: ID exists",
    ErrorKind.PEER_URL_EXIST.message: "membership: peerURL exists",
}


class _Refused(Exception):
    def __init__(self, status: int, text: str) -> None:
        super().__init__(text)
        self.status = status
        self.text = text


class MembersHandler:
    """Serves the `/v2/members` subtree."""

    is_stream = False

    def __init__(self, *, services: V2Services, responder: Responder) -> None:
        self._services = services
        self._responder = responder

    async def handle(self, connection: ServerConnection, request: Request, context: CallContext) -> None:
        responder = self._responder
        if request.method not in _METHODS.split(","):
            await responder.refuse_method(connection, request, _METHODS)
            return
        if request.method != "GET" and not await self._services.auth.is_root(
            self._responder.caller_of(request, context)
        ):
            await responder.refuse(connection, request, 401, "Insufficient credentials")
            return
        rest = decode_path(request.path).removeprefix(PREFIX).removeprefix("/")
        try:
            if request.method == "GET":
                await responder.send_json(connection, request, self._get(rest))
            elif request.method == "POST":
                await responder.send_json(connection, request, await self._add(connection, request), status=201)
            elif not rest:
                await responder.send(connection, request, 405, (*TEXT, *responder.cluster), b"Method Not Allowed\n")
            else:
                await self._change(connection, request, rest)
                await responder.send(connection, request, 204, responder.cluster, b"")
        except _Refused as refusal:
            await responder.refuse(connection, request, refusal.status, refusal.text, fields=responder.cluster)

    def _get(self, rest: str) -> str:
        members = self._services.members
        if not rest:
            return f'{{"members":[{",".join(map(member_json, members.members()))}]}}'
        if rest != "leader":
            raise _Refused(404, "Not found")
        leader = members.get(self._services.leader())
        if leader is None:
            raise _Refused(503, "During election")
        return member_json(leader)

    async def _add(self, connection: ServerConnection, request: Request) -> str:
        urls = await _peer_urls(connection, request)
        added = await self._call_cluster("MemberAdd", m.MemberAddRequest(peerURLs=urls))
        return member_json(Member(added.member.ID, "", tuple(added.member.peerURLs)))

    async def _change(self, connection: ServerConnection, request: Request, text: str) -> None:
        missing = f"No such member: {text}"
        if not _ID.fullmatch(text):
            raise _Refused(404, missing)
        number = int(text, 16)
        if request.method == "DELETE" and self._services.members.is_removed(number):
            raise _Refused(410, f"Member permanently removed: {number:x}")
        urls = await _peer_urls(connection, request) if request.method == "PUT" else []
        try:
            if request.method == "PUT":
                await self._call_cluster("MemberUpdate", m.MemberUpdateRequest(ID=number, peerURLs=urls))
            else:
                await self._call_cluster("MemberRemove", m.MemberRemoveRequest(ID=number))
        except ApiError as error:
            raise _Refused(404, missing) from error

    async def _call_cluster(self, name: str, request: object) -> Any:
        """Change the membership through the v3 cluster service. Raises `ApiError` if the member does not exist."""
        try:
            with trio.fail_after(self._services.timeout_seconds):
                return await self._services.cluster_method(name)(request, ANYONE)
        except trio.TooSlowError:
            raise _Refused(500, "Internal Server Error") from None
        except ApiError as error:
            if error == ApiError.of(ErrorKind.MEMBER_NOT_FOUND):
                raise
            if error.message.startswith(ErrorKind.MEMBER_BAD_URLS.message):
                raise _Refused(400, error.message) from error
            if error == ApiError.of(ErrorKind.USER_EMPTY):  # v3 authentication is on, and v2 has no such login
                raise _Refused(401, "Insufficient credentials") from error
            conflict = _CONFLICTS.get(error.message)
            raise _Refused(409, conflict) if conflict else _Refused(500, "Internal Server Error") from error


class MachinesHandler:
    """Serves `/v2/machines`, which lists the client URLs of all members."""

    is_stream = False

    def __init__(self, *, services: V2Services, responder: Responder) -> None:
        self._services = services
        self._responder = responder

    async def handle(self, connection: ServerConnection, request: Request, _: CallContext) -> None:
        if request.method not in {"GET", "HEAD"}:
            await self._responder.refuse_method(connection, request, "GET,HEAD")
            return
        urls = sorted(url for member in self._services.members.members() for url in member.client_urls)
        fields = ((b"Content-Type", b"text/plain; charset=utf-8"),)
        await self._responder.send(connection, request, 200, fields, ", ".join(urls).encode())


def member_json(member: Member) -> str:
    peers, clients = (f"[{','.join(map(quote, urls))}]" for urls in (member.peer_urls, member.client_urls))
    return f'{{"id":"{member.id:x}","name":{quote(member.name)},"peerURLs":{peers},"clientURLs":{clients}}}'


async def _peer_urls(connection: ServerConnection, request: Request) -> list[str]:
    """Parse a `{"peerURLs": [...]}` body."""
    kind, semicolon, _ = request.headers.get(b"content-type", b"").decode("latin-1").partition(";")
    if semicolon:
        kind = kind.strip().lower()
    if kind != _JSON_TYPE:
        raise _Refused(415, f"Bad Content-Type {kind}, accept {_JSON_TYPE}")
    try:
        value = json.loads(await read_body(connection))
    except (ValueError, RecursionError) as error:
        raise _Refused(400, f"invalid JSON: {error}") from error
    if value is not None and not isinstance(value, dict):
        raise _Refused(400, "invalid JSON: the message must be an object")
    urls = next((one for name, one in (value or {}).items() if name.lower() == "peerurls"), None) or []
    if not isinstance(urls, list) or not all(isinstance(url, str) for url in urls):
        raise _Refused(400, "invalid JSON: peerURLs must be an array of strings")
    if not urls:
        raise _Refused(400, "no valid URLs given")
    try:
        return list(normalize_peer_urls(urls))
    except BadPeerUrls as error:
        raise _Refused(400, next(filter(None, map(_url_refusal, urls)), str(error))) from error


def _url_refusal(text: str) -> str | None:
    """Return etcd's error message for common URL mistakes, or None."""
    try:
        url = urlsplit(text)
    except ValueError as error:
        return f'parse "{text}": {error}'
    if url.scheme not in {"http", "https", "unix", "unixs"}:
        return f"URL scheme must be http, https, unix, or unixs: {text}"
    if ":" not in url.netloc:
        return f'URL address does not have the form "host:port": {text}'
    return f"URL must not contain a path: {text}" if url.path else None
