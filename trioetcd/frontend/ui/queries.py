"""The dashboard's own reads, which etcd's API has no cheap way to do. Each is a POST of a `Query` in JSON.

A query counts as one `Range` call of its user, is as current as one, and needs the same permissions. Its work is
bounded, and the page continues a longer search with further queries.
"""

from collections.abc import Awaitable, Callable
from typing import Annotated, Final

import msgspec

from trioetcd.api import messages as m
from trioetcd.api.errors import ApiError, Code, ErrorKind
from trioetcd.net.http11 import BadBody, BodyDiscarded, BodyTooLarge, ServerConnection
from trioetcd.node.calls import CallContext
from trioetcd.node.limits.charges import WAIT_SECONDS_MAX, Refused
from trioetcd.node.monitoring.member_view import MemberView
from trioetcd.scheduling.slicing import Slices
from trioetcd.scheduling.slicing.runner import run_slices
from trioetcd.storage.mvcc.revision import main_of, position_after
from trioetcd.storage.mvcc.versions import end_of

DELETIONS_MAX: Final = 1000
NAMES_MAX: Final = 100
_BODY_BYTES_MAX: Final = 8 << 20  # more than two keys of the largest default request, in Base64
_RESPONSE_BYTES_MAX: Final = 1 << 20


type _Names = Annotated[tuple[bytes, ...], msgspec.Meta(max_length=NAMES_MAX)]


class Query(msgspec.Struct):
    """The first fields mean the same as in a `RangeRequest`. Each query uses only some."""

    key: bytes = b""
    range_end: bytes = b""
    revision: Annotated[int, msgspec.Meta(ge=0)] = 0
    keys: _Names = ()
    folders: _Names = ()
    locks: _Names = ()
    queues: _Names = ()


type Read = Callable[[MemberView, CallContext, Query], Awaitable[object]]


async def serve_query(read: Read, member: MemberView, connection: ServerConnection, context: CallContext) -> object:
    """Admit the request on a connection, and return the result of `read`. Raises `ApiError`."""
    parts, limiter = member.parts, member.services.limiter
    context = await limiter.settle("Range", context)
    try:
        client = limiter.charge("Range", context, 0)
        await limiter.wait_turn(client, "Range", context, 0, seconds_max=WAIT_SECONDS_MAX, is_watcher=False)
    except Refused as refusal:
        await refusal.delay()
        raise
    parts.authenticator.check_user(context)
    try:
        query = msgspec.json.decode(await connection.read_body(_BODY_BYTES_MAX), type=Query, strict=False)
    except BodyDiscarded as error:
        raise ApiError.of(ErrorKind.REQUEST_TOO_MANY_REQUESTS) from error
    except (BadBody, BodyTooLarge, msgspec.DecodeError, RecursionError) as error:
        raise ApiError(Code.INVALID_ARGUMENT, f"invalid query: {error}") from error
    if member.is_learner():
        raise ApiError.of(ErrorKind.NOT_SUPPORTED_FOR_LEARNER)
    if not member.has_leader():  # waiting for one would occupy the browser's few connections
        raise ApiError.of(ErrorKind.NO_LEADER)
    await member.probe_read(serializable=parts.machine.standby.active)
    return await read(member, context, query)


async def read_deletions(member: MemberView, context: CallContext, query: Query) -> object:
    """List the deleted keys of a range, or the deletion because of which one key is absent at a revision.

    Compacted deletions are left out. `next` is the key at which to continue, if any.
    """

    def look_up() -> Slices[object]:
        yield  # takes its turn with other large reads
        member.parts.authenticator.check_read(context, m.RangeRequest(query.key, query.range_end))
        store = member.parts.machine.store
        keys = store.index.dead(query.key, end_of(query.range_end), DELETIONS_MAX) if query.range_end else [query.key]
        position, deletions, size_bytes = position_after(query.revision or store.revision), [], 0
        for number, key in enumerate(keys, start=1):
            if (revision := main_of(store.index.deletion_before(key, position))) > max(store.compact_revision, 0):
                deletions.append({"key": key, "revision": str(revision)})
                size_bytes += len(key)
            if number == DELETIONS_MAX or (size_bytes >= _RESPONSE_BYTES_MAX and number < len(keys)):
                return {"deletions": deletions, "next": key + b"\0"}
        return {"deletions": deletions, "next": None}

    return await run_slices(look_up())
