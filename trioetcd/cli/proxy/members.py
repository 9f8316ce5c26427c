"""The `--endpoints` of the gateway and the gRPC proxy."""

from collections.abc import Iterable
from contextlib import suppress
from typing import Final

import trio

from trioetcd.config import ConfigError, Url
from trioetcd.net.sockets.names import is_of_this_host
from trioetcd.net.sockets.resolver import addresses_of

_LOOKUP_SECONDS: Final = 5.0


def listed_endpoints(text: str) -> list[str]:
    """Split the list. Raises `ConfigError` for a password in it."""
    endpoints = [one.strip() for one in text.split(",") if one.strip()]
    if any("@" in one and not one.startswith(("unix://", "unixs://")) for one in endpoints):
        raise ConfigError("--endpoints cannot contain USER:PASSWORD@, because each client logs in itself")
    return endpoints


async def leads_to_listener(listen: tuple[str, int], url: Url) -> bool:
    """Return True if the URL is the process's own address, or a name of it. An unresolvable name is neither."""
    own = Url("http", *listen)
    if url.port == own.port and not _is_own_address(own, url):
        with suppress(OSError), trio.move_on_after(_LOOKUP_SECONDS):  # the caller reports the endpoint as unreachable
            addresses = await addresses_of(url.host)
            if _is_everywhere(own):
                return any(map(is_of_this_host, addresses))
            return not set(addresses).isdisjoint(await addresses_of(own.host))
    return _is_own_address(own, url)


def refuse_own_address(endpoints: Iterable[tuple[str, int]], listen: tuple[str, int], *, name: str) -> None:
    """Raise `ConfigError` if the process would forward to itself, over and over. Addresses are hosts and ports."""
    for url in (Url("http", *endpoint) for endpoint in endpoints):
        if _is_own_address(Url("http", *listen), url):
            raise ConfigError(
                f"the endpoint {url.address} is the {name}'s own address; pass the members in --endpoints"
            )


def _is_own_address(own: Url, url: Url) -> bool:
    is_local = url.is_loopback or url.is_unspecified
    return url.port == own.port and (url.place == own.place or (_is_everywhere(own) and is_local))


def _is_everywhere(own: Url) -> bool:
    return own.is_unspecified or not own.host
