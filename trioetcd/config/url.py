"""Member URLs in etcd's flag syntax: `scheme://host:port`, or `unix://path` for a Unix socket."""

import re
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import lru_cache
from types import MappingProxyType
from typing import Final, NamedTuple
from urllib.parse import urlsplit

from trioetcd.config.errors import ConfigError
from trioetcd.config.passwords import hide_in_urls
from trioetcd.util.host_names import address_of, canonical, to_dial, with_port

SCHEMES: Final = frozenset({"http", "https", "unix", "unixs"})
SCHEMES_OF_PATHS: Final = frozenset({"unix", "unixs"})
SCHEMES_OF_TLS: Final = frozenset({"https", "unixs"})
_SHORT_PATH: Final = re.compile(r"^(unixs?:)/(?!/)")  # unix:/FILE, which etcd's messages suggest, is unix:///FILE


class Url(NamedTuple):
    """A member URL. `host` has no IPv6 brackets, and `str()` formats the URL as etcd does.

    `host` keeps its escapes. `trioetcd.util.host_names` converts it for sockets, headers and certificates.

    For a Unix socket, `host` is the path and `port` is 0.
    """

    scheme: str
    host: str
    port: int

    def __str__(self) -> str:
        return f"{self.scheme}://{self.address}"

    @property
    def address(self) -> str:
        """`host:port` with brackets around an IPv6 address, or the path of a Unix socket."""
        return self.host if self.is_path else with_port(self.host, self.port)

    @property
    def is_path(self) -> bool:
        """True for a Unix socket URL."""
        return self.scheme in SCHEMES_OF_PATHS

    @property
    def is_secure(self) -> bool:
        """True if the scheme uses TLS."""
        return self.scheme in SCHEMES_OF_TLS

    @property
    def has_any_port(self) -> bool:
        """True if the kernel assigns the port."""
        return self.port == 0 and not self.is_path

    @property
    def is_unspecified(self) -> bool:
        """True for a wildcard address (0.0.0.0 or ::), which other hosts cannot connect to."""
        address = address_of(self.host)
        return address is not None and address.is_unspecified

    @property
    def is_loopback(self) -> bool:
        """True for a loopback address or a Unix socket."""
        address = address_of(_canonical_host(self.host))
        return self.is_path or (address is not None and address.is_loopback)

    @property
    def is_bindable(self) -> bool:
        """True for a path, an IP address or `localhost`. Like etcd, listeners reject other DNS names."""
        return self.is_path or self.host == "localhost" or address_of(self.host) is not None

    @property
    def comparable(self) -> tuple[str, str, int]:
        """A normalized form for comparison: `localhost` becomes 127.0.0.1, and names and IPs are canonicalized."""
        return self.scheme, self.host if self.is_path else _canonical_host(self.host), self.port

    @property
    def place(self) -> tuple[str, int]:
        """A key for detecting conflicting listeners. It ignores the scheme and treats `0.0.0.0` as `::`."""
        return ("::" if self.is_unspecified else self.comparable[1]), self.port


def parse_url(text: str) -> Url:
    """Parse a URL, ignoring a trailing slash.

    Raises `ConfigError` for an unknown scheme, a missing host or port, a path, a query or user info.
    """
    stripped = text.strip()
    scheme, separator, rest = _SHORT_PATH.sub(r"\1///", stripped).partition("://")
    scheme = scheme.lower()
    shown = hide_in_urls(stripped)
    if not separator or scheme not in SCHEMES:
        raise ConfigError(f"URL {shown!r} has a missing or unknown scheme; expected http://HOST:PORT")
    if scheme in SCHEMES_OF_PATHS:
        return Url(scheme, _socket_path(shown, rest), 0)
    return Url(scheme, *_host_and_port(shown, rest.removesuffix("/")))


def parse_urls(text: str) -> tuple[Url, ...]:
    """Parse a non-empty, comma-separated list of URLs, preserving order and dropping duplicates."""
    with hiding_password(text):
        urls = tuple(dict.fromkeys(parse_url(part) for part in text.split(",") if part.strip()))
    if not urls:
        raise ConfigError("the list of URLs is empty; expected http://HOST:PORT[,http://HOST:PORT...]")
    return urls


