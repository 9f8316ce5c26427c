"""Client and server for forwarding a promotion to the leader with POST /members/promote/ID (decimal).

    status  body                                 meaning
    200     the new member list (see `members`)  the learner was promoted
    404     reason                               no such member
    412     reason                               the member is already a voter, or has not caught up
    500     {"message":"Internal Server Error"}  the recipient is not the leader; the caller retries

These responses match etcd's. Any other error is returned as 400, with its gRPC code in X-Error-Code.
"""

from http import HTTPStatus
from typing import Final, NamedTuple

from trioetcd.api.errors import ApiError, Code, ErrorKind
from trioetcd.net.http11 import Response
from trioetcd.node.leader_calls import NotPrimary
from trioetcd.node.protocols import ForwardFailed
from trioetcd.peer.calls.members import BadMembers, decode_members, encode_members
from trioetcd.peer.calls.requests import forward
from trioetcd.peer.protocols import RaftHandler
from trioetcd.peer.transport import Transport
from trioetcd.storage.members import Member

PROMOTE_PATH: Final = "/members/promote"

_ID_END: Final = 2**64
_INTERNAL: Final = b'{"message":"Internal Server Error"}'
_CODE: Final = b"x-error-code"

# Errors that have a dedicated HTTP status and message on this path.
_REFUSALS: Final = (
    (ErrorKind.MEMBER_NOT_FOUND, 404, "membership: ID not found"),
    (ErrorKind.MEMBER_NOT_LEARNER, 412, "membership: can only promote a learner member"),
    (ErrorKind.LEARNER_NOT_READY, 412, "etcdserver: can only promote a learner member which is in sync with leader"),
)


class PromotionReply(NamedTuple):
    """An HTTP response. The body is JSON for 200 and 500, and plain text otherwise. `code` is a gRPC status code."""

    status: int
    body: bytes
    code: int | None = None

    @property
    def headers(self) -> tuple[tuple[bytes, bytes], ...]:
        return () if self.code is None else ((b"X-Error-Code", b"%d" % self.code),)

    @property
    def is_json(self) -> bool:
        return self.status in (HTTPStatus.OK, HTTPStatus.INTERNAL_SERVER_ERROR)


async def handle_promotion(handler: RaftHandler, text: str) -> PromotionReply:
    """Handle POST /members/promote/ID, where `text` is the unparsed ID."""
    if not (text.isascii() and text.isdigit() and len(text) <= 20 and int(text) < _ID_END):
        return PromotionReply(404, f"member {text[:40]} not found in cluster".encode())
    try:
        return PromotionReply(200, encode_members(await handler.promote_member(int(text))))
    except NotPrimary:
        return PromotionReply(500, _INTERNAL)
    except ApiError as error:
        for kind, status, reason in _REFUSALS:
            if error == ApiError.of(kind):
                return PromotionReply(status, reason.encode())
        return PromotionReply(400, error.message.encode(), error.code)


class PromotionForwarder:
    """Forwards promotions to the leader. Implements `node.protocols.PromotionForwarder`."""

    def __init__(self, *, transport: Transport) -> None:
        self._transport = transport

    async def promote(self, leader_id: int, member_id: int) -> tuple[Member, ...]:
        """Promote a learner and return the new member list. May raise `ApiError` or `ForwardFailed`."""
        return _members_of(await forward(self._transport, leader_id, f"{PROMOTE_PATH}/{member_id}"))


def _members_of(response: Response) -> tuple[Member, ...]:
    text = response.body.decode("utf-8", "replace").strip()
    if response.status == HTTPStatus.OK:
        try:
            return decode_members(response.body)
        except BadMembers as error:
            raise ForwardFailed(f"cannot decode the leader's response: {error}") from error
    for kind, status, reason in _REFUSALS:
        if (response.status, text) == (status, reason):
            raise ApiError.of(kind)
    code = response.headers.get(_CODE, b"")
    if response.status == HTTPStatus.BAD_REQUEST and code in {b"%d" % one for one in Code}:
        raise ApiError(Code(int(code)), text)
    raise ForwardFailed(f"status {response.status}: {text[:200]}")
