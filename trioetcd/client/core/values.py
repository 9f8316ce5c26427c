"""Typed values: dataclasses and `msgspec.Struct`s are stored as JSON, and decoded wherever a `value_type` is given."""

# ruff: noqa: PLC0415 # most programs never need msgspec, which is slow to import

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any, ClassVar, Protocol, cast

from trioetcd.api import messages as m
from trioetcd.client.errors import InvalidValue

if TYPE_CHECKING:
    from typing_extensions import TypeVar

    V = TypeVar("V", default=bytes)  # so that `Mirror` still means `Mirror[bytes]`; `typing` has defaults from 3.13
else:
    from typing import TypeVar

    V = TypeVar("V")


class Dataclass(Protocol):
    __dataclass_fields__: ClassVar[dict[str, Any]]


class Struct(Protocol):
    __struct_fields__: ClassVar[tuple[str, ...]]


Value = bytes | str | Dataclass | Struct
"""A value to write. A `str` is encoded as UTF-8, and a dataclass or a `msgspec.Struct` as JSON."""


def encode_value(value: object) -> bytes:
    """Convert a value to bytes. Other types raise TypeError, so that None cannot silently erase a value."""
    if type(value) is bytes:
        return value
    if isinstance(value, str):
        return value.encode()
    if isinstance(value, bytes | bytearray | memoryview):
        return bytes(value)
    if not _is_record(type(value)):
        raise TypeError(f"expected bytes or str for a value, or a dataclass or a msgspec.Struct, not {value!r:.60}")
    import msgspec

    return msgspec.json.encode(value)


def decode_value(pair: m.KeyValue, value_type: type[V] | None) -> V:
    """Return the value of a pair from `get`, `scan` or a watch as a `value_type`. Raises InvalidValue."""
    if value_type is None:
        return cast("V", pair.value)
    decode: Callable[[bytes], V] = _decoder(value_type)
    try:
        return decode(pair.value)
    except Exception as error:  # `__post_init__` may raise anything
        message = f"the value of {pair.key!r} is not a {value_type.__name__}: {error}"
        raise InvalidValue(message, pair.key, pair.value) from error


def check_value_type(value_type: object) -> None:
    """Raise TypeError for a type that no value could be decoded as, before any value is blamed for it."""
    if value_type is not None:
        _decoder(value_type)


def _decoder(value_type: object) -> Callable[[bytes], Any]:
    if not (isinstance(value_type, type) and _is_record(value_type)):
        raise TypeError(f"expected a dataclass or a msgspec.Struct for value_type, not {value_type!r:.60}")
    import msgspec

    return msgspec.json.Decoder(value_type).decode  # cheap, because msgspec caches its analysis on the class


def _is_record(kind: object) -> bool:
    return hasattr(kind, "__dataclass_fields__") or hasattr(kind, "__struct_fields__")
