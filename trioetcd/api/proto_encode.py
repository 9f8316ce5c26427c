"""Messages to protobuf, compiled from the table (proto3's rules; the bytes are those of etcd's Go code).

    int64, uint64, uint32, bool, enum  varint; negative ones as 10 bytes
    bytes, string, message             length-delimited
    repeated numbers                   packed: one length-delimited field with all of them

Zero values are left out; a message that is set is written even when it is empty, and so is the set member of a oneof.
Fields are written in the order of their numbers.

A tag and the byte behind it, a small number or a short length, are looked up together.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from functools import cache
from typing import Any, Final

from trioetcd.api import messages as m
from trioetcd.api.compiled import Compiled
from trioetcd.api.proto_wire import DELIMITED, by_number, is_packed, tag_of
from trioetcd.api.schema import FieldSpec, WireType, fields_of
from trioetcd.varint import BYTES, HIGHS, varint, varint_size

_HIGH_MASK: Final = (1 << 57) - 1


def encode(message: object) -> bytes:
    """Return the protobuf encoding of a message."""
    encoded: bytes = _ENCODERS[type(message)](message)
    return encoded


def encoded_size(message: object) -> int:
    """The length of `encode(message)` in bytes, without encoding: 0.25 us for a put."""
    size: int = _SIZES[type(message)](message)
    return size


def encode_watched_event(event: m.Event) -> bytes:
    """One event as it stands in a WatchResponse, tag and length included: for `encode_watch_response`."""
    encoded = encode(event)
    return b"".join((_WATCHED_EVENT_TAG, varint(len(encoded)), encoded))


def encode_watch_response(response: m.WatchResponse, events: Sequence[bytes]) -> bytes:
    """The encoding of a WatchResponse with these events, which are encoded already; it has none itself.

    Events are the last field.
    """
    return b"".join((encode(response), *events))


@cache
def tagged(tag: int) -> tuple[bytes, ...]:
    """The bytes of a tag with each byte that may follow it."""
    return tuple(varint(tag) + byte for byte in BYTES)


_HEADERS_MAX: Final = 1024
_headers: Final[dict[tuple[int, int, int, int], tuple[bytes, bytes]]] = {}


def _encode_header(header: m.ResponseHeader) -> bytes:
    """A header by hand, tag and length included, as it stands in front of every response.

    All but one byte of it is the same for 128 revisions.
    """
    revision = header.revision
    if revision < 128:
        return _encode_any_header(header)
    origin = (header.cluster_id, header.member_id, header.raft_term, revision >> 7)
    around = _headers.get(origin)
    if around is None:
        before = encode(m.ResponseHeader(header.cluster_id, header.member_id)) + _REVISION_TAG
        behind = HIGHS[revision >> 7] + encode(m.ResponseHeader(raft_term=header.raft_term))
        if len(_headers) >= _HEADERS_MAX:
            _headers.clear()
        around = b"\x0a" + varint(len(before) + 1 + len(behind)) + before, behind
        _headers[origin] = around
    return BYTES[revision & 0x7F | 0x80].join(around)


def _encode_any_header(header: m.ResponseHeader) -> bytes:
    encoded = encode(header)
    return b"\x0a" + varint(len(encoded)) + encoded


def _encode_source(cls: type) -> Iterator[str]:
    """The lines of `run(message) -> bytes`."""
    for tag in {tag_of(spec, packed=is_packed(spec)) for spec in fields_of(cls)}:
        yield f"tagged_{tag} = tagged({tag})"
    yield "def run(message):"
    yield "    parts = []"
    for spec in by_number(cls):
        yield f"    v = message.{spec.name}"
        yield "    if v is not None:" if spec.presence else "    if v:"
        yield from (f"        {line}" for line in _encode_field(spec))
    yield "    return b''.join(parts)"


def _encode_field(spec: FieldSpec) -> Iterator[str]:
    """Add the field that holds `v`."""
    if is_packed(spec):
        yield f"v = b''.join([{_number('x', spec)} for x in v])"
        yield from _add_delimited(tag_of(spec, packed=True))
    elif spec.wire_type not in DELIMITED:
        yield f"parts.append({_number('v', spec, tag_of(spec))})"
    elif spec.message is not None and spec.message() is m.ResponseHeader and spec.number == 1:
        yield "parts.append(encode_header(v))"
    else:
        if spec.repeated:
            yield "for v in v:"
        indent = "    " if spec.repeated else ""
        if spec.message is not None:
            yield f"{indent}v = run_{spec.message().__name__}(v)"
        elif spec.wire_type is WireType.STRING:
            yield f"{indent}v = v.encode()"
        yield from (indent + line for line in _add_delimited(tag_of(spec)))


def _add_delimited(tag: int) -> Iterator[str]:
    yield "n = len(v)"
    yield f"parts.append({_unsigned('n', tag)})"
    yield "parts.append(v)"


def _number(name: str, spec: FieldSpec, tag: int | None = None) -> str:
    """The bytes of a number, behind its tag if that is given."""
    if spec.wire_type is WireType.BOOL:
        return _table(tag) + f"[{name}]"
    if spec.wire_type in (WireType.INT64, WireType.ENUM):  # negative ones have the high bits of 64
        table = _table(tag)
        return (
            f"{table}[{name}] if 0 <= {name} < 128 else {table}[{name} & 127 | 128] + highs[{name} >> 7 & {_HIGH_MASK}]"
        )
    return _unsigned(name, tag)


def _unsigned(name: str, tag: int | None) -> str:
    table = _table(tag)
    return f"{table}[{name}] if {name} < 128 else {table}[{name} & 127 | 128] + highs[{name} >> 7]"


def _table(tag: int | None) -> str:
    return "plain" if tag is None else f"tagged_{tag}"


def _size_source(cls: type) -> Iterator[str]:
    """The lines of `run(message) -> int`."""
    yield "def run(message):"
    yield "    size = 0"
    for spec in by_number(cls):
        tag_size = len(varint(tag_of(spec)))
        yield f"    v = message.{spec.name}"
        yield "    if v is not None:" if spec.presence else "    if v:"
        if is_packed(spec):
            yield f"        n = sum([varint_size({_number_of(spec, 'x')}) for x in v])"
            yield f"        size += {tag_size} + varint_size(n) + n"
        elif spec.wire_type in DELIMITED:
            yield "        for v in v:" if spec.repeated else "        if True:"
            if spec.message is not None:
                yield f"            n = run_{spec.message().__name__}(v)"
            elif spec.wire_type is WireType.STRING:
                yield "            n = len(v) if v.isascii() else len(v.encode())"
            else:
                yield "            n = len(v)"
            yield f"            size += {tag_size + 1} + n if n < 128 else {tag_size} + varint_size(n) + n"
        else:
            yield f"        size += {tag_size} + varint_size({_number_of(spec, 'v')})"
    yield "    return size"


def _number_of(spec: FieldSpec, value: str) -> str:
    """The unsigned number that stands on the wire for a value of the field."""
    if spec.wire_type in (WireType.INT64, WireType.ENUM):
        return f"{value} & 0xffffffffffffffff"
    return value


_ENCODERS: Final = Compiled(
    "proto encoder", _encode_source, {"plain": BYTES, "highs": HIGHS, "tagged": tagged, "encode_header": _encode_header}
)
_SIZES: Final = Compiled("proto size", _size_source, {"varint_size": varint_size})

_encode_any_range: Final = _ENCODERS[m.RangeResponse]


def _encode_range(response: m.RangeResponse) -> bytes:
    """The answer to a range, whose versions may be encoded already, as they stand in it."""
    kvs: Sequence[Any] = response.kvs
    if not kvs or type(kvs[0]) is not bytes:
        encoded: bytes = _encode_any_range(response)
        return encoded
    header = b"" if response.header is None else _encode_header(response.header)
    count = _COUNT + varint(response.count) if response.count else b""
    return b"".join((header, *kvs, _MORE if response.more else b"", count))


_ENCODERS[m.RangeResponse] = _encode_range

_MORE: Final = encode(m.RangeResponse(more=True))
_COUNT: Final = encode(m.RangeResponse(count=1))[:1]
_REVISION_TAG: Final = encode(m.ResponseHeader(revision=1))[:1]
_WATCHED_EVENT_TAG: Final = encode(m.WatchResponse(events=[m.Event()]))[:1]
