"""The payload of a log entry: one or more requests, encoded as msgpack.

    proposal = [id, [request, ...]]
    request  = [number of the operation, user name, auth revision, [field, ...]]

Fields appear in declaration order, including zero values, and an unset message is nil. Operation numbers and field
order are part of the on-disk format: append new ones, but never reorder them. The proposer encodes each request once
(`encode_request`) and concatenates the results (`join_proposal`). The decoder treats its input as untrusted: it bounds
lengths by the input size, checks every type and never executes the data.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any, Final, NamedTuple

import msgpack
import msgspec

from trioetcd.api import messages as m
from trioetcd.api.compiled import Compiled
from trioetcd.api.schema import FieldSpec, WireType, fields_of
from trioetcd.raft.types import make
from trioetcd.storage.internal_ops import (
    AlarmEnded,
    AlarmRaised,
    ClusterVersionSet,
    DowngradeSet,
    HistoryExpired,
    LearnerLimitSet,
    LeaseExpired,
    LeasesRemaining,
    MemberAttributes,
    StandbyReset,
    StandbyUpdated,
    TokenGranted,
)
from trioetcd.storage.v2.request import V2Request

PROPOSAL_BYTES_MAX: Final = 31_000_000
"""The capacity of a WAL record, minus a margin for headers.

The proposer rejects larger requests. Requests are batched into one entry only up to 1 MiB.
"""

_OPERATIONS: Final[dict[int, type]] = {
    1: m.PutRequest,
    2: m.DeleteRangeRequest,
    3: m.TxnRequest,
    4: m.CompactionRequest,
    5: m.LeaseGrantRequest,
    6: m.LeaseRevokeRequest,
    8: m.AlarmRequest,
    9: MemberAttributes,
    10: ClusterVersionSet,
    11: LeaseExpired,
    12: LeasesRemaining,
    13: HistoryExpired,
    20: m.AuthEnableRequest,
    21: m.AuthDisableRequest,
    22: m.AuthUserAddRequest,
    23: m.AuthUserDeleteRequest,
    24: m.AuthUserChangePasswordRequest,
    25: m.AuthUserGrantRoleRequest,
    26: m.AuthUserRevokeRoleRequest,
    27: m.AuthRoleAddRequest,
    28: m.AuthRoleDeleteRequest,
    29: m.AuthRoleGrantPermissionRequest,
    30: m.AuthRoleRevokePermissionRequest,
    31: TokenGranted,
    50: DowngradeSet,
    51: AlarmRaised,
    60: V2Request,
    61: AlarmEnded,
    70: LearnerLimitSet,
    71: StandbyUpdated,
    72: StandbyReset,
}
_NUMBERS: Final = {cls: number for number, cls in _OPERATIONS.items()}

NEWEST_REQUEST: Final = max(_OPERATIONS)
"""Members advertise this number to their peers, so a new request type must use a higher number."""


def number_of(op: type) -> int:
    """Return the operation number of a request type."""
    return _NUMBERS[op]


_PYTHON_TYPES: Final[dict[WireType, type]] = {
    WireType.BYTES: bytes,
    WireType.STRING: str,
    WireType.INT64: int,
    WireType.UINT64: int,
    WireType.UINT32: int,
    WireType.ENUM: int,
    WireType.BOOL: bool,
    WireType.MESSAGE: tuple,
}


class MalformedProposal(Exception):
    """A log entry was written by another program, or has corruption that no checksum detected."""


class RaftRequest(NamedTuple):
    """A request in the log, with its user and the auth revision at which it was authorized."""

    op: object
    username: str = ""
    auth_revision: int = 0


class Proposal(NamedTuple):
    """The requests in one log entry. `id` identifies the proposer's waiters, or is 0 if this member has none."""

    id: int
    requests: tuple[RaftRequest, ...]


# -- encoding

_encode: Final = msgspec.msgpack.Encoder().encode
"""Produces the same bytes as `msgpack` in a third of the time. For decoding, msgspec is no faster."""
_array_header: Final = msgpack.Packer().pack_array_header


def encode_request(request: RaftRequest) -> bytes:
    """Encode one request for `join_proposal`."""
    op, username, auth_revision = request
    return _encode((_NUMBERS[type(op)], username, auth_revision, _ENCODERS[type(op)](op)))


def join_proposal(proposal_id: int, encoded: Sequence[bytes]) -> bytes:
    """Build a log entry's payload from encoded requests."""
    # Avoid msgspec here: it over-allocates by up to 50%, and entries stay in memory until the next snapshot.
    return b"".join((_array_header(2), _encode(proposal_id), _array_header(len(encoded)), *encoded))


