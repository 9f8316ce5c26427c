"""Sees through `NewType` and the `type` statement."""

from types import NoneType
from typing import Annotated, Any, Final, NotRequired, ReadOnly, Required, Union, get_args, get_origin

QUALIFIERS: Final = (Annotated, Final, NotRequired, ReadOnly, Required)


def target_of(kind: Any) -> Any:
    """Return the type that an alias stands for, or None if `kind` is not an alias. Raises NameError."""
    alias = get_origin(kind) or kind
    if type(alias).__name__ != "TypeAliasType":  # `typing_extensions` has a class of its own
        return getattr(kind, "__supertype__", None)
    return substitute(alias.__value__, dict(zip(alias.__type_params__, get_args(kind), strict=False)))


def substitute(target: Any, given: dict[Any, Any]) -> Any:
    """Replace the type variables in a type."""
    if given and (parameters := getattr(target, "__parameters__", ())):
        return target[tuple(given.get(one, one) for one in parameters)]
    return next((argument for parameter, argument in given.items() if parameter is target), target)


def without_aliases(kind: Any) -> Any:
    """Raises NameError."""
    seen = []
    while kind not in seen and (target := target_of(kind)) is not None:
        seen.append(kind)
        kind = target
    return kind


def underlying(kind: Any) -> Any:
    """Also remove the `QUALIFIERS`."""
    kind = without_aliases(kind)
    return underlying(get_args(kind)[0]) if get_origin(kind) in QUALIFIERS else kind


def members_of(kind: Any) -> list[Any]:
    """Return the members of a union and of the unions that it names by alias, or else the type itself."""
    union = without_aliases(kind)
    return [one for part in get_args(union) for one in members_of(part)] if get_origin(union) is Union else [kind]


def without_none(kind: Any) -> Any:
    others = [one for one in members_of(kind) if one is not NoneType]
    return Union[*others] if 0 < len(others) < len(members_of(kind)) else kind


def name_of(kind: object) -> str:
    return kind.__name__ if isinstance(kind, type) else repr(kind)
