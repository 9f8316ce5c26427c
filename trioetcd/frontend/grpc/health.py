"""The `grpc.health.v1.Health` service, used by load balancers and probes."""

from enum import IntEnum
from typing import Final

from trioetcd.api.errors import ApiError, Code
from trioetcd.api.proto_codec import ProtoError, decode, encode
from trioetcd.api.schema import enum, enumeration, message, nested, string
from trioetcd.frontend.grpc.framing import frame_message
from trioetcd.frontend.grpc.message_method import MessageMethod
from trioetcd.frontend.grpc.session import GrpcSession
from trioetcd.frontend.grpc.status import HEAD, OK, internal
from trioetcd.net.http2 import Stream, StreamOwner
from trioetcd.node.calls import CallContext

CHECK: Final = "/grpc.health.v1.Health/Check"
LIST: Final = "/grpc.health.v1.Health/List"
WATCH: Final = "/grpc.health.v1.Health/Watch"
_REQUEST_BYTES_MAX: Final = 4096


@enum("grpc.health.v1.HealthCheckResponse.ServingStatus")
class ServingStatus(IntEnum):
    UNKNOWN = 0
    SERVING = 1
    NOT_SERVING = 2
    SERVICE_UNKNOWN = 3


@message("grpc.health.v1.HealthCheckRequest")
class HealthCheckRequest:
    """Selects a service. An empty name refers to the entire server."""

    service: str = string(1)


@message("grpc.health.v1.HealthCheckResponse")
class HealthCheckResponse:
    status: int = enumeration(1, ServingStatus)


@message("grpc.health.v1.HealthListResponse.StatusesEntry")
class StatusesEntry:
    key: str = string(1)
    value: HealthCheckResponse | None = nested(2, lambda: HealthCheckResponse)


@message("grpc.health.v1.HealthListResponse")
class HealthListResponse:
    statuses: list[StatusesEntry] = nested(1, lambda: StatusesEntry, repeated=True)


class HealthListMethod(MessageMethod):
    """Lists the only service that has a status: the server as a whole, whose name is empty."""

    def __init__(self) -> None:
        super().__init__(_REQUEST_BYTES_MAX)

    def serve(self, session: GrpcSession, stream: Stream, _: CallContext, __: bytes) -> None:
        response = HealthListResponse([StatusesEntry("", HealthCheckResponse(ServingStatus.SERVING))])
        session.connection.respond(stream, HEAD, frame_message(encode(response)), OK)
        session.flush()


class HealthMethod(MessageMethod):
    """Implements Check, or Watch if `watches` is true. The status only changes when the member shuts down."""

    def __init__(self, *, watches: bool) -> None:
        super().__init__(_REQUEST_BYTES_MAX)
        self._watches = watches

    def serve(self, session: GrpcSession, stream: Stream, _: CallContext, data: bytes) -> None:
        try:
            is_known = not decode(HealthCheckRequest, data).service
        except ProtoError as error:
            session.refuse(stream, internal(f"grpc: error unmarshalling request: {error}"))
            return
        connection = session.connection
        if self._watches:
            connection.start(stream, HEAD)
            connection.send(stream, _framed(ServingStatus.SERVING if is_known else ServingStatus.SERVICE_UNKNOWN))
            stream.owner = _HealthWatch(session, stream)
        elif is_known:
            connection.respond(stream, HEAD, _framed(ServingStatus.SERVING), OK)
        else:
            session.refuse(stream, ApiError(Code.NOT_FOUND, "unknown service"))
        session.flush()


class _HealthWatch(StreamOwner):
    __slots__ = ("_session", "_stream")

    def __init__(self, session: GrpcSession, stream: Stream) -> None:
        self._session = session
        self._stream = stream

    def stop(self) -> None:
        self._session.connection.send(self._stream, _framed(ServingStatus.NOT_SERVING))
        self._session.connection.end(self._stream, OK)
        self._session.flush()


def _framed(status: ServingStatus) -> bytes:
    return frame_message(encode(HealthCheckResponse(status)))
