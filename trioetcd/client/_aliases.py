"""Keeps the module paths of releases 0.1.0 and 0.2.0 importable, such as `trioetcd.client.lease`.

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
    "calls": "core.calls",
    "channel": "transport.channel",
    "election": "recipes.election",
    "endpoints": "transport.endpoints",
    "grpc_transport": "transport.grpc_transport",
    "grpc_watches": "transport.grpc_watches",
    "json_transport": "transport.json_transport",
    "key_queue": "recipes.key_queue",
    "keys": "core.keys",
    "lease": "core.lease",
    "line": "recipes.key_queue",
    "link": "transport.link",
    "links": "transport.links",
    "lock": "recipes.lock",
    "methods": "transport.methods",
    "mirror": "recipes.mirror",
    "namespace": "core.namespace",
    "queue": "recipes.queue",
    "registration": "recipes.registration",
    "scan": "core.scan",
    "scheme": "transport.scheme",
    "secure": "transport.secure",
    "shared_lock": "recipes.lock",
    "silence": "transport.silence",
    "snapshot": "core.snapshot",
    "tls": "transport.tls",
    "transaction": "recipes.transaction",
    "txn": "core.txn",
    "watch": "core.watch",
    "wire": "transport.wire",
}


class _AliasImporter:
    """A finder and loader. It does not subclass `importlib.abc`, which is slow to import."""

    def find_spec(self, name: str, _path: object = None, _target: object = None, /) -> ModuleSpec | None:
        package, _, old = name.rpartition(".")
        if package != _PACKAGE or old not in _MOVED:
            return None
        return ModuleSpec(name, self)  # type: ignore[arg-type] # implements the Loader interface

    def create_module(self, _spec: ModuleSpec) -> None:
        """Use a default module as a placeholder, so that the real module keeps its own `__spec__`."""

    def exec_module(self, placeholder: ModuleType) -> None:
        old = placeholder.__name__.rpartition(".")[2]
        sys.modules[placeholder.__name__] = import_module(f"{_PACKAGE}.{_MOVED[old]}")


def install() -> None:
    """Register the importer, and expose the modules that are already loaded as attributes of the package."""
    sys.meta_path.append(_AliasImporter())
    for old, new in _MOVED.items():
        if module := sys.modules.get(f"{_PACKAGE}.{new}"):
            setattr(sys.modules[_PACKAGE], old, module)
