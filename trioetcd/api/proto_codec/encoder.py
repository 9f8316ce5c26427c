"""Generates proto3 encoders whose output is identical to etcd's.

    int64, uint64, uint32, bool, enum  varint (10 bytes if negative)
    bytes, string, message             length-delimited
    repeated numbers                   packed into one length-delimited field

Fields are written in field number order. Zero values are omitted, but message fields and oneof members are written
whenever they are set.

For speed, a tag and the first byte of its value come from a single lookup table, and the remaining bytes from a
cache. A number is checked against the range of its field when it enters that cache.
"""

from collections.abc import Iterable, Iterator, Sequence
from functools import cache
from typing import Any, Final

from trioetcd.api import messages as m
from trioetcd.api.compiled import Compiled
from trioetcd.api.proto_codec.wire import DELIMITED, by_number, is_packed, tag_of
from trioetcd.api.schema import INTEGER_RANGES, FieldSpec, WireType, check_integers, fields_of
from trioetcd.util.varint import BYTES, RECURRING, varint, varint_size

_CACHED_MAX: Final = 16_384


class _CheckedVarints(dict[int, bytes]):
    """Encodes the numbers of one wire type, without their lowest `shift` bits. Raises OverflowError for others."""

    def __init__(self, wire_type: WireType, shift: int) -> None:
        super().__init__()
        self._low, self._high = (limit >> shift for limit in INTEGER_RANGES[wire_type])
        self._mask = (1 << 64 - shift) - 1  # negative values are sign-extended to 64 bits

    def __missing__(self, number: int) -> bytes:
        if not self._low <= number <= self._high:
            raise OverflowError(f"{number} is out of range")
        if len(self) >= _CACHED_MAX:
            self.clear()
        encoded = self[number] = varint(number & self._mask)
        return encoded


def encode(message: object) -> bytes:
    """Return the protobuf encoding of a message. Raises ValueError if an integer is out of range."""
    try:
        encoded: bytes = _ENCODERS[type(message)](message)
    except OverflowError:
        check_integers(message)
        raise
    return encoded


def encoded_size(message: object) -> int:
    """Return `len(encode(message))` without encoding the message."""
    size: int = _SIZES[type(message)](message)
    return size


def encode_watched_event(kv: m.KeyValue, prev_kv: m.KeyValue | None) -> bytes:
    """Encode an event for `encode_watch_response`, including its tag and length. Deletions have no create revision."""
    current, previous = _encode_kv(kv), b""
    head = (_PUT_AND_KV_TAG if kv.create_revision else _DELETE_AND_KV_TAG) + RECURRING[len(current)]
    if prev_kv is not None:
        previous = _encode_kv(prev_kv)
        previous = _PREV_KV_TAG + RECURRING[len(previous)] + previous
    return b"".join((_WATCHED_EVENT_TAG, RECURRING[len(head) + len(current) + len(previous)], head, current, previous))


def encode_watch_response(response: m.WatchResponse, events: Iterable[bytes]) -> bytes:
    """Encode a WatchResponse with pre-encoded `events`. `response.events` must be empty.

    The events can simply be appended, because they are the last field.
    """
    return b"".join((encode(response), *events))


@cache
def tagged(tag: int) -> tuple[bytes, ...]:
    """Return a table of the encoded tag followed by each possible byte."""
    return tuple(varint(tag) + byte for byte in BYTES)


def _encode_source(cls: type) -> Iterator[str]:
    """Yield the source of `run(message) -> bytes`."""
    for tag in {tag_of(spec) for spec in fields_of(cls) if spec.wire_type not in DELIMITED}:
        yield f"tagged_{tag} = tagged({tag})"
    yield "def run(message):"
    yield "    parts = []"
    for spec in by_number(cls):
        yield f"    v = message.{spec.name}"
        yield "    if v is not None:" if spec.presence else "    if v:"
        yield from (f"        {line}" for line in _encode_field(spec))
    yield "    return b''.join(parts)"


def _encode_field(spec: FieldSpec) -> Iterator[str]:
    """Yield code that appends the field value `v`."""
    if is_packed(spec):
        yield f"v = b''.join([{_number('x', spec)} for x in v])"
        yield from _add_delimited(tag_of(spec, packed=True))
    elif spec.wire_type is WireType.UINT64:  # IDs and terms
        yield f"parts += {varint(tag_of(spec))!r}, uint64[v]"
    elif spec.wire_type not in DELIMITED:
        yield f"parts.append({_number('v', spec, tag_of(spec))})"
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
    yield f"parts += {varint(tag)!r}, recurring[len(v)], v"


def _number(name: str, spec: FieldSpec, tag: int | None = None) -> str:
    """Return an expression that encodes the variable `name` as a varint, preceded by `tag` if given."""
    table = "plain" if tag is None else f"tagged_{tag}"
    if spec.wire_type is WireType.BOOL:
        return f"{table}[1 if {name} else 0]"
    high = f"high_{spec.wire_type.value}"
    return f"{table}[{name}] if 0 <= {name} < 128 else {table}[{name} & 127 | 128] + {high}[{name} >> 7]"


def _size_source(cls: type) -> Iterator[str]:
    """Yield the source of `run(message) -> int`."""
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
    """Return an expression for the unsigned wire representation of `value`."""
    if spec.wire_type in (WireType.INT64, WireType.ENUM):
        return f"{value} & 0xffffffffffffffff"
    return value


_ENCODERS: Final = Compiled(
    "proto encoder",
    _encode_source,
    {"plain": BYTES, "recurring": RECURRING, "tagged": tagged, "uint64": _CheckedVarints(WireType.UINT64, 0)}
    | {f"high_{kind.value}": _CheckedVarints(kind, 7) for kind in INTEGER_RANGES},
)
_SIZES: Final = Compiled("proto size", _size_source, {"varint_size": varint_size})

_encode_any_range: Final = _ENCODERS[m.RangeResponse]


def _encode_range(response: m.RangeResponse) -> bytes:
    """Encode a range response whose key-value pairs may be pre-encoded, including their tags and lengths."""
    if parts := range_parts(response):
        return b"".join(parts)
    encoded: bytes = _encode_any_range(response)
    return encoded


def range_parts(response: m.RangeResponse) -> list[bytes] | None:
    """Return the parts of a range response's encoding, or None unless its pairs are pre-encoded."""
    kvs: Sequence[Any] = response.kvs
    if not kvs or type(kvs[0]) is not bytes:
        return None
    before, after = m.RangeResponse(response.header), m.RangeResponse(more=response.more, count=response.count)
    return [_encode_any_range(before), *kvs, _encode_any_range(after)]


_ENCODERS[m.RangeResponse] = _encode_range

_encode_kv: Final = _ENCODERS[m.KeyValue]
_WATCHED_EVENT_TAG: Final = encode(m.WatchResponse(events=[m.Event()]))[:-1]
_PUT_AND_KV_TAG: Final = encode(m.Event(m.EventType.PUT, m.KeyValue()))[:-1]
_DELETE_AND_KV_TAG: Final = encode(m.Event(m.EventType.DELETE, m.KeyValue()))[:-1]
_PREV_KV_TAG: Final = encode(m.Event(prev_kv=m.KeyValue()))[:-1]