def encode_proposal(proposal: Proposal) -> bytes:
    return join_proposal(proposal.id, [*map(encode_request, proposal.requests)])


def _encoder_source(cls: type) -> Iterator[str]:
    """Yield the source lines of an encoder function, `run(message) -> fields`."""
    yield "def run(message):"
    yield "    return ("
    for spec in fields_of(cls):
        field = f"message.{spec.name}"
        if spec.message is None:
            yield f"        {field},"
        elif spec.repeated:
            yield f"        [run_{spec.message().__name__}(one) for one in {field}],"
        else:
            yield f"        None if {field} is None else run_{spec.message().__name__}({field}),"
    yield "    )"


_ENCODERS: Final = Compiled("log encoder", _encoder_source, {})


# -- decoding


def proposal_id(data: bytes) -> int:
    """Return a payload's proposal ID without decoding its requests."""
    unpacker = msgpack.Unpacker(max_buffer_size=PROPOSAL_BYTES_MAX)
    unpacker.feed(data[:16])  # the header of the list is 1 byte, the ID at most 9
    try:
        unpacker.read_array_header()
        number = unpacker.unpack()
    except (ValueError, msgpack.UnpackException) as error:
        raise MalformedProposal(f"an entry of {len(data)} bytes does not begin with an ID: {data[:16]!r}") from error
    if type(number) is not int:
        raise MalformedProposal(f"an entry's ID is {number!r}, not a number")
    return number


def decode_proposal(data: bytes, as_id: int | None = None) -> Proposal:
    """Decode a payload, optionally overriding its ID with `as_id`. Raises only `MalformedProposal`."""
    if len(data) > PROPOSAL_BYTES_MAX:
        raise MalformedProposal(f"an entry of {len(data)} bytes exceeds the limit of {PROPOSAL_BYTES_MAX}")
    try:
        number, requests = msgpack.unpackb(data, use_list=False)
        if type(number) is not int:
            raise TypeError(f"its ID is {number!r}")
        return make(Proposal, (number if as_id is None else as_id, _decode_requests(requests)))
    except (ValueError, TypeError, RecursionError, msgpack.UnpackException) as error:
        raise MalformedProposal(f"an entry of {len(data)} bytes cannot be read: {error}") from error


def _decode_requests(requests: Any) -> tuple[RaftRequest, ...]:
    decoded: list[RaftRequest] = []
    for number, username, auth_revision, fields in requests:
        if type(username) is not str or type(auth_revision) is not int:
            raise TypeError(f"user name {username!r} and auth revision {auth_revision!r} must be str and int")
        cls = _OPERATIONS.get(number)
        if cls is None:
            raise ValueError(f"operation {number!r} is unknown: a newer version of this program wrote it")
        if type(fields) is not tuple:
            raise _wrong(cls, "the request", fields, "a message")
        decoded.append(make(RaftRequest, (_DECODERS[cls](fields), username, auth_revision)))
    return tuple(decoded)


def _wrong(cls: type, name: str, value: object, expected: str) -> TypeError:
    return TypeError(f"{cls.__name__} has an invalid field: {name} is {value!r:.200}, not {expected}")


def _decoder_source(cls: type) -> Iterator[str]:
    """Yield the source lines of a decoder function, `run(fields) -> message`."""
    specs = fields_of(cls)
    yield "def run(fields):"
    yield f"    if len(fields) != {len(specs)}: raise wrong(cls, 'it', fields, '{len(specs)} fields')"
    yield "    message = new(cls)"
    for index, spec in enumerate(specs):
        yield f"    v = fields[{index}]"
        if spec.repeated:
            yield f"    if type(v) is not tuple: raise wrong(cls, {spec.name!r}, v, 'a list')"
            yield f"    message.{spec.name} = items = []"
            yield "    for v in v:"
            yield from (f"        {line}" for line in (*_value_source(spec), "items.append(v)"))
            continue
        if spec.presence:
            yield "    if v is not None:"
        yield from (("        " if spec.presence else "    ") + line for line in _value_source(spec))
        yield f"    message.{spec.name} = v"
    yield "    return message"


def _value_source(spec: FieldSpec) -> Iterator[str]:
    """Yield source lines that type-check and decode the variable `v`."""
    expected = _PYTHON_TYPES[spec.wire_type].__name__
    yield f"if type(v) is not {expected}: raise wrong(cls, {spec.name!r}, v, {spec.wire_type.value!r})"
    if spec.message is not None:
        yield f"v = run_{spec.message().__name__}(v)"


_DECODERS: Final = Compiled("log decoder", _decoder_source, {"new": object.__new__, "wrong": _wrong})
