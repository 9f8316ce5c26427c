"""Chooses the library that converts a type to and from JSON.

    the type contains                                   encoder     `bytes` are    validated by
    a Pydantic model                                    Pydantic    text           Pydantic
    Pydantic's dataclasses                              Pydantic                   Pydantic
    the same, and plain `bytes`                         msgspec     base64         both
    constraints [1]                                     msgspec     base64         both
    none of these                                       msgspec     base64         msgspec [2]

[1] Such as `PositiveInt`, outside of any record. A dataclass does not check its own fields either.
[2] Pydantic takes a class that msgspec does not know, such as `Path`.

A stored value does not say how its bytes are encoded, so no type may ever move between text and base64.

Pydantic is imported only for [2]. An application that has one of its types has already imported it.
"""

from __future__ import annotations

import dataclasses
import inspect
import logging
import sys
from collections.abc import Callable
from contextlib import suppress
from functools import lru_cache, partial
from importlib import import_module
from typing import Annotated, Any, Final, NamedTuple, get_args, get_origin, get_type_hints

import msgspec

UNUSABLE_TYPE: Final = (TypeError, NameError, AttributeError, SyntaxError)
"""Raised for a type that has no decoder, or whose annotations cannot be evaluated."""

_MIXED_BYTES: Final = (
    "%r mixes plain `bytes` with a Pydantic model, so its bytes are stored as text. Without the model they would be "
    "base64, and a value that was written one way reads back as other bytes the other way. Declare them as "
    "pydantic.Base64Bytes, which is always base64, and write again any values that are stored as text."
)
_TWO_ENCODINGS: Final = (
    "it mixes plain `bytes` with bytes that declare an encoding, which Pydantic would decode a second time; declare "
    "all of them as pydantic.Base64Bytes"
)
_RAW_VALIDATORS: Final = ("BeforeValidator", "Json", "PlainValidator", "WrapValidator")


class Codec(NamedTuple):
    encode: Callable[[Any], bytes]
    decode: Callable[[bytes], Any]


def is_record(kind: object) -> bool:
    return any(hasattr(kind, name) for name in ("__dataclass_fields__", "__struct_fields__", "__pydantic_validator__"))


@lru_cache(maxsize=256)
def codec_of(kind: Any) -> Codec:
    """Raises one of `UNUSABLE_TYPE`."""
    parts = _parts(kind, []) if "pydantic" in sys.modules else []
    validated = [part for part in parts if hasattr(part, "__pydantic_validator__")]
    if not validated and not _is_unknown(msgspec.inspect.type_info(kind)):
        is_checked = parts and _has_constraint(kind) and not any(map(_expects_raw_input, parts))
        return _checked_codec(kind) if is_checked else _msgspec_codec(kind)
    adapter = _adapter(kind)
    parts = parts or _parts(kind, [])  # Pydantic may have been imported only now
    if bytes in parts and all(map(dataclasses.is_dataclass, validated)):
        if any(_declares_encoding(part) and get_args(part)[0] is bytes for part in parts):
            raise TypeError(_TWO_ENCODINGS)
        unvalidated = _msgspec_codec(kind)
        as_data = partial(msgspec.to_builtins, builtin_types=[bytes], enc_hook=_encode_unknown)
        return unvalidated._replace(
            decode=lambda data: _validate(adapter.validate_python, as_data(unvalidated.decode(data)))
        )
    if any(_holds_bytes(part) for part in parts if part is kind or _has_fields(part) if not _is_model(part)):
        logging.getLogger("trioetcd.client").warning(_MIXED_BYTES, kind)
    return Codec(partial(adapter.dump_json, round_trip=True, warnings=False), partial(_validate, adapter.validate_json))


def _msgspec_codec(kind: Any) -> Codec:
    encoder = msgspec.json.Encoder(enc_hook=_encode_unknown)
    return Codec(encoder.encode, msgspec.json.Decoder(kind, dec_hook=_decode_unknown).decode)


def _checked_codec(kind: Any) -> Codec:
    """Pydantic only checks what msgspec has decoded, so that adding a constraint changes no stored value."""
    codec = _msgspec_codec(kind)
    try:
        adapter = _adapter(kind)
    except TypeError:  # for example, Pydantic does not know a `Struct`
        return codec

    def decode(data: bytes) -> Any:
        value = codec.decode(data)
        _validate(adapter.validate_python, value)
        return value

    return codec._replace(decode=decode)


