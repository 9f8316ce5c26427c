"""Finds the unions that Pydantic decodes within another type, where it takes the member that shares the most fields."""

from collections.abc import Iterator
from itertools import cycle
from typing import Annotated, Any, Union, get_args, get_origin

from trioetcd.client.operations.json_fields import fields_of
from trioetcd.client.operations.json_unions import chooser_of
from trioetcd.client.operations.type_aliases import members_of, without_aliases


def records_of(kind: Any) -> list[Any]:
    return [one for one in members_of(kind) if fields_of(one) is not None]


def unions_in(kind: Any, stored: Any, *, is_discriminated: bool = False) -> Iterator[tuple[Any, Any]]:
    """Yield each union of records that declares no discriminator, with its part of the parsed JSON."""
    if not isinstance(stored, dict | list):
        return
    origin, arguments = get_origin(kind := without_aliases(kind)), get_args(kind)
    parts: Any = ()
    if origin is Annotated:
        is_discriminated |= any(getattr(one, "discriminator", None) for one in arguments[1:])
        yield from unions_in(arguments[0], stored, is_discriminated=is_discriminated)
    elif origin is Union:
        if len(records_of(kind)) > 1 and not is_discriminated:
            yield kind, stored
        positions, _ = chooser_of(members := tuple(members_of(kind))).candidates(stored)
        parts = ((members[at], stored) for at in positions)
    elif getattr(kind, "__pydantic_root_model__", False):
        root = kind.model_fields["root"]
        parts = [(Annotated[root.annotation, root, *root.metadata], stored)]
    elif isinstance(stored, list):
        parts = zip(cycle(one for one in arguments if one is not ...), stored)
    elif (fields := fields_of(kind)) is not None:
        parts = ((one.hint, stored[key]) for one in fields for key in stored.keys() & one.keys)
    elif arguments:
        parts = ((arguments[-1], item) for item in stored.values())
    for hint, part in parts:
        yield from unions_in(hint, part)
