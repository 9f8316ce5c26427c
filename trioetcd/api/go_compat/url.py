"""Validates and normalizes peer URLs as etcd does (`types.NewURLs` and Go's net/url).

Like etcd, this accepts some URLs that cannot be dialed, such as those with user info, a query or an empty port. Such a
peer is unreachable.
"""

import re
from collections.abc import Iterable
from typing import Final
from urllib.parse import quote, unquote_to_bytes

_SCHEMES: Final = frozenset({"http", "https", "unix", "unixs"})
_URL: Final = re.compile(
    r"(?P<scheme>[a-zA-Z][a-zA-Z0-9+.-]*)://((?P<user>[^/?]*)@)?(?P<host>[^/?@]*)(?P<query>\?.*)?", re.DOTALL
)
_CONTROL: Final = re.compile(r"[\x00-\x1f\x7f]")
_BAD_ESCAPE: Final = re.compile(r"%(?![0-9a-fA-F]{2})")
_PORT: Final = re.compile(r":[0-9]*")

# Characters that Go does not escape, besides letters, digits and those that Python's `quote` never escapes (_.-~).
_HOST_SAFE: Final = "!$&'()*+,;=:[]<>\""
_USER_SAFE: Final = "$&+,;="
_FRAGMENT_SAFE: Final = "$&+,/:;=?@!()*"

# All non-ASCII characters are allowed. The classes are negated because a full Unicode range is slow to compile.
_HOST_PLAIN: Final = re.compile(r"[^\x00- #%/?@\\^`{|}\x7f]*")
_ZONE: Final = re.compile(r"([^\x00- #%/?@\[\\\]^`{|}\x7f]|%2[0145]|%[3-7][0-9a-fA-F])*")
_USER_PLAIN: Final = re.compile(r"[a-zA-Z0-9_.~!$&'()*+,;=:%@-]*")
_FRAGMENT_PLAIN: Final = re.compile(r"[a-zA-Z0-9_.~!$&'()*+,;=:@/?\[\]%-]*")


class BadPeerUrls(ValueError):
    """A peer URL is missing or invalid."""


def normalize_peer_urls(texts: Iterable[str]) -> tuple[str, ...]:
    """Return the URLs normalized and sorted. Raises `BadPeerUrls` if there are none or any is invalid."""
    urls = tuple(sorted(normalize_peer_url(text) for text in texts))
    if not urls:
        raise BadPeerUrls("no peer URL was given; expected http://HOST:PORT")
    return urls


def normalize_peer_url(text: str) -> str:
    """Lowercase the scheme and escape the host and user info. Raises `BadPeerUrls`."""
    address, _, fragment = text.strip().partition("#")
    found = _URL.fullmatch(address)
    if found is None or _CONTROL.search(text.strip()) or _BAD_ESCAPE.search(fragment):
        raise BadPeerUrls(f"{text!r} is not a valid peer URL; expected http://HOST:PORT without a path")
    scheme = found["scheme"].lower()
    if scheme not in _SCHEMES:
        raise BadPeerUrls(f"the scheme of {text!r} must be one of {', '.join(sorted(_SCHEMES))}")
    user = "" if found["user"] is None else f"{_user(found['user'], text)}@"
    return f"{scheme}://{user}{_host(found['host'], text)}{found['query'] or ''}{_fragment(fragment)}"


def _host(host: str, text: str) -> str:
    """Normalize a host and port such as `h:1`, `[::1]:1` or `[fe80::1%25eth0]:1`. The port may be empty."""
    if host.startswith("["):
        inside, bracket, port = host[1:].rpartition("]")
        inside, zone_mark, zone = inside.partition("%25")
        rest = f"{inside}{zone}"
        fits = bool(bracket) and not re.search(r"[\[\]]", rest) and _ZONE.fullmatch(zone) is not None
        written = f"[{_escaped_host(inside, text)}{zone_mark}{quote(unquote_to_bytes(zone), safe=_HOST_SAFE)}]"
    else:
        name, colon, digits = host.rpartition(":")
        port = colon + digits
        fits = not re.search(r"[:\[\]]", name)
        written = _escaped_host(name, text)
    if not fits or not _PORT.fullmatch(port):
        raise BadPeerUrls(f'{text!r} does not have the form "host:port"')
    return written + port


def _escaped_host(name: str, text: str) -> str:
    """Validate and escape a host name. Only non-ASCII bytes and `%` may be percent-encoded."""
    plain = re.sub(r"%(25|[89a-fA-F][0-9a-fA-F])", "", name)
    if not _HOST_PLAIN.fullmatch(plain):
        raise BadPeerUrls(f"the host of {text!r} contains invalid characters")
    return quote(unquote_to_bytes(name), safe=_HOST_SAFE)


def _user(user: str, text: str) -> str:
    if not _USER_PLAIN.fullmatch(user) or _BAD_ESCAPE.search(user):
        raise BadPeerUrls(f"the user info of {text!r} has characters that must be escaped")
    name, colon, password = user.partition(":")
    return quote(unquote_to_bytes(name), safe=_USER_SAFE) + colon + quote(unquote_to_bytes(password), safe=_USER_SAFE)


def _fragment(fragment: str) -> str:
    if not fragment:
        return ""
    is_plain = _FRAGMENT_PLAIN.fullmatch(fragment) is not None
    return "#" + (fragment if is_plain else quote(unquote_to_bytes(fragment), safe=_FRAGMENT_SAFE))
