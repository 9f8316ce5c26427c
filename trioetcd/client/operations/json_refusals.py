"""Explains why a type or a value cannot be stored.

The libraries' errors name no field, or advise settings that do not apply here. So after a failure, each field is tried
on its own.
"""

from annotationlib import Format, get_annotations
from collections import deque
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Any, ClassVar, Final, NamedTuple, Union, get_origin, get_type_hints

from trioetcd.client.operations.json_codecs import (
    UNUSABLE_TYPE,
    AmbiguousBytes,
    UnknownClass,
    adapter_of,
    codec_of,
    encode_any,
    has_bytes_outside_models,
    inner_types,
    is_model,
    is_record,
    is_validated,
    reachable,
)
from trioetcd.client.operations.json_fields import fields_of, hint_of
from trioetcd.client.operations.json_unions import TAG_ADVICE
from trioetcd.client.operations.type_aliases import members_of, name_of, underlying

_PLAIN_TYPES: Final = "text, numbers, lists, dictionaries with `str` keys, or dataclasses"
_DEPTH_MAX: Final = 20
"""Each level of the search encodes the rest of the value again."""


@dataclass
class _Holder[T]:
    """A type can be usable in a field although it is not on its own."""

    field: T


class _Part(NamedTuple):
    path: str
    value: Any
    kind: Any
    error: Exception | None


def type_problem(kind: Any, error: Exception) -> str:
    """Explain an error of `codec_of(kind)`."""
    parts = reachable(kind, inner_types)
    uses_pydantic = any(map(is_validated, parts))
    for owner in (get_origin(one) or one for one in reversed(parts)):  # the innermost first
        for name, evaluate in _annotations(owner):
            field = f"the field `{owner.__name__}.{name}`"
            try:
                hint = evaluate()
            except UNUSABLE_TYPE:
                return (
                    f"the type of {field} is not defined at run time; define or import it in the class's module, "
                    "outside of `if TYPE_CHECKING`, or convert the record and store it as a dictionary"
                )
            if get_origin(hint) is ClassVar or owner in reachable(hint, inner_types):
                continue
            if isinstance(error, AmbiguousBytes):
                if has_bytes_outside_models(hint):
                    return f"{field} has plain `bytes`, and {error}"
            elif _failure(partial(codec_of, _Holder[hint])):  # type: ignore[valid-type] # at run time
                return f"{field} has the unsupported type {name_of(hint)}; use {_PLAIN_TYPES}"
            elif uses_pydantic and not is_validated(owner) and _failure(partial(adapter_of, hint)):
                return f"Pydantic, which other fields need, does not know the type of {field}; use {_PLAIN_TYPES}"
    if isinstance(error, AmbiguousBytes | UnknownClass):
        return str(error)
    return f"{name_of(kind)} is not supported; use {_PLAIN_TYPES}"


def _annotations(owner: Any) -> Iterator[tuple[str, Callable[[], Any]]]:
    """Yield each annotated name of a class, and a function that evaluates only its type."""

    def evaluate(base: type, annotation: object) -> Any:
        single = type("Single", (), {"__annotations__": {"it": annotation}, "__module__": base.__module__})
        names = {one.__name__: one for one in base.__type_params__} | dict(vars(base))
        return get_type_hints(single, localns=names, include_extras=True)["it"]

    for base in owner.__mro__ if isinstance(owner, type) and not is_model(owner) else ():
        for name, annotation in get_annotations(base, format=Format.FORWARDREF).items():
            yield name, partial(evaluate, base, annotation)


def value_problem(value: object, kind: Any, error: Exception, *, is_encoded: bool) -> str:
    """Explain an error in encoding a value, or in decoding it again if it `is_encoded`."""
    part, outer = _Part("$", value, kind, error), list[object]()
    with suppress(StopIteration, *UNUSABLE_TYPE):  # no inner part fails, or a record's fields cannot be listed
        while len(outer) < _DEPTH_MAX:
            inner = next(one for one in (_unreadable if is_encoded else _unwritable)(part) if one.error)
            outer.append(part.value)
            part = inner._replace(path=part.path + inner.path)
            if inner.path and any(one is part.value for one in outer):
                return f"the value contains itself at `{part.path}`; store an ID instead of the reference"
    subject, members = f"the {type(part.value).__name__} at `{part.path}`", members_of(underlying(part.kind))
    has_odd_keys = isinstance(part.value, Mapping) and not all(isinstance(key, str) for key in part.value)
    if isinstance(part.error, RecursionError) and not has_odd_keys:  # msgspec converts a tuple key without end
        return f"{subject} is nested too deeply; store its parts in a list"
    if is_encoded and is_record(type(part.value)) and any(_is_instance(part.value, one) for one in members):
        advice = "" if TAG_ADVICE in str(part.error) else "; change the value or its class"
        return f"{subject} is refused when it is read: {part.error}{advice}"  # by a validator, or by its union
    if is_encoded and part.kind is not type(part.value):
        return f"{subject} cannot be read as {name_of(part.kind)}; convert it, or change the declared type"
    return f"JSON cannot express {subject}; use {_PLAIN_TYPES}"


def _unwritable(part: _Part) -> Iterator[_Part]:
    for step, item, _ in _items(part.value, type(part.value)):
        attempt: Callable[[], object] = partial(encode_any, item)
        if is_validated(type(part.value)):  # a field may have a serializer of its own
            attempt = partial(adapter_of(type(part.value)).dump_json, part.value, include={step}, warnings=False)
        yield _Part(f".{step}", item, Any, _failure(attempt))


def _unreadable(part: _Part) -> Iterator[_Part]:
    kind, message = underlying(part.kind), str(part.error)
    found = [("", part.value, one) for one in members_of(kind) if _is_instance(part.value, one)]
    if found and get_origin(kind) is not Union:
        found = [(f".{step}", item, hint) for step, item, hint in _items(part.value, kind)]
    if is_validated(kind):  # a field may need its model's validators, so try only those that Pydantic has named
        found = [
            (path, item, underlying(hint))
            for path, item, hint in found
            if f"`${path}" in message or "`$" not in message
        ]
    for path, item, hint in found:
        yield _Part(path, item, hint, _failure(partial(_read_back, item, hint)))


def _read_back(value: object, kind: Any) -> None:
    codec = codec_of(_Holder[kind])
    codec.decode(codec.encode(_Holder(value)))


def _items(value: Any, kind: Any) -> list[tuple[Any, object, Any]]:
    """Return the name or position, the value and the declared type of each part."""
    if isinstance(value, Mapping):
        return [(key, item, hint_of(kind, str(key))) for key, item in value.items()]
    if isinstance(value, list | tuple | deque | set | frozenset):
        return [(at, item, hint_of(kind, at)) for at, item in enumerate(value)]
    fields = [one for one in fields_of(kind) or [] if one.name and one.is_written]
    return [(one.name, getattr(value, one.name, None), one.hint) for one in fields]


def _is_instance(value: object, kind: Any) -> bool:
    origin = get_origin(kind := underlying(kind)) or kind
    with suppress(TypeError):  # not a class that `isinstance` accepts
        return isinstance(value, dict if hasattr(origin, "__required_keys__") else origin)
    return False


def _failure(attempt: Callable[[], object]) -> Exception | None:
    try:
        attempt()
    except Exception as error:  # noqa: BLE001 # serializers and validators may raise anything
        return error
    return None
