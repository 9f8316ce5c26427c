"""Sees through `NewType` and the `type` statement."""

from typing import Any, get_args, get_origin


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