def _encode_unknown(value: object) -> object:
    return _adapter(type(value)).dump_python(value, mode="json")  # type: ignore[arg-type] # classes are hashable


def _decode_unknown(kind: Any, data: object) -> object:
    """Plain JSON may already be an instance, as a list is an `Iterable`."""
    return data if isinstance(data, get_origin(kind) or kind) else _validate(_adapter(kind).validate_python, data)


@lru_cache(maxsize=256)
def _adapter(kind: Any) -> Any:
    advice = f"make {getattr(kind, '__name__', kind)} a dataclass, a msgspec.Struct or a Pydantic model"
    try:
        pydantic = import_module("pydantic")
    except ImportError:
        raise TypeError(f"{advice}, or install Pydantic if it can decode that class") from None
    try:
        return pydantic.TypeAdapter(kind)
    except pydantic.PydanticUserError as error:
        raise TypeError(error.message if is_record(kind) or get_args(kind) else advice) from error


def _validate(method: Callable[..., Any], data: object) -> Any:
    try:
        return method(data, **_validation_options())
    except sys.modules["pydantic"].ValidationError as error:  # its own text quotes the value, which a mirror would log
        found = (f"{one['msg']} - at `{'.'.join(map(str, ('$', *one['loc'])))}`" for one in error.errors())
        raise ValueError("; ".join(found)) from None


@lru_cache(maxsize=1)
def _validation_options() -> dict[str, bool]:
    """Fields are written under their names, which Pydantic accepts beside their aliases since version 2.11."""
    parameters = inspect.signature(sys.modules["pydantic"].TypeAdapter.validate_json).parameters
    return {"by_name": True} if "by_name" in parameters else {}


def _parts(kind: Any, found: list[Any]) -> list[Any]:
    """Add a type to `found`, with its arguments and the types of its fields."""
    if kind not in found:
        found.append(kind)
        for part in (*_arguments(kind), *_field_types(kind)):
            _parts(part, found)
    return found


def _arguments(kind: Any) -> tuple[Any, ...]:
    """Bytes that declare their encoding, as `Base64Bytes` does, do not count as `bytes`."""
    if get_origin(kind) is not Annotated:
        return get_args(kind)
    inner = get_args(kind)[0]
    return () if inner is bytes and _declares_encoding(kind) else (inner,)


def _declares_encoding(kind: Any) -> bool:
    return get_origin(kind) is Annotated and any(hasattr(one, "encoder") for one in get_args(kind)[1:])


def _expects_raw_input(kind: Any) -> bool:
    """Such a type cannot check a value that is already decoded."""
    metadata = get_args(kind)[1:] if get_origin(kind) is Annotated else ()
    classes = (one if isinstance(one, type) else type(one) for one in metadata)  # `Json` also works uncalled
    return _declares_encoding(kind) or any(one.__name__ in _RAW_VALIDATORS for one in classes)


def _field_types(kind: Any) -> list[Any]:
    with suppress(*UNUSABLE_TYPE):  # not a class, or one whose annotations the decoder will report
        if get_origin(kind) is not Annotated:
            return [*get_type_hints(get_origin(kind) or kind, include_extras=True).values()]
    return []


def _has_fields(kind: Any) -> bool:
    return bool(_field_types(kind))


def _is_model(kind: Any) -> bool:
    return hasattr(kind, "__pydantic_validator__") and not dataclasses.is_dataclass(kind)


def _holds_bytes(kind: Any) -> bool:
    """Return whether a type or one of its own fields mentions plain `bytes`."""

    def mentions(hint: Any) -> bool:
        return hint is bytes or any(map(mentions, _arguments(hint)))

    return any(map(mentions, (kind, *_field_types(kind))))


def _has_constraint(kind: Any) -> bool:
    metadata = get_args(kind)[1:] if get_origin(kind) is Annotated else ()
    is_known = any(type(one).__module__.startswith(("pydantic", "annotated_types")) for one in metadata)
    return is_known or any(map(_has_constraint, _arguments(kind)))


def _is_unknown(info: object) -> bool:
    """Return whether msgspec does not know a class or its items. Raises TypeError if Pydantic does not either.

    A record's fields may be unused, so they pass.
    """
    if isinstance(info, msgspec.inspect.CustomType) and info.cls is not object:
        _adapter(info.cls)
        return True
    return any(_is_unknown(getattr(info, name)) for name in ("item_type", "value_type") if hasattr(info, name))
