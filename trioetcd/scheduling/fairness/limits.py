"""The limits that an operator sets for clients, and what each client has left of them.

Exactly one entry applies to a client: its user's, the narrowest range that contains its address, or else the default.
Each client has its own allowance, also if it shares the entry with others.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field
from functools import cached_property
from ipaddress import IPv4Network, IPv6Network, ip_address, ip_network
from typing import Final, Literal, NamedTuple

LOCAL: Final = "local"
"""The address of all connections that have no IP address, such as those on a Unix socket."""

type Network = IPv4Network | IPv6Network


class LimitEntry(NamedTuple):
    """One entry of the limits file. None means no limit."""

    kind: Literal["user", "address", "default"]
    name: str = ""
    calls_per_second: float | None = None
    watchers: int | None = None
    connections: int | None = None
    blocked: bool = False


@dataclass(frozen=True)
class Limits:
    """The content of the limits file."""

    default: LimitEntry | None = None
    users: Mapping[str, LimitEntry] = field(default_factory=dict)
    addresses: Mapping[Network | str, LimitEntry] = field(default_factory=dict)  # the only string is `LOCAL`

    def entries(self) -> list[LimitEntry]:
        return [*self.users.values(), *self.addresses.values(), *filter(None, [self.default])]

    def of_user(self, name: str, *, is_root: bool) -> LimitEntry | None:
        return self.users.get(name, None if is_root else self.default)

    def of_address(self, host: str) -> LimitEntry | None:
        if host == LOCAL or not self._prefix_lengths:
            return self.addresses.get(host, self.default)
        address = ip_address(host.partition("%")[0])  # a link-local address names its interface
        for version, length in self._prefix_lengths:
            if version == address.version and (entry := self.addresses.get(ip_network((address, length), False))):
                return entry
        return self.default

    @cached_property
    def _prefix_lengths(self) -> list[tuple[int, int]]:
        networks = (one for one in self.addresses if not isinstance(one, str))
        return sorted({(one.version, one.prefixlen) for one in networks}, reverse=True)


@dataclass(slots=True)
class Totals:
    """The calls of all clients to which an entry has applied."""

    calls: int = 0
    refusals: int = 0


class Allowance:
    """What one client has left under its entry. Calls use a token bucket that holds one second's worth."""

    __slots__ = ("_calls_left", "_counted_at", "_places", "entry", "totals")

    def __init__(self, entry: LimitEntry, totals: Totals) -> None:
        self.entry: Final = entry
        self.totals: Final = totals
        self._calls_left = 0.0
        self._counted_at = float("-inf")
        self._places: set[object] = set()

    def take_call(self, now: float) -> float:
        """Count a call and return 0 if the rate allows it. Otherwise return the seconds until it does."""
        rate = self.entry.calls_per_second
        if rate is None:
            return 0
        self._calls_left = min(self._calls_left + (now - self._counted_at) * rate, max(rate, 1))
        self._counted_at = now
        if self._calls_left < 1:
            return (1 - self._calls_left) / rate
        self._calls_left -= 1
        return 0

    def take_place(self, connection: object) -> bool:
        """Return whether a connection may make calls. The first to ask keep their places until they `leave`."""
        if self.entry.connections is None:
            return True
        if len(self._places) < self.entry.connections:
            self._places.add(connection)
        return connection in self._places

    def leave(self, connection: object) -> None:
        self._places.discard(connection)
