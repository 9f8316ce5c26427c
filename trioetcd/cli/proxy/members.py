"""The `--endpoints` of the gateway and the gRPC proxy."""

from __future__ import annotations

from collections.abc import Iterable

from trioetcd.config import ConfigError, Url


def listed_endpoints(text: str) -> list[str]:
    """Split the list. Raises `ConfigError` for a password in it."""
    endpoints = [one.strip() for one in text.split(",") if one.strip()]
    if any("@" in one and not one.startswith(("unix://", "unixs://")) for one in endpoints):
        raise ConfigError("--endpoints cannot contain USER:PASSWORD@, because each client logs in itself")
    return endpoints


def is_own_address(listen: tuple[str, int], url: Url) -> bool:
    own = Url("http", *listen)
    is_everywhere = own.is_unspecified or not own.host
    is_local = url.is_loopback or url.is_unspecified
    return url.port == own.port and (url.place == own.place or (is_everywhere and is_local))


def refuse_own_address(endpoints: Iterable[tuple[str, int]], listen: tuple[str, int], *, name: str) -> None:
    """Raise `ConfigError` if the process would forward to itself, over and over. Addresses are hosts and ports."""
    for url in (Url("http", *endpoint) for endpoint in endpoints):
        if is_own_address(listen, url):
            raise ConfigError(
                f"the endpoint {url.address} is the {name}'s own address; pass the members in --endpoints"
            )
