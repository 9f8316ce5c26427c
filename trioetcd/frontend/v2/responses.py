"""Helpers for sending v2 API responses and errors."""

import json
from functools import partial

from trioetcd.api.json_codec.encoder import quote
from trioetcd.frontend.http.response_headers import JSON, TEXT, Cors
from trioetcd.frontend.v2.encoding import encode_error
from trioetcd.net.http11 import BodyTooLarge, HeaderList, Request, ServerConnection, prepare_head
from trioetcd.node.calls import CallContext
from trioetcd.node.v2.auth import V2Caller
from trioetcd.scheduling.fairness.flows import current_flow
from trioetcd.storage.v2.errors import V2Error

READ_METHODS = frozenset({"GET", "HEAD", "OPTIONS"})
BODY_BYTES_MAX = 10 << 20
"""Go's limit for forms."""


class Responder:
    """Sends complete responses. `cluster` is the X-Etcd-Cluster-Id header, which most of them include.

    `statuses` and `users` hold the status and verified user of each audited request until it has been recorded.
    `rejected` holds the running requests whose password was found to be wrong, so that it is not checked again.
    """

    def __init__(self, *, cors: Cors, cluster_id: int, is_audited: bool = False) -> None:
        self._cors = cors
        self.cluster: HeaderList = ((b"X-Etcd-Cluster-Id", b"%x" % cluster_id),)
        self.statuses: dict[Request, int] = {}
        self.users: dict[Request, str] = {}
        self.rejected: set[Request] = set()
        self._is_audited = is_audited

    def caller_of(self, request: Request, context: CallContext) -> V2Caller:
        """Return the unverified credentials of a request."""
        if request in self.rejected:
            return V2Caller(b"rejected")
        is_recorded = self._is_audited and request.method not in READ_METHODS
        on_verified = partial(self.users.__setitem__, request) if is_recorded else None
        return V2Caller(request.headers.get(b"authorization", b""), context.http_certificate_user, on_verified)

    def head(self, request: Request, status: int, fields: HeaderList) -> bytes:
        """Encode the status line and headers, adding those for CORS."""
        return prepare_head(status, (*self._cors.fields(request.headers), *fields))

    async def send(
        self, connection: ServerConnection, request: Request, status: int, fields: HeaderList, body: bytes
    ) -> None:
        if self._is_audited and request.method not in READ_METHODS:
            self.statuses[request] = status
        await connection.respond_prepared(self.head(request, status, fields), counted(body))

    async def send_json(self, connection: ServerConnection, request: Request, body: str, *, status: int = 200) -> None:
        """Respond with one line of JSON."""
        await self.send(connection, request, status, (*JSON, *self.cluster), f"{body}\n".encode())

    async def refuse(
        self, connection: ServerConnection, request: Request, status: int, text: str, *, fields: HeaderList = ()
    ) -> None:
        """Respond with a generic error message."""
        await self.send(connection, request, status, (*JSON, *fields), f'{{"message":{quote(text)}}}'.encode())

    async def refuse_change(self, connection: ServerConnection, request: Request, error: V2Error) -> None:
        """Respond with an error from the v2 store."""
        fields = (*JSON, *self.cluster, (b"X-Etcd-Index", b"%d" % error.index))
        await self.send(connection, request, error.kind.value[2], fields, encode_error(error))

    async def refuse_method(self, connection: ServerConnection, request: Request, allow: str = "") -> None:
        """Respond with 405. `allow` lists the supported methods."""
        fields = ((b"Allow", allow.encode()), *TEXT) if allow else TEXT
        await self.send(connection, request, 405, fields, b"Method Not Allowed\n")


def counted(data: bytes) -> bytes:
    """Count response data for the client of the current task, and return it."""
    current_flow.get().client.sent_bytes += len(data)
    return data


async def read_body(connection: ServerConnection) -> bytes:
    """Return the request body. Raises `ValueError` if it is too large."""
    try:
        return await connection.read_body(BODY_BYTES_MAX)
    except BodyTooLarge as error:
        raise ValueError("http: request body too large") from error


def dumps(value: object) -> str:
    """Return compact JSON. The value must not need Go-specific escaping."""
    return json.dumps(value, separators=(",", ":"))
