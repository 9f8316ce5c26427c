"""The validity periods of the TLS files in use, and of the certificates that remote sides have presented."""

import ssl
import time
from collections import OrderedDict
from collections.abc import Iterator, Sequence
from datetime import UTC, datetime
from typing import Final, Literal, NamedTuple
from weakref import WeakValueDictionary

import trio

from trioetcd.config.tls import KeyPair, NamedFile
from trioetcd.net.tls.certificate import SUBJECT_ALT_NAME, Certificate, elements, parse_certificate
from trioetcd.net.tls.files import BadFile, Premature, ReadFile, read_certificates
from trioetcd.net.tls.reasons import TlsFailure

type Endpoint = Literal["client", "peer", "upstream"]
type Kind = Literal["certificate", "ca", "crl", "presented"]

DAY_SECONDS: Final = 86_400
WARNING_SECONDS_MAX: Final = 30 * DAY_SECONDS
RECENT_MAX: Final = 1024
"""The limit on presented certificates that are remembered without an open connection."""
_SHORT_LIVED_SECONDS: Final = 7 * DAY_SECONDS
_UTC_TIME: Final = 0x17


class Expiry(NamedTuple):
    """A validity period in Unix time. `source` is a file's path, or the address that presented a certificate."""

    endpoint: Endpoint
    kind: Kind
    source: str
    name: str
    serial: str
    starts_at: float
    expires_at: float

    @property
    def lifetime_seconds(self) -> float:
        return self.expires_at - self.starts_at

    def is_due(self, now: float) -> bool:
        """Whether renewal is overdue. Tools that issue short-lived certificates renew with about a third left."""
        return self.expires_at - now < min(WARNING_SECONDS_MAX, self.lifetime_seconds / 5)


def file_expiries(endpoint: Endpoint, pair: KeyPair | None, ca: NamedFile | None, read: ReadFile) -> list[Expiry]:
    """Return the period of every certificate in the files, which OpenSSL must already have accepted."""
    files: dict[Kind, NamedFile | None] = {"certificate": pair and pair.certificate, "ca": ca}
    return [
        expiry
        for kind, file in files.items()
        if file is not None
        for certificate in _parse_all(file, read)
        if (expiry := _expiry(endpoint, kind, str(file.path), certificate)) is not None
    ]


def checked_renewal(current: Sequence[Expiry], renewed: list[Expiry]) -> list[Expiry]:
    """Return `renewed`, or raise `BadFile` if it would replace a valid certificate with one that is not valid now."""
    old, new = (next((one for one in ones if one.kind == "certificate"), None) for ones in (current, renewed))
    now = time.time()
    if old is not None and new is not None and old.starts_at <= now < old.expires_at:
        if now < new.starts_at:
            raise Premature(f"{new.source} is not valid until {format_time(new.starts_at)}", new.starts_at - now)
        if new.expires_at <= now:
            raise BadFile(f"{new.source} expired at {format_time(new.expires_at)}")
    return renewed


def format_time(seconds: float) -> str:
    return f"{datetime.fromtimestamp(seconds, UTC):%Y-%m-%dT%H:%M:%SZ}"


class Presented:
    """The latest certificate of one identity at one address. Each of its connections holds a reference."""

    __slots__ = ("__weakref__", "expiry", "seen_at", "validity")

    def __init__(self) -> None:
        self.validity = b""
        self.expiry: Expiry | None = None
        self.seen_at = 0.0


class PresentedCertificates:
    """Remembers a certificate while a connection uses it, and for up to a day after it was last presented.

    A renewed certificate replaces its predecessor as soon as it is presented from the same address.
    """

    def __init__(self, endpoint: Endpoint) -> None:
        self._endpoint: Endpoint = endpoint
        self._all: WeakValueDictionary[object, Presented] = WeakValueDictionary()
        self._recent: OrderedDict[object, Presented] = OrderedDict()  # keeps entries of `_all` alive

    def note(self, certificate: Certificate, remote: str) -> Presented:
        """Record an accepted certificate. The caller keeps the result for as long as the connection is open."""
        key = (certificate.subject, certificate.extensions.get(SUBJECT_ALT_NAME), remote)
        entry = self._recent.get(key)
        if entry is None:
            entry = self._recent[key] = self._all.setdefault(key, Presented())
            if len(self._recent) > RECENT_MAX:
                self._recent.popitem(last=False)
        if entry.validity != certificate.validity:
            entry.validity = certificate.validity
            entry.expiry = _expiry(self._endpoint, "presented", remote, certificate)
        entry.seen_at = trio.current_time()
        return entry

    def most_urgent(self, now: float) -> list[Expiry]:
        """Return the certificate that expires first, if any. One that is overdue takes precedence."""
        self._forget_old()
        expiries = [entry.expiry for entry in self._all.values() if entry.expiry is not None]
        return [min(expiries, key=lambda one: (not one.is_due(now), one.expires_at))] if expiries else []

    def _forget_old(self) -> None:
        now = trio.current_time()
        for key, entry in list(self._recent.items()):
            lifetime = 0.0 if entry.expiry is None else entry.expiry.lifetime_seconds
            if now - entry.seen_at > min(DAY_SECONDS, lifetime / 20):
                del self._recent[key]
                if lifetime < _SHORT_LIVED_SECONDS:  # connections routinely outlive such a certificate
                    del self._all[key]


def _parse_all(file: NamedFile, read: ReadFile) -> Iterator[Certificate]:
    for block in read_certificates(file, read):
        try:
            yield parse_certificate(ssl.PEM_cert_to_DER_cert(block))
        except TlsFailure, ValueError:  # monitoring must not reject a file that works; the remote side reports it
            continue


def _expiry(endpoint: Endpoint, kind: Kind, source: str, certificate: Certificate) -> Expiry | None:
    """Return None if a time is malformed. No chain through such a certificate is accepted, so it is not in use."""
    try:
        starts_at, expires_at = (_seconds(tag, text.decode()) for tag, text in elements(certificate.validity))
    except ValueError:
        return None
    serial = f"{int.from_bytes(certificate.serial, signed=True):x}"
    return Expiry(endpoint, kind, source, certificate.common_name, serial, starts_at, expires_at)


def _seconds(tag: int, text: str) -> float:
    if tag == _UTC_TIME:  # RFC 5280, section 4.1.2.5.1
        text = ("19" if text >= "50" else "20") + text
    return datetime.fromisoformat(f"{text[:8]}T{text[8:]}").timestamp()
