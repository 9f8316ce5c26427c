"""The `/v2/keys` endpoint."""

from contextlib import closing, suppress
from typing import Final, NamedTuple

from trioetcd.frontend.http.paths import decode_path
from trioetcd.frontend.http.response_headers import JSON, UNBUFFERED
from trioetcd.frontend.v2.encoding import EncodedEvents, NodeEncoder, encode_action, encode_event
from trioetcd.frontend.v2.forms import Parameters, has_form
from trioetcd.frontend.v2.responses import Responder, counted, read_body
from trioetcd.net.http11 import HeaderList, Request, ServerConnection
from trioetcd.net.sockets.pieces import Parts
from trioetcd.node.calls import CallContext
from trioetcd.node.limits.charges import Refused, until_blocked
from trioetcd.node.v2.auth import V2Caller
from trioetcd.node.v2.keys import Waiting
from trioetcd.node.v2.services import V2Services
from trioetcd.scheduling.fairness.flows import Client, current_flow
from trioetcd.scheduling.slicing.runner import next_slice
from trioetcd.storage.v2.errors import V2Error, V2ErrorKind
from trioetcd.storage.v2.events import Event
from trioetcd.storage.v2.request import KEYS_PATH, V2Request
from trioetcd.storage.v2.tree import Directory

PREFIX: Final = "/v2/keys"

KEY_PARTS_MAX: Final = 1_000
"""The maximum key depth. Each component is a directory whose full path appears in recursive responses."""

_SECOND: Final = 1_000_000_000
_INT64_MAX: Final = 2**63 - 1


class KeysRequest(NamedTuple):
    """A parsed request: the operation, plus the options that are not replicated through Raft."""

    change: V2Request
    wait: bool
    wait_index: int
    in_order: bool
    quorum: bool
    stream: bool
    hides_value: bool


def parse(request: Request, body: bytes, *, now: int) -> KeysRequest:
    """Parse the path and parameters, validating them in the same order as etcd. Raises `V2Error`."""
    given = Parameters(request.query, body)
    path = decode_path(request.path).removeprefix(PREFIX).encode("utf-8", "surrogateescape")
    prev_index, wait_index = given.number(b"prevIndex"), given.number(b"waitIndex")
    recursive, in_order, wait, is_dir, quorum, stream = (
        given.boolean(name) for name in (b"recursive", b"sorted", b"wait", b"dir", b"quorum", b"stream")
    )
    if wait and request.method != "GET":
        raise V2Error(V2ErrorKind.INVALID_FIELD, b'"wait" can only be used with GET requests')
    if b"prevValue" in given and not given.text(b"prevValue"):
        raise V2Error(V2ErrorKind.PREV_VALUE_REQUIRED, b'"prevValue" cannot be empty')
    hides_value = given.boolean(b"noValueOnSuccess")
    has_ttl = bool(given.text(b"ttl"))
    ttl = given.number(b"ttl", V2ErrorKind.TTL_NOT_A_NUMBER) if has_ttl else 0
    prev_exist = given.boolean(b"prevExist", is_quoted=False) if b"prevExist" in given else None
    refresh = given.boolean(b"refresh", is_quoted=False)
    if refresh and given.text(b"value"):
        raise V2Error(V2ErrorKind.REFRESH_VALUE, b"A value was provided on a refresh")
    if refresh and not has_ttl:
        raise V2Error(V2ErrorKind.REFRESH_TTL_REQUIRED, b"No TTL value set")
    if path.count(b"/") > KEY_PARTS_MAX:
        raise V2Error(V2ErrorKind.INVALID_FIELD, b"the key has more than %d parts" % KEY_PARTS_MAX)
    change = V2Request(
        method=request.method,
        path=KEYS_PATH + path,
        value=given.text(b"value"),
        dir=is_dir,
        prev_value=given.text(b"prevValue"),
        prev_index=prev_index,
        prev_exist=prev_exist,
        expiration=_int64(now + _int64(ttl * _SECOND)) if has_ttl else 0,
        recursive=recursive,
        refresh=refresh,
    )
    return KeysRequest(change, wait, wait_index, in_order, quorum, stream, hides_value)


def _int64(number: int) -> int:
    """Wrap a number to the range of Go's int64."""
    return (number + _INT64_MAX + 1) % (2 * _INT64_MAX + 2) - _INT64_MAX - 1


