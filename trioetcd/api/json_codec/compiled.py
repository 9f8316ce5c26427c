"""Generates, for each message class, a function that builds the message from parsed JSON.

The functions raise ValueError or TypeError for any input that Go might treat differently; the caller then uses
`general.py`.
"""

from collections.abc import Iterator
from typing import Any, Final

import pybase64

from trioetcd.api.compiled import Compiled, unset
from trioetcd.api.json_codec.errors import too_deep
from trioetcd.api.json_codec.misleading import RULES
from trioetcd.api.schema import INTEGER_RANGES, NESTING_MAX, FieldSpec, WireType, contains_itself, fields_of
from trioetcd.util import json_text

_BACKSLASH: Final = ord("\\")


class _FallbackError(ValueError):
    """The generated decoder cannot handle the input, so the caller must fall back to `general.py`."""


def decode_single[T](cls: type[T], data: bytes, depth: int = 0) -> T | None:
    r"""Decode exactly one message at nesting level `depth`, or return None if that requires `general.py`.

    So does all input with \u escapes, because etcd rejects them in a quoted integer.
    """
    # Searching for one byte, given as an int, uses memchr and is much faster than a substring search.
    if _BACKSLASH in data and b"\\u" in data:
        return None
    try:
        members, decode = json_text.loads(data), _DECODERS[cls]
        kind: type = cls
        message: T = decode(members, depth) if depth and contains_itself(kind) else decode(members)
    except ValueError, TypeError:
        return None
    return message


def _canonical(cls: type, members: dict[str, Any], names: frozenset[str], aliases: dict[str, str]) -> dict[str, Any]:
    """Rename keys to their protobuf field names, dropping nulls and unknown keys. camelCase takes precedence."""
    if (rule := RULES.get(cls)) is not None and any(map(rule.concerns, members.keys() - names - aliases.keys())):
        raise _FallbackError
    named = {name: value for name, value in members.items() if name in names}
    named.update((aliases[name], value) for name, value in members.items() if name in aliases)
    return {name: value for name, value in named.items() if value is not None}


def _names_of(cls: type) -> dict[str, Any]:
    """Return the field and enum name tables used by the generated code."""
    specs = fields_of(cls)
    return {
        "names": frozenset(spec.name for spec in specs),
        "aliases": {spec.camel_name: spec.name for spec in specs if spec.camel_name != spec.name},
        **{
            f"names_{spec.number}": {member.name: int(member) for member in spec.enum}
            for spec in specs
            if spec.enum is not None
        },
    }


def _source(cls: type) -> Iterator[str]:
    """Yield the source of `run(members, depth) -> message`."""
    specs = fields_of(cls)
    recursive = contains_itself(cls)
    yield f"def run(members{', depth=0' if recursive else ''}):"
    yield "    if type(members) is not dict: raise Fallback"
    if recursive:
        yield f"    if depth > {NESTING_MAX}: raise too_deep()"
    yield "    message = new(cls)"
    yield "    get, left = members.get, len(members)"
    for place, spec in enumerate(specs):
        yield f"    v = get({spec.name!r})"
        yield "    if v is None:"
        yield f"        message.{spec.name} = {unset(spec)}"
        yield "    else:"
        yield "        left -= 1"
        yield from (f"        {line}" for line in _field(spec, recursive=recursive))
        yield f"        message.{spec.name} = v"
        # Most requests set only the first few fields, so return once all keys have been consumed.
        alone = "".join(f" and message.{one.name} is None" for one in specs[:place] if one.oneof is not None)
        yield f"        if not left{alone}:"
        yield from (f"            message.{later.name} = {unset(later)}" for later in specs[place + 1 :])
        yield "            return message"
    yield "    if left:"
    yield f"        return run(canonical(cls, members, names, aliases){', depth' if recursive else ''})"
    yield from _oneofs(specs)
    yield "    return message"


def _field(spec: FieldSpec, *, recursive: bool) -> Iterator[str]:
    """Yield code that converts `v` to the field's value."""
    if not spec.repeated:
        yield from _single(spec, recursive=recursive)
        return
    yield "if type(v) is not list: raise Fallback"
    yield "items = []"
    yield "for v in v:"
    yield from (f"    {line}" for line in _single(spec, recursive=recursive))
    yield "    items.append(v)"
    yield "v = items"


def _single(spec: FieldSpec, *, recursive: bool) -> Iterator[str]:
    """Yield code that converts `v` to a single value of the field's type."""
    match spec.wire_type:
        case WireType.BYTES:
            yield "v = b64(v, None, True)"
        case WireType.STRING:
            yield "if type(v) is not str: raise Fallback"
        case WireType.BOOL:
            yield "if v is not True and v is not False: raise Fallback"
        case WireType.MESSAGE:
            assert spec.message is not None, "a message field must declare its class"
            nested = spec.message()
            deeper = ", depth + 1" if recursive and contains_itself(nested) else ""
            yield f"v = run_{nested.__name__}(v{deeper})"
        case WireType.ENUM:
            yield "if type(v) is str:"
            yield f"    v = names_{spec.number}.get(v)"
            yield "    if v is None: raise Fallback"
            yield "elif type(v) is not int or not -0x80000000 <= v <= 0x7fffffff: raise Fallback"
        case _:
            low, high = INTEGER_RANGES[spec.wire_type]
            yield "if type(v) is str:"
            yield "    n = int(v)"
            yield f"    if str(n) != v or not {low} <= n <= {high}: raise Fallback"
            yield "    v = n"
            if low == 0:
                yield "elif v == 0: raise Fallback"  # it may have been -0, which Go rejects for unsigned types
            yield f"elif type(v) is not int or not {low} <= v <= {high}: raise Fallback"


def _oneofs(specs: tuple[FieldSpec, ...]) -> Iterator[str]:
    """Yield code that keeps only the last-declared member of each oneof, as Go does."""
    for oneof in sorted({spec.oneof for spec in specs if spec.oneof is not None}):
        members = [f"message.{spec.name}" for spec in specs if spec.oneof == oneof]
        for position in range(len(members) - 1, 0, -1):
            keyword = "if" if position == len(members) - 1 else "elif"
            yield f"    {keyword} {members[position]} is not None:"
            yield f"        {' = '.join(members[:position])} = None"


_DECODERS: Final = Compiled(
    "json decoder",
    _source,
    {
        "b64": pybase64.b64decode,
        "new": object.__new__,
        "Fallback": _FallbackError,
        "too_deep": too_deep,
        "canonical": _canonical,
    },
    _names_of,
)
