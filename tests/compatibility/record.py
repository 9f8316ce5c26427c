"""Prints the public API of the importable trioetcd, one name per line.

For each release, run `python tests/compatibility/record.py > tests/compatibility/api-VERSION.txt`.
"""

from __future__ import annotations

import dataclasses
import importlib
import inspect
import pkgutil
import sys
from collections.abc import Iterator
from contextlib import suppress
from enum import Enum
from typing import Any

MODULES = (
    *("api.messages", "client", "client.aio", "client.blocking", "config", "log", "node.environment"),
    *("embed", "embed.aio", "embed.blocking"),
)
NAMES = (
    "nursery_server:run_member",
    "cli.production:production_environment",
    "cli.production.environment:production_environment",
    "production.environment:production_environment",
)
INTERNAL = ("Runner", "block", "in_thread")  # the thread bridge, which no documented call accepts or returns


def parameters(value: Any) -> list[str] | None:
    """Return the parameters as `name`, `name=` (optional), `*`, `*name` and `**name`; None if there is no signature."""
    if not (inspect.isfunction(value) or inspect.ismethod(value) or inspect.isclass(value)) or isinstance(
        value, type(Enum)
    ):
        return None
    if dataclasses.is_dataclass(value) and value.__module__.startswith("trioetcd.api.messages"):
        return [f"{field.name}=" for field in dataclasses.fields(value)]  # 0.2.0 hid these signatures
    if getattr(value, "_is_protocol", False):
        return None
    try:
        signature = inspect.signature(value)
    except (TypeError, ValueError):
        return None
    found: list[str] = []
    for one in signature.parameters.values():
        if one.kind is one.KEYWORD_ONLY and not any(name.startswith("*") for name in found):
            found.append("*")
        stars = {one.VAR_POSITIONAL: "*", one.VAR_KEYWORD: "**"}.get(one.kind, "")
        found.append(stars + one.name + ("" if one.default is one.empty else "="))
    return found


def public_names() -> Iterator[str]:
    testing = pkgutil.iter_modules(importlib.import_module("trioetcd.testing").__path__, "testing.")
    yield from NAMES
    for name in (*MODULES, *(found.name for found in testing)):
        with suppress(ModuleNotFoundError):  # added in a later release
            module = importlib.import_module(f"trioetcd.{name}")
            own = [
                key
                for key, value in vars(module).items()
                if (callable(value) and getattr(value, "__module__", "") == module.__name__)
                or (key in ("connect", "embed") and name in MODULES)
            ]
            for key in getattr(module, "__all__", own):
                if not key.startswith("_") and key not in INTERNAL:
                    yield f"{name}:{key}"
                    yield from (f"{name}:{key}.{member}" for member in _members(getattr(module, key)))


def _members(value: Any) -> set[str]:
    if not inspect.isclass(value):
        return set()
    ours = [base for base in value.__mro__ if base.__module__.startswith("trioetcd")]
    fields = getattr(value, "__dataclass_fields__", ())  # listed as the constructor's parameters
    return {name for base in ours for name in vars(base) if not name.startswith("_") and name not in fields}


def main() -> None:
    for name in sorted(set(public_names())):
        with suppress(ModuleNotFoundError, AttributeError):  # one of NAMES that this release lacks
            found = parameters(pkgutil.resolve_name(f"trioetcd.{name}"))
            sys.stdout.write(name + ("\n" if found is None else f"({' '.join(found)})\n"))


if __name__ == "__main__":
    main()