class KeysHandler:
    """Serves the `/v2/keys` subtree."""

    def __init__(self, *, services: V2Services, responder: Responder, is_stream: bool) -> None:
        """Set `is_stream` for watch requests, so that they close immediately on shutdown."""
        self.is_stream = is_stream
        self._keys = services.keys
        self._auth = services.auth
        self._responder = responder
        self._position = services.position
        self._encoded = EncodedEvents()

    async def handle(self, connection: ServerConnection, request: Request, context: CallContext) -> None:
        try:
            try:
                body = await read_body(connection) if has_form(request) else b""
            except ValueError as error:
                raise V2Error(V2ErrorKind.INVALID_FORM, str(error).encode()) from error
            parsed = parse(request, body, now=self._keys.now())
            caller = self._responder.caller_of(request, context)
            if not await self._has_access(caller, parsed.change):
                raise V2Error(V2ErrorKind.UNAUTHORIZED, b"Insufficient credentials")
            if request.method in {"GET", "HEAD"}:
                await self._read(connection, request, parsed, caller)
                return
            event = await self._keys.change(parsed.change)
        except V2Error as error:
            await self._responder.refuse_change(connection, request, error)
            return
        status = 201 if event.is_creation else 200
        hides = parsed.hides_value and event.action in {"set", "compareAndSwap", "create", "update"}
        encoded = encode_action(event) if hides else encode_event(event)
        await self._responder.send(connection, request, status, self._fields(event.index), encoded)

    async def _has_access(self, caller: V2Caller, change: V2Request) -> bool:
        return await self._auth.may_access(
            caller,
            change.path.removeprefix(KEYS_PATH),
            writes=change.method not in {"GET", "HEAD"},
            recursive=change.recursive,
        )

    def _fields(self, index: int) -> HeaderList:
        commit, term = self._position()
        return (
            *JSON,
            *self._responder.cluster,
            (b"X-Etcd-Index", b"%d" % index),
            (b"X-Raft-Index", b"%d" % commit),
            (b"X-Raft-Term", b"%d" % term),
        )

    # -- reads

    async def _read(
        self, connection: ServerConnection, request: Request, parsed: KeysRequest, caller: V2Caller
    ) -> None:
        if parsed.quorum and request.method == "GET":
            await self._keys.wait_linearizable()
        elif parsed.wait:
            await self._wait(connection, request, parsed, caller)
            return
        store, path = self._keys.store, parsed.change.path.rstrip(b"/")
        try:
            node = store.find(path)
        except V2Error:
            store.counts["getsFail"] += 1
            raise
        store.counts["getsSuccess"] += 1
        head = self._responder.head(request, 200, self._fields(store.index))
        with closing(store.tree.view()) as view:
            encoder = NodeEncoder(
                view, now=self._keys.now(), recursive=parsed.change.recursive, in_order=parsed.in_order
            )
            slices = encoder.encode(node, path)
            first = next(slices)
            if not isinstance(node, Directory) or (second := await next_slice(slices)) is None:
                await connection.respond_prepared(head, counted(first))
                return
            if request.method == "HEAD":
                size = len(first) + len(second)
                while (chunk := await next_slice(slices)) is not None:
                    size += len(chunk)
                await connection.respond_with_length(head, size)
                return
            await connection.start_finite_stream(head)
            chunk = first + second
            while chunk is not None:
                if chunk:
                    await connection.send_chunk(counted(chunk))
                chunk = await next_slice(slices)
            await connection.end_stream()

    async def _wait(
        self, connection: ServerConnection, request: Request, parsed: KeysRequest, caller: V2Caller
    ) -> None:
        """Send the headers immediately, then stream events for as long as the caller has access."""
        index = self._keys.store.index
        change, client = parsed.change, current_flow.get().client
        with self._keys.watching(
            change.path, recursive=change.recursive, stream=parsed.stream, since=parsed.wait_index
        ) as waiting:
            fields = (*self._fields(index), *UNBUFFERED)
            await connection.start_stream_prepared(self._responder.head(request, 200, fields))
            await connection.send_head()
            while (event := await _next_event(waiting, client)) is not None and await self._has_access(caller, change):
                encoded = self._encoded.of(event)
                await connection.send_long_chunk(Parts(len(encoded.json), (counted(encoded.json),)))
                if not parsed.stream:
                    break
            await connection.end_stream()


async def _next_event(waiting: Waiting, client: Client) -> Event | None:
    """Return None if the watch has ended, or its client is blocked. A watch must not end in the middle of an event."""
    with suppress(Refused), until_blocked(client):
        return None if client.is_blocked else await waiting.next_event()
    return None
