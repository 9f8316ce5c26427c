"""Keeps the module paths of earlier releases importable, such as `trioetcd.client.lease`. Pickles contain them too.

An old path resolves to the same module object as the new one. No module is loaded until it is imported.
"""

from __future__ import annotations

import sys
from importlib import import_module
from importlib.machinery import ModuleSpec
from types import ModuleType
from typing import Final

_PACKAGE: Final = "trioetcd.client"
_MOVED: Final = {
    "barrier": "recipes.barrier",
    "calls": "operations.calls",
    "channel": "transport.channel",
    "core": "operations",
    "election": "recipes.election",
    "endpoints": "transport.endpoints",
    "grpc_transport": "transport.grpc_transport",
    "grpc_watches": "transport.grpc_watches",
    "json_transport": "transport.json_transport",
    "key_queue": "recipes.key_queue",
    "keys": "operations.keys",
    "lease": "operations.lease",
    "line": "recipes.key_queue",
    "link": "transport.link",
    "links": "transport.links",
    "lock": "recipes.lock",
    "methods": "transport.methods",
    "mirror": "recipes.mirror",
    "namespace": "operations.namespace",
    "queue": "recipes.queue",
    "registration": "recipes.registration",
    "scan": "operations.scan",
    "scheme": "transport.scheme",
    "secure": "transport.secure",
    "shared_lock": "recipes.lock",
    "silence": "transport.silence",
    "snapshot": "operations.snapshot",
    "tls": "transport.tls",
    "transaction": "recipes.transaction",
    "txn": "operations.txn",
    "watch": "operations.watch",
    "wire": "transport.wire",
}


def _new_path(name: str) -> str | None:
    if not name.startswith(f"{_PACKAGE}."):
        return None
    old, dot, rest = name.removeprefix(f"{_PACKAGE}.").partition(".")
    return f"{_PACKAGE}.{_MOVED[old]}{dot}{rest}" if old in _MOVED else None


class _AliasImporter:
    """A finder and loader. It does not subclass `importlib.abc`, which is slow to import."""

    def find_spec(self, name: str, _path: object = None, _target: object = None, /) -> ModuleSpec | None:
        if _new_path(name) is None:
            return None
        return ModuleSpec(name, self)  # type: ignore[arg-type] # implements the Loader interface

    def create_module(self, _spec: ModuleSpec) -> None:
        """Use a default module as a placeholder, so that the real module keeps its own `__spec__`."""

    def exec_module(self, placeholder: ModuleType) -> None:
        old = placeholder.__name__
        sys.modules[old] = import_module(_new_path(old) or old)


def install() -> None:
    """Register the importer, and expose the modules that are already loaded as attributes of the package."""
    sys.meta_path.insert(0, _AliasImporter())  # the path finder would load a moved package's modules a second time
    for old, new in _MOVED.items():
        if module := sys.modules.get(f"{_PACKAGE}.{new}"):
            setattr(sys.modules[_PACKAGE], old, module)
