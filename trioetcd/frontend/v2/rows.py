"""The routing table of the v2 API, and audit logging for its write requests."""

from collections.abc import Callable
from http import HTTPStatus

from trioetcd.frontend.http.handlers import Handler
from trioetcd.frontend.http.response_headers import JSON, Cors
from trioetcd.frontend.http.routes import Route
from trioetcd.frontend.v2 import auth, keys, members
from trioetcd.frontend.v2.charged import ChargedHandler
from trioetcd.frontend.v2.responses import READ_METHODS, Responder, dumps
from trioetcd.net.http11 import Request, ServerConnection
from trioetcd.node.calls import CallContext
from trioetcd.node.diagnostics.subjects import truncate
from trioetcd.node.monitoring.audit import AuditLog
from trioetcd.node.v2.auth import basic_credentials
from trioetcd.node.v2.services import V2Services

_KEY_METHODS = "HEAD,GET,PUT,POST,DELETE"


class StatsHandler:
    """Serves a statistics endpoint. `read` returns None if it requires this member to be the leader."""

    is_stream = False

    def __init__(self, *, read: Callable[[], object | None], responder: Responder) -> None:
        self._read = read
        self._responder = responder

    async def handle(self, connection: ServerConnection, request: Request, _: CallContext) -> None:
        found = self._read()
        if found is None:
            await self._responder.refuse(connection, request, 403, "not current leader")
        else:
            await self._responder.send(connection, request, 200, JSON, dumps(found).encode())


def v2_rows(services: V2Services, *, cors: Cors, audit: AuditLog | None = None) -> dict[str, Route]:
    """Return the v2 routes. Writes are recorded in `audit`, if given."""
    responder = Responder(cors=cors, cluster_id=services.cluster_id, is_audited=audit is not None)

    def wrap(handler: Handler) -> Handler:
        charged = ChargedHandler(handler, services=services, responder=responder)
        return charged if audit is None else AuditedHandler(charged, responder=responder, audit=audit)

    return {
        path: row._replace(handler=wrap(row.handler), waiting=row.waiting and wrap(row.waiting))
        for path, row in _rows(services, responder).items()
    }


def _rows(services: V2Services, responder: Responder) -> dict[str, Route]:

    def keys_handler(*, is_stream: bool) -> keys.KeysHandler:
        return keys.KeysHandler(services=services, responder=responder, is_stream=is_stream)

    of_keys = Route(
        keys_handler(is_stream=False),
        frozenset(_KEY_METHODS.split(",")),
        _KEY_METHODS.encode(),
        waiting=keys_handler(is_stream=True),
    )
    of_members = Route(members.MembersHandler(services=services, responder=responder), frozenset())
    of_auth = Route(auth.AuthHandler(auth=services.auth, responder=responder), frozenset())
    stats = {"self": services.stats.own, "leader": services.stats.leader, "store": services.stats.store}
    return {
        keys.PREFIX: of_keys,
        f"{keys.PREFIX}/": of_keys,
        members.PREFIX: of_members,
        f"{members.PREFIX}/": of_members,
        "/v2/machines": Route(members.MachinesHandler(services=services, responder=responder), frozenset()),
        **{
            f"/v2/stats/{name}": Route(StatsHandler(read=read, responder=responder), frozenset({"GET"}), b"GET")
            for name, read in stats.items()
        },
        f"{auth.PREFIX}/enable": of_auth,
        **{f"{auth.PREFIX}/{kind}{end}": of_auth for kind in ("users", "roles") for end in ("", "/")},
    }


class AuditedHandler:
    """Wraps a handler and writes an audit record for each request that may write."""

    def __init__(self, handler: Handler, *, responder: Responder, audit: AuditLog) -> None:
        self.is_stream = handler.is_stream
        self._handler = handler
        self._responder = responder
        self._audit = audit

    async def handle(self, connection: ServerConnection, request: Request, context: CallContext) -> None:
        """Serve and record a request. After a disconnect, the status is unknown and the write may still be applied."""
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
