"""The gRPC routing table. Errors for unknown methods match grpc-go's."""

from collections.abc import Callable, Mapping
from functools import lru_cache, partial
from typing import Final

from trioetcd.api.errors import ApiError, Code
from trioetcd.api.services import RPCS, Rpc
from trioetcd.frontend.errors import deadline_exceeded
from trioetcd.frontend.grpc.health import CHECK, LIST, WATCH, HealthListMethod, HealthMethod
from trioetcd.frontend.grpc.metadata import TIMEOUT, client_version_of, context_of, is_expired, parse_timeout
from trioetcd.frontend.grpc.plain_requests import PlainRequests
from trioetcd.frontend.grpc.session import GrpcRoute, GrpcSession, Method
from trioetcd.frontend.grpc.status import internal
from trioetcd.frontend.grpc.streaming import StreamMethod
from trioetcd.frontend.grpc.unary import UnaryMethod
from trioetcd.frontend.member import FrontendMember
from trioetcd.net.http2 import RequestHeaders, Stream
from trioetcd.node.calls import CallContext

_CONTENT_TYPE: Final = b"application/grpc"
_VERSIONS_MAX: Final = 8
"""The number of client versions for which method objects are cached."""


class RefusingMethod(Method):
    """Rejects every request with the same error."""

    def __init__(self, error: ApiError, *, http_status: int = 200) -> None:
        self._error = error
        self._http_status = http_status

    def begin(self, session: GrpcSession, stream: Stream, _: CallContext) -> None:
        session.refuse(stream, self._error, self._http_status)


def _is_grpc(content_type: bytes) -> bool:
    kind, rest = content_type[: len(_CONTENT_TYPE)], content_type[len(_CONTENT_TYPE) :]
    return kind == _CONTENT_TYPE and rest[:1] in (b"", b"+", b";")


class Methods:
    """Maps each path to a method factory. Methods are created per client version, which is a metrics label."""

    def __init__(self, rows: Mapping[str, Callable[[str], Method]]) -> None:
        self._rows = {path.encode(): lru_cache(_VERSIONS_MAX)(make) for path, make in rows.items()}
        self._services = {path.rpartition("/")[0].removeprefix("/") for path in rows}

    def find(self, head: RequestHeaders) -> GrpcRoute:
        """Return the route for requests with these headers."""
        if not _is_grpc(head.first(b"content-type") or b""):
            return GrpcRoute(PlainRequests(), is_grpc=False)
        if head.method != b"POST":
            text = f'Received a HEADERS frame with :method "{head.method.decode("latin-1")}" which should be POST'
            return GrpcRoute(RefusingMethod(internal(text), http_status=405))
        make_method = self._rows.get(head.path)
        try:
            if is_expired(parse_timeout(head.first(TIMEOUT))):  # present unless the header cache cut it out
                raise deadline_exceeded()
            if make_method is None:
                return GrpcRoute(self._unknown(head.path))
            method = make_method(client_version_of(head))
        except ApiError as error:
            return GrpcRoute(RefusingMethod(error))
        return GrpcRoute(method, context_of(head))

    def _unknown(self, path: bytes) -> RefusingMethod:
        name = path.decode("latin-1")
        service, slash, method = name.removeprefix("/").rpartition("/")
        if not slash:
            text = f'malformed method name: "{name}"'
        elif service in self._services:
            text = f"unknown method {method} for service {service}"
        else:
            text = f"unknown service {service}"
        return RefusingMethod(ApiError(Code.UNIMPLEMENTED, text))


def build_methods(*, member: FrontendMember, max_request_bytes: int) -> Methods:

    def make(rpc: Rpc, client_version: str) -> Method:
        kind = StreamMethod if rpc.client_streaming or rpc.server_streaming else UnaryMethod
        calls = member.rpc_calls(rpc, client_version)
        return kind(rpc=rpc, services=member.services, calls=calls, max_request_bytes=max_request_bytes)

    health = {CHECK: HealthMethod(watches=False), WATCH: HealthMethod(watches=True), LIST: HealthListMethod()}
    return Methods(
        {path: partial(_same, method) for path, method in health.items()}
        | {rpc.grpc_path: partial(make, rpc) for rpc in RPCS}
    )


def _same(method: Method, _: str) -> Method:
    return method
