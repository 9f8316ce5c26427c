"""Answers of the v2 API: heads with the cluster's ID, and errors that are not about keys."""

from __future__ import annotations

import json
from functools import partial

from trioetcd.api.json_encode import quote
from trioetcd.frontend.heads import JSON, TEXT, Cors
from trioetcd.frontend.v2.encoding import encode_error
from trioetcd.http11 import BodyTooLarge, HeaderList, Request, ServerConnection, prepare_head
from trioetcd.node.calls import CallContext
from trioetcd.node.v2.auth import Caller
from trioetcd.storage.v2.errors import V2Error

READ_METHODS = frozenset({"GET", "HEAD", "OPTIONS"})
BODY_BYTES_MAX = 10 << 20
"""Go's limit for forms."""


class Answerer:
    """Sends whole answers. `cluster` is the field that most of them have.

    `statuses` and `users` hold the status and verified user of each audited request until it has been recorded.
    """

    def __init__(self, *, cors: Cors, cluster_id: int, is_audited: bool = False) -> None:
        self._cors = cors
        self.cluster: HeaderList = ((b"X-Etcd-Cluster-Id", b"%x" % cluster_id),)
        self.statuses: dict[Request, int] = {}
        self.users: dict[Request, str] = {}
        self._is_audited = is_audited

    def caller_of(self, request: Request, context: CallContext) -> Caller:
        """Return the unverified credentials of a request."""
        is_recorded = self._is_audited and request.method not in READ_METHODS
        on_verified = partial(self.users.__setitem__, request) if is_recorded else None
        return Caller(request.headers.get(b"authorization", b""), context.http_certificate_user, on_verified)

    def head(self, request: Request, status: int, fields: HeaderList) -> bytes:
        """An encoded head."""
        return prepare_head(status, (*self._cors.fields(request.headers), *fields))

    async def send(
        self, connection: ServerConnection, request: Request, status: int, fields: HeaderList, body: bytes
    ) -> None:
        """Answer."""
        if self._is_audited and request.method not in READ_METHODS:
            self.statuses[request] = status
        await connection.respond_prepared(self.head(request, status, fields), body)

    async def send_json(self, connection: ServerConnection, request: Request, body: str, *, status: int = 200) -> None:
        """Answer with one line of JSON."""
        await self.send(connection, request, status, (*JSON, *self.cluster), f"{body}\n".encode())

    async def refuse(
        self, connection: ServerConnection, request: Request, status: int, text: str, *, fields: HeaderList = ()
    ) -> None:
        """Answer with an error that is not about keys."""
        await self.send(connection, request, status, (*JSON, *fields), f'{{"message":{quote(text)}}}'.encode())

    async def refuse_change(self, connection: ServerConnection, request: Request, error: V2Error) -> None:
        """Answer with an error of the store."""
        fields = (*JSON, *self.cluster, (b"X-Etcd-Index", b"%d" % error.index))
        await self.send(connection, request, error.kind.value[2], fields, encode_error(error))

    async def refuse_method(self, connection: ServerConnection, request: Request, allow: str = "") -> None:
        """Answer 405; `allow` names the methods that there are."""
        fields = ((b"Allow", allow.encode()), *TEXT) if allow else TEXT
        await self.send(connection, request, 405, fields, b"Method Not Allowed\n")


async def read_body(connection: ServerConnection) -> bytes:
    """The whole body. Raises `ValueError` if it is larger than what is taken."""
    try:
        return await connection.read_body(BODY_BYTES_MAX)
    except BodyTooLarge as error:
        raise ValueError("http: request body too large") from error


def dumps(value: object) -> str:
    """JSON without spaces, of what needs no escapes of Go's."""
    return json.dumps(value, separators=(",", ":"))
