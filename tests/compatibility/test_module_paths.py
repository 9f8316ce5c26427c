"""The client's released module paths are still importable."""

from __future__ import annotations

import subprocess
import sys
from importlib import import_module

import pytest

# Each released module, with one name that it defined.
RELEASED = {
    "aio": "Client",
    "backoff": "Backoff",
    "barrier": "Barrier",
    "blocking": "Client",
    "blocks": "beside",
    "calls": "Calls",
    "channel": "Credentials",
    "client": "connect",
    "core.lease": "Lease",
    "core.values": "Pair",
    "election": "WatchOpener",
    "endpoints": "Endpoint",
    "errors": "EtcdError",
    "facade": "Facade",
    "grpc_transport": "GrpcConnection",
    "grpc_watches": "FellBehind",
    "json_transport": "JsonConnection",
    "key_queue": "Place",
    "keys": "HasLeaseId",
    "lease": "Lease",
    "line": "Place",
    "link": "Link",
    "links": "Links",
    "lock": "Lock",
    "methods": "Method",
    "mirror": "Mirror",
    "namespace": "Namespace",
    "queue": "Queue",
    "registration": "Registration",
    "scan": "Scan",
    "scheme": "WrongScheme",
    "secure": "SecureConnector",
    "shared_lock": "SharedKeyQueue",
    "silence": "SilenceWatch",
    "snapshot": "Snapshot",
    "thread": "Work",
    "tls": "Tls",
    "transaction": "Transaction",
    "transport": "Messages",
    "txn": "Operand",
    "watch": "Watch",
    "wire": "ErrorBody",
}


@pytest.mark.parametrize(("old", "name"), RELEASED.items())
def test_an_import_path_from_an_earlier_release_resolves_to_the_moved_module(old: str, name: str) -> None:
    module = import_module(f"trioetcd.client.{old}")
    assert module is sys.modules[getattr(module, name).__module__]
    assert module.__spec__.name == module.__name__


@pytest.mark.slow
@pytest.mark.parametrize(
    "program",
    [
        "from trioetcd.client.lease import Lease",
        "from trioetcd.client.core.lease import Lease; import trioetcd.client as c; assert Lease is c.Lease",
        "import trioetcd.client; trioetcd.client.txn.put_op",
        "from trioetcd.client import json_transport",
    ],
)
def test_an_import_path_from_an_earlier_release_works_in_a_fresh_interpreter(program: str) -> None:
    subprocess.run([sys.executable, "-W", "error", "-c", program], check=True)


def test_importing_an_unknown_client_submodule_raises_module_not_found_error() -> None:
    with pytest.raises(ModuleNotFoundError, match=r"trioetcd\.client\.unknown"):
        import_module("trioetcd.client.unknown")