@contextmanager
def hiding_password(text: str, prefix: str = "") -> Iterator[None]:
    """Replace an error about a part of the list `text`, which could be a piece of a password that contains a comma."""
    try:
        yield
    except ConfigError:
        if (shown := hide_in_urls(text)) == text:
            raise
        raise ConfigError(f"{prefix}URL {shown!r} must not contain a user name; expected http://HOST:PORT") from None


def is_peer_url(url: str) -> bool:
    """Return whether `url` can be dialed and its host is usable in a Host header."""
    try:
        parts = urlsplit(url)
        if parts.scheme in SCHEMES_OF_PATHS:
            return bool(parts.netloc or parts.path) and url.isascii()
        host = to_dial(parts.hostname or "")
        return parts.scheme in {"http", "https"} and bool(host) and host.isascii() and parts.port is not None
    except ValueError:  # a non-numeric port or an unclosed bracket
        return False


def join_urls(urls: tuple[Url, ...]) -> str:
    """Format URLs as a comma-separated list."""
    return ",".join(map(str, urls))


def url_keys(urls: Iterable[str]) -> frozenset[object]:
    """Return keys that are equal for all spellings of a peer URL that need no DNS lookup.

    Flags are normalized, but the member list keeps the spelling with which a member was added. Code that runs during
    apply must compare text instead, as earlier releases do, or the members would disagree on the member list.
    """
    return frozenset(map(_key, urls))


def urls_overlap(left: Iterable[str], right: Iterable[str]) -> bool:
    """Return True if two lists of peer URLs have one in common, by `url_keys`."""
    return not url_keys(left).isdisjoint(url_keys(right))


def urls_except(urls: Iterable[str], excluded: Iterable[str]) -> list[str]:
    """Return the peer URLs that are not among `excluded`, by `url_keys`."""
    keys = url_keys(excluded)
    return [url for url in urls if _key(url) not in keys]


@lru_cache(maxsize=128)
def _key(url: str) -> object:
    try:
        return parse_url(url).comparable
    except ConfigError:  # the cluster accepts more URLs than a member can listen at
        return url


def same_urls(
    left: Sequence[Url], right: Sequence[Url], *, addresses: Mapping[str, Collection[str]] = MappingProxyType({})
) -> bool:
    """Return True if two lists name the same endpoints, ignoring order and duplicates.

    `addresses` maps hosts to their resolved IPs. Two hosts match if they share an IP.
    """

    def is_same(one: Url, other: Url) -> bool:
        if one.comparable == other.comparable:
            return True
        both = (set(addresses.get(url.host, ())) | {url.comparable[1]} for url in (one, other))
        return (one.scheme, one.port) == (other.scheme, other.port) and not set.isdisjoint(*both)

    return all(any(is_same(one, other) for other in right) for one in left) and all(
        any(is_same(one, other) for other in left) for one in right
    )


def _socket_path(text: str, path: str) -> str:
    if not path or any(character in path for character in "?#\0"):
        raise ConfigError(f"URL {text!r} has no valid socket path; expected unix:///DIRECTORY/FILE")
    return path


def _host_and_port(text: str, rest: str) -> tuple[str, int]:
    """Parse `rest`, the part after the scheme. `text` is the full URL, for error messages."""
    if any(character in rest for character in "/?#"):
        raise ConfigError(f"URL {text!r} must not have a path, query or fragment; expected http://HOST:PORT")
    if "@" in rest:
        raise ConfigError(f"URL {text!r} must not contain a user name; expected http://HOST:PORT")
    try:
        parts = urlsplit(f"//{rest}")
        host, port = parts.hostname, parts.port
    except ValueError as error:
        raise ConfigError(f"URL {text!r} cannot be parsed ({error}); expected http://HOST:PORT") from error
    if port is None or (host is None and not rest.startswith(":")):
        raise ConfigError(f'URL {text!r} does not have the form "host:port"; expected http://HOST:PORT')
    return host or "", port


def _canonical_host(host: str) -> str:
    host = canonical(host)
    return "127.0.0.1" if host == "localhost" else host
