"""Generates JSON encoders whose output is identical to that of etcd 3.5's gateway.

Fields appear in declaration order under their protobuf names, and zero values are omitted. 64-bit integers are decimal
strings, bytes are base64, and enums use their names. Strings are escaped as in Go's encoding/json, including `<`, `>`
and `&`.

All encoders append to one list that is joined at the end, so nesting causes no extra copies of large values.
"""

import re
from collections.abc import Iterator, Sequence
from typing import Any, Final

import pybase64

from trioetcd.api import messages as m
from trioetcd.api.compiled import Compiled
from trioetcd.api.schema import FieldSpec, WireType, fields_of


def encode(message: object) -> bytes:
    """Encode a message as JSON, without a trailing newline."""
    if type(message) is m.RangeResponse and _are_encoded(message.kvs):
        return _join_range(message)
    parts: list[str] = []
    _WRITERS[type(message)](message, parts)
    return "".join(parts).encode()


def _are_encoded(kvs: Sequence[object]) -> bool:
    """Return True if the key-value pairs are pre-encoded. A list never mixes the two forms."""
    return type(kvs) is list and len(kvs) > 0 and type(kvs[0]) is bytes


def _join_range(response: m.RangeResponse) -> bytes:
    """Encode a range response whose key-value pairs are pre-encoded."""
    start = ["{"]
    if response.header is not None:
        start.append('"header":')
        _write_header(response.header, start)
        start.append(",")
    kvs: Any = response.kvs
    more = b',"more":true' if response.more else b""
    count = b',"count":"%d"' % response.count if response.count else b""
    return b"".join(("".join(start).encode(), b'"kvs":[', b",".join(kvs), b"]", more, count, b"}"))


def encode_all(kvs: Sequence[Any]) -> bytes:
    """Encode one or more key-value pairs as comma-separated JSON objects."""
    if _are_encoded(kvs):
        return b",".join(kvs)
    parts: list[str] = []
    for kv in kvs:
        _WRITERS[m.KeyValue](kv, parts)
        parts.append(",")
    parts.pop()
    return "".join(parts).encode()


def encode_stream_result(body: bytes) -> bytes:
    """Wrap an encoded message in the streaming envelope and append a newline."""
    return b'{"result":%b}\n' % body


def encode_watch_response(response: m.WatchResponse, events: Sequence[bytes]) -> bytes:
    """Encode a WatchResponse with pre-encoded `events`. `response.events` must be empty."""
    head = encode(response)
    if not events:
        return head
    return b'%b,"events":[%b]}' % (head[:-1], b",".join(events))


_ORIGINS_MAX: Final = 64
_origins: Final[dict[tuple[int, int, int], tuple[str, str]]] = {}  # header text before and after the revision


def _write_header(header: m.ResponseHeader, parts: list[str]) -> None:
    """Append a response header. Everything except the revision rarely changes and is cached."""
    if not header.cluster_id and header.revision and not (header.member_id or header.raft_term):
        parts.append(f'{{"revision":"{header.revision}"}}')  # the header of an operation in a transaction
        return
    origin = (header.cluster_id, header.member_id, header.raft_term)
    before, after = _origins.get(origin) or _learn_origin(*origin)
    if header.revision:
        parts.append(f'{before}"revision":"{header.revision}"{after}')
    else:
        parts.append(before.rstrip(",") + (after if before != "{" else after.lstrip(",")))


def _learn_origin(cluster_id: int, member_id: int, raft_term: int) -> tuple[str, str]:
    if len(_origins) >= _ORIGINS_MAX:
        _origins.clear()
    fields = (("cluster_id", cluster_id), ("member_id", member_id))
    before = "{" + "".join(f'"{name}":"{value}",' for name, value in fields if value)
    found = _origins[cluster_id, member_id, raft_term] = (before, f',"raft_term":"{raft_term}"}}' if raft_term else "}")
    return found


def _names_of(cls: type) -> dict[str, Any]:
    """Return the enum name tables used by the generated code."""
    return {
        f"names_{spec.number}": {int(member): f'"{member.name}"' for member in spec.enum}
        for spec in fields_of(cls)
        if spec.enum is not None
    }


def _source(cls: type) -> Iterator[str]:
    """Yield the source of `run(message, parts)`, which appends the message's JSON to `parts`."""
    yield "def run(message, parts):"
    yield "    add = parts.append"
    yield "    comma = '{'"  # the separator before the next field
    for place, spec in enumerate(fields_of(cls)):
        label = f'{{comma}}"{spec.name}":' if place else f'{{{{"{spec.name}":'  # the first field opens the object
        yield f"    v = message.{spec.name}"
        yield "    if v is not None:" if spec.presence else "    if v:"
        yield from (f"        {line}" for line in _field(spec, label))
        yield "        comma = ','"
    yield "    add('{}' if comma == '{' else '}')"


def _field(spec: FieldSpec, label: str) -> Iterator[str]:
    """Yield code that appends `label` and the field value `v`."""
    if spec.repeated:
        yield f"add(f'{label}')"
        yield "comma = '['"
        yield "for v in v:"
        yield from (f"    {line}" for line in _value(spec, label="{comma}"))
        yield "    comma = ','"
        yield "add(']')"
    else:
        yield from _value(spec, label=label)


def _value(spec: FieldSpec, *, label: str) -> Iterator[str]:
    """Yield code that appends `label` and the single value `v`. `label` is an f-string fragment."""
    match spec.wire_type:
        case WireType.BYTES:
            yield f"""add(f'{label}"{{b64(v)}}"')"""
        case WireType.STRING:
            yield f"""add(f'{label}{{quote(v)}}')"""
        case WireType.INT64 | WireType.UINT64:
            yield f"""add(f'{label}"{{v}}"')"""
        case WireType.UINT32:
            yield f"""add(f'{label}{{v}}')"""
        case WireType.BOOL:
            yield f"""add(f'{label}true' if v else f'{label}false')"""
        case WireType.ENUM:
            yield f"""add(f'{label}{{names_{spec.number}.get(v) or int(v)}}')"""
        case WireType.MESSAGE:
            assert spec.message is not None, "a message field must declare its class"
            yield "add(comma)" if label == "{comma}" else f"add(f'{label}')"
            yield f"run_{spec.message().__name__}(v, parts)"


_SPECIAL: Final = re.compile('[\x00-\x1f"\\\\<>&\u2028\u2029\ud800-\udfff]')
_SHORT_ESCAPES: Final = {'"': '\\"', "\\": "\\\\", "\n": "\\n", "\r": "\\r", "\t": "\\t"}


def quote(text: str) -> str:
    """Quote an HTML-safe JSON string as Go does. Unpaired surrogates become U+FFFD."""
    return f'"{_SPECIAL.sub(_escape, text)}"'


def _escape(match: re.Match[str]) -> str:
    character = match.group()
    if "\ud800" <= character <= "\udfff":
        return "\\ufffd"
    return _SHORT_ESCAPES.get(character) or f"\\u{ord(character):04x}"


_b64: Final = pybase64.b64encode_as_string
_WRITERS: Final = Compiled("json encoder", _source, {"b64": _b64, "quote": quote}, _names_of)
_WRITERS[m.ResponseHeader] = _write_header
