"""Records v2 write requests in the audit log."""

from __future__ import annotations

from http import HTTPStatus

from trioetcd.frontend.limited import Handler
from trioetcd.frontend.v2.responses import READ_METHODS, Responder
from trioetcd.net.http11 import Request, ServerConnection
from trioetcd.node.calls import CallContext
from trioetcd.node.diagnostics.subjects import truncate
from trioetcd.node.monitoring.audit import AuditLog
from trioetcd.node.v2.auth import basic_credentials


class AuditedHandler:
    """Wraps a handler and writes an audit record for each request that may write."""

    def __init__(self, handler: Handler, *, responder: Responder, audit: AuditLog) -> None:
        self.is_stream = handler.is_stream
        self._handler = handler
        self._responder = responder
        self._audit = audit

    async def handle(self, connection: ServerConnection, request: Request, context: CallContext) -> None:
        """Serve a request and record it. If the client disconnects, there is no status, but the write may apply."""
        try:
            await self._handler.handle(connection, request, context)
        finally:
            if request.method not in READ_METHODS:
                self._record(request, context)

    def _record(self, request: Request, context: CallContext) -> None:
        status = self._responder.statuses.pop(request, None)
        user = self._responder.users.pop(request, "")
        credentials = basic_credentials(request.headers.get(b"authorization", b""))
        claimed = context.http_certificate_user if credentials is None else credentials.name
        is_trusted = user or (status is not None and status < HTTPStatus.BAD_REQUEST)
        self._audit.record(
            method=f"{truncate(request.method)} /v2",
            user=user,
            remote=context.remote,
            request={"path": request.path if is_trusted else truncate(request.path)},
            outcome="no answer" if status is None else str(status),
            **({"claimed_user": truncate(claimed)} if claimed and not user else {}),
        )
