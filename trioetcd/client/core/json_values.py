"""Converts typed values to and from JSON. msgspec does the work, unless a type has Pydantic's validators.

Encoders alter what JSON cannot express: infinity becomes null, a tuple becomes a list, and a secret becomes asterisks.
No list of such cases would be complete, so each value is decoded again and compared before it is written.

Pydantic is never imported here. An application that has one of its types has already imported it.
"""

from __future__ import annotations

import dataclasses
import inspect
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from datetime import datetime
from functools import lru_cache, partial
from typing import Any, Final, NamedTuple, TypeVar, get_args, get_origin, get_type_hints

import msgspec


class _Codec(NamedTuple):
    encode: Callable[[Any], bytes]
    decode: Callable[[bytes], Any]


_UNTYPED: Final = _Codec(msgspec.json.encode, msgspec.json.decode)
UNUSABLE_TYPE: Final = (TypeError, NameError, AttributeError, SyntaxError)
"""Raised for a type that has no decoder, or whose annotations cannot be evaluated."""


def decoder(kind: Any) -> Callable[[bytes], Any]:
    """Return a function that decodes and validates a `kind`. Raises one of `UNUSABLE_TYPE` if there is none."""
    return _codec(kind).decode


def encode(value: object, kind: Any) -> bytes:
    """Encode a value that reads back equal as a `kind`, or as its own type if that is None."""
    if kind is None and not _is_record(type(value)):
        if not isinstance(value, Mapping | list | int | float):
            raise TypeError(
                "expected bytes or str for a value, or a dataclass, a msgspec.Struct, a Pydantic model, a dict, a list "
                f"or a number, not {value!r:.60}"
            )
        return _checked(_plain(value), _UNTYPED)
    try:
        codec = _codec(kind or getattr(value, "__orig_class__", type(value)))
    except UNUSABLE_TYPE:  # no `value_type` can read this record, but other programs can
        return _checked(msgspec.to_builtins(value, str_keys=True), _UNTYPED, tuples_are_lists=True)
    return _checked(value, codec)


def _is_record(kind: object) -> bool:
    return any(hasattr(kind, name) for name in ("__dataclass_fields__", "__struct_fields__", "__pydantic_validator__"))


def _plain(value: object) -> object:
    """Replace the records in dictionaries and lists with their JSON. Each is checked against its own type."""
    if isinstance(value, Mapping):
        return {key: _plain(item) for key, item in value.items()}
    if isinstance(value, list):
        return [*map(_plain, value)]
    return msgspec.json.decode(encode(value, None)) if _is_record(type(value)) else value


def _checked(value: object, codec: _Codec, *, tuples_are_lists: bool = False) -> bytes:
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
    if type(before) is type(after) and _is_record(type(before)):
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


@lru_cache(maxsize=256)
def _codec(kind: Any) -> _Codec:
    parts = _parts(kind, []) if "pydantic" in sys.modules else []
    validated = [part for part in parts if hasattr(part, "__pydantic_validator__")]
    if not validated:
        _refuse_unknown_classes(msgspec.inspect.type_info(kind))
        return _Codec(msgspec.json.encode, msgspec.json.Decoder(kind).decode)
    pydantic = sys.modules["pydantic"]
    try:
        adapter = pydantic.TypeAdapter(kind)
    except pydantic.PydanticUserError as error:
        raise TypeError(error.message) from error
    # Fields are written under their names, which Pydantic accepts beside their aliases since version 2.11.
    options = {"by_name": True} if "by_name" in inspect.signature(adapter.validate_json).parameters else {}

    def validate(method: Callable[..., Any], data: object) -> Any:
        try:
            return method(data, **options)
        except pydantic.ValidationError as error:  # its own text quotes the value, which a mirror would log
            found = (f"{one['msg']} - at `{'.'.join(map(str, ('$', *one['loc'])))}`" for one in error.errors())
            raise ValueError("; ".join(found)) from None

    if bytes in parts and all(map(dataclasses.is_dataclass, validated)):
        # 0.6.0 stored every dataclass with msgspec, which writes bytes as base64. Pydantic would read them as text.
        unvalidated = msgspec.json.Decoder(kind).decode
        as_data = partial(msgspec.to_builtins, builtin_types=[bytes])
        return _Codec(msgspec.json.encode, lambda data: validate(adapter.validate_python, as_data(unvalidated(data))))
    return _Codec(partial(adapter.dump_json, round_trip=True, warnings=False), partial(validate, adapter.validate_json))


def _parts(kind: Any, found: list[Any]) -> list[Any]:
    """Add a type to `found`, with its arguments and the types of its fields."""
    if kind not in found:
        found.append(kind)
        inner = [*get_args(kind)]
        with suppress(*UNUSABLE_TYPE):  # not a class, or one whose annotations the decoder will report
            inner += get_type_hints(get_origin(kind) or kind).values()
        for part in inner:
            _parts(part, found)
    return found


def _refuse_unknown_classes(info: object) -> None:
    """A decoder would accept them, and then reject every value. A record's fields may be unused, so they pass."""
    if isinstance(info, msgspec.inspect.CustomType) and info.cls is not object:
        raise TypeError(f"make {info.cls.__name__} a dataclass, a msgspec.Struct or a Pydantic model")
    for name in ("item_type", "value_type"):
        if hasattr(info, name):
            _refuse_unknown_classes(getattr(info, name))
