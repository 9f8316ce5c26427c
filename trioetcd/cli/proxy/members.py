"""The `--endpoints` of the gateway and the gRPC proxy."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from trioetcd.config import ConfigError

_LOOPBACK: Final = ("localhost", "127.0.0.1")
_ANY_HOST: Final = ("0.0.0.0", "::")  # noqa: S104 # only compared


def listed_endpoints(text: str) -> list[str]:
    """Split the list. Raises `ConfigError` for a password in it."""
    endpoints = [one.strip() for one in text.split(",") if one.strip()]
    if any("@" in one and not one.startswith(("unix://", "unixs://")) for one in endpoints):
        raise ConfigError("--endpoints cannot contain USER:PASSWORD@, because each client logs in itself")
    return endpoints


def refuse_own_address(endpoints: Iterable[tuple[str, int]], listen: tuple[str, int], *, name: str) -> None:
    """Raise `ConfigError` if the process would forward to itself, over and over. Addresses are hosts and ports."""
    own_host, own_port = listen
    for host, port in endpoints:
        is_local = host in _LOOPBACK and own_host in {*_LOOPBACK, *_ANY_HOST}
        if port == own_port and (host == own_host or is_local):
            address = f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
            raise ConfigError(f"the endpoint {address} is the {name}'s own address; pass the members in --endpoints")
