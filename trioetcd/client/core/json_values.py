"""Encodes typed values as JSON, and refuses those that would not read back equal.

Encoders alter what JSON cannot express: infinity becomes null, a tuple becomes a list, and a secret becomes asterisks.
No list of such cases would be complete, so each value is decoded again and compared before it is written.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from datetime import datetime
from functools import lru_cache
from typing import Any, Final, TypeVar, get_args, get_origin, get_type_hints

import msgspec

from trioetcd.client.core.json_codecs import UNUSABLE_TYPE, Codec, codec_of, is_record

_UNTYPED: Final = Codec(msgspec.json.encode, msgspec.json.decode)


def encode(value: object, kind: Any) -> bytes:
    """Encode a value that reads back equal as a `kind`, or as its own type if that is None."""
    if kind is None and not is_record(type(value)):
        if not isinstance(value, Mapping | list | int | float):
            raise TypeError(
                "expected bytes or str for a value, or a dataclass, a msgspec.Struct, a Pydantic model, a dict, a list "
                f"or a number, not {value!r:.60}"
            )
        return _checked(_plain(value), _UNTYPED)
    try:
        codec = codec_of(kind or getattr(value, "__orig_class__", type(value)))
    except UNUSABLE_TYPE:  # no `value_type` can read this record, but other programs can
        return _checked(msgspec.to_builtins(value, str_keys=True), _UNTYPED, tuples_are_lists=True)
    return _checked(value, codec)


def _plain(value: object) -> object:
    """Replace the records in dictionaries and lists with their JSON. Each is checked against its own type."""
    if isinstance(value, Mapping):
        return {key: _plain(item) for key, item in value.items()}
    if isinstance(value, list):
        return [*map(_plain, value)]
    return msgspec.json.decode(encode(value, None)) if is_record(type(value)) else value


def _checked(value: object, codec: Codec, *, tuples_are_lists: bool = False) -> bytes:
    refusal = "this value cannot be stored, because it would not read back equal"
    try:
        data = codec.encode(value)
    except ValueError as error:
        raise ValueError(f"{refusal}: {error}") from error
    try:
        read = codec.decode(data)
    except Exception as error:  # validators may raise anything
        raise ValueError(f"{refusal}: {error}") from error
    for path, before, after in _differences(value, read, "$", (list, tuple) if tuples_are_lists else (list,)):
        old, new = type(before).__name__, type(after).__name__
        raise ValueError(f"{refusal}: the {old} at `{path}` would become {'another ' * (old == new)}{new}")
    return data


def _differences(before: Any, after: Any, path: str, lists: tuple[type, ...]) -> Iterator[tuple[str, Any, Any]]:
    """Records are also compared by their fields, because a class need not define `==`."""
    if before == after:
        return
    if isinstance(before, datetime) and isinstance(after, datetime) and before.isoformat() == after.isoformat():
        return  # while daylight saving time begins or ends, `==` is false across time zones
    parts: tuple[Any, Any] | None = None
    loose: Mapping[str, bool] = {}
    if type(before) is type(after) and is_record(type(before)):
        kind: Any = type(before)
        parts, loose = (_fields(before), _fields(after)), _loose_fields(kind)
    elif isinstance(before, Mapping) and isinstance(after, Mapping):
        parts = before, after
    elif (isinstance(before, lists) and isinstance(after, list)) or (
        isinstance(before, tuple) and type(before) is type(after)
    ):
        parts = dict(enumerate(before)), dict(enumerate(after))  # type: ignore[arg-type] # both are sequences
    if parts is None or parts[0].keys() != parts[1].keys():
        yield path, before, after
    else:
        for key, item in parts[0].items():
            old, new = item, parts[1][key]
            if loose.get(key):  # the reader supplies the type, so only the JSON can be compared
                old, new = (msgspec.to_builtins(one, str_keys=True) for one in (old, new))
            yield from _differences(old, new, f"{path}.{key}", (list, tuple) if key in loose else lists)


@lru_cache(maxsize=256)
def _loose_fields(kind: Any) -> dict[str, bool]:
    """Return the fields whose types contain a `Sequence` (False) or a type variable (True). They may hold tuples."""
    loose = {}
    with suppress(NameError):  # a Pydantic model may resolve names that this cannot
        for name, hint in get_type_hints(kind).items():
            is_generic = isinstance(hint, TypeVar) or bool(get_args(hint) and getattr(hint, "__parameters__", ()))
            if is_generic or _has_sequence(hint):
                loose[name] = is_generic and not hasattr(kind, "__pydantic_validator__")
    return loose


def _has_sequence(hint: object) -> bool:
    return (get_origin(hint) or hint) is Sequence or any(map(_has_sequence, get_args(hint)))


def _fields(record: Any) -> dict[str, Any]:
    if dataclasses.is_dataclass(record):
        return {one.name: getattr(record, one.name, None) for one in dataclasses.fields(record) if one.compare}
    if isinstance(record, msgspec.Struct):
        return msgspec.structs.asdict(record)
    return {**vars(record), **(record.model_extra or {})}
