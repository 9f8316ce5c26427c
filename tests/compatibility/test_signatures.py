"""Test runners, mocks and dependency injection evaluate annotations at run time, which mypy does not check."""

import inspect
import pkgutil
from collections.abc import Iterator
from typing import Any, get_type_hints

from tests.compatibility.record import public_names
from trioetcd.client import Text


def public_callables() -> Iterator[tuple[str, Any]]:
    """Yield the documented classes, their constructors, and the functions behind methods, properties and fixtures."""
    for name in sorted(set(public_names())):
        value = pkgutil.resolve_name(f"trioetcd.{name}")
        if inspect.isclass(value):
            yield name, value
            value = value.__init__
        elif isinstance(value, property):
            value = value.fget
        if inspect.isfunction(function := inspect.unwrap(value)) or inspect.ismethod(function):
            yield name, function


def test_the_signature_and_type_hints_of_every_public_callable_evaluate() -> None:
    callables, broken = [*public_callables()], []
    for name, value in callables:
        try:
            get_type_hints(value)
            if not inspect.isclass(value):
                inspect.signature(value)
        except (NameError, TypeError) as error:
            broken.append(f"{name}: {error}")
    assert not broken, "\n".join(broken)
    assert {"client.aio:Client.get", "client:Lock.key", "testing.fixtures:etcd"} <= dict(callables).keys()


def test_text_can_be_used_with_isinstance() -> None:
    assert [isinstance(one, Text) for one in (b"a", "a", 1)] == [True, True, False]
