"""Reads the system's DNS settings as Go's resolver does, so that a lookup that works for etcd works here.

dnspython's own reader differs. It ignores `attempts` and `use-vc`, waits 2 s instead of 5, and rejects the whole file
for one bad line or for the lack of a server. Unlike Go, this uses more than three servers, and ignores `rotate`,
because our few queries need no balancing.
"""

import re
import socket
import sys
from contextlib import suppress
from ipaddress import ip_address
from pathlib import Path
from typing import Final, NamedTuple

import dns.resolver

RESOLV_CONF: Final = Path("/etc/resolv.conf")
PORT: Final = 53
FALLBACK_ADDRESSES: Final = ("127.0.0.1", "::1")
_NDOTS_MAX: Final = 15
_NUMBER_OPTION: Final = re.compile(r"(ndots|timeout|attempts):([0-9]{0,8})")


class ResolverConfig(NamedTuple):
    """The settings of resolv.conf(5), with their defaults. Each server is an IP address and a port."""

    servers: tuple[tuple[str, int], ...]
    search: tuple[str, ...] = ()
    ndots: int = 1
    timeout_seconds: int = 5
    attempts: int = 2
    uses_tcp: bool = False
    is_fallback: bool = False
    """True if no server is configured, so that `servers` are those of this host."""

    def names_to_try(self, name: str) -> list[str]:
        """Return the absolute names that `name` may stand for, in order."""
        if name.endswith("."):
            return [name]
        searched = [f"{name}.{domain}." for domain in self.search]
        return [f"{name}.", *searched] if name.count(".") >= self.ndots else [*searched, f"{name}."]


def system_config() -> ResolverConfig:
    """Read the current settings. As in every resolver, a file that cannot be read counts as empty."""
    try:
        text = _from_registry() if sys.platform == "win32" else RESOLV_CONF.read_text("utf-8", "replace")
    except OSError, dns.resolver.NoResolverConfiguration:
        text = ""
    return parse_config(text, host_name=socket.gethostname())


def _from_registry() -> str:
    """Return the settings of Windows in the syntax of resolv.conf."""
    found = dns.resolver.Resolver()
    return "".join(f"nameserver {one}\n" for one in found.nameservers) + " ".join(["search", *map(str, found.search)])


def parse_config(text: str, *, host_name: str) -> ResolverConfig:
    """Parse resolv.conf, skipping what is unknown or malformed. The search list defaults to the host's domain."""
    addresses, domains, options = list[str](), list[str](), list[str]()
    for line in text.split("\n"):
        match line.split():
            case ["nameserver", address, *_]:
                with suppress(ValueError):  # a name would itself need a lookup
                    ip_address(address)
                    addresses.append(address)
            case ["domain", domain, *_]:
                domains = [domain]
            case ["search", *listed]:
                domains = [one for one in listed if one != "."]
            case ["options", *listed]:
                options += listed
    search = (one.removesuffix(".") for one in domains or [host_name.partition(".")[2]])
    numbers = {found[1]: int(found[2] or 0) for found in map(_NUMBER_OPTION.match, options) if found}
    default = ResolverConfig(servers=())
    return ResolverConfig(
        servers=tuple((one, PORT) for one in addresses or FALLBACK_ADDRESSES),
        search=tuple(filter(None, search)),
        ndots=min(numbers.get("ndots", default.ndots), _NDOTS_MAX),
        timeout_seconds=max(numbers.get("timeout", default.timeout_seconds), 1),
        attempts=max(numbers.get("attempts", default.attempts), 1),
        uses_tcp=not {"use-vc", "usevc", "tcp"}.isdisjoint(options),  # on Linux, FreeBSD and OpenBSD
        is_fallback=not addresses,
    )
