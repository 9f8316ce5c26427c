"""The fields of an X.509 certificate that identify its owner and its purpose (RFC 5280, section 4.1).

pyOpenSSL does not expose these fields, and `cryptography` refuses whole certificates for harmless encoding flaws that
Go and OpenSSL accept, such as an explicit `CA:FALSE`. This module only locates fields in a certificate that OpenSSL has
already parsed. It makes no trust decision.
"""

from collections.abc import Iterator, Mapping
from ipaddress import IPv4Address, IPv6Address
from typing import Final, NamedTuple

from trioetcd.net.tls.reasons import TlsFailure

type IpAddress = IPv4Address | IPv6Address

# Object identifiers, DER-encoded.
_COMMON_NAME: Final = bytes.fromhex("550403")
SUBJECT_ALT_NAME: Final = bytes.fromhex("551d11")
_EXTENDED_KEY_USAGE: Final = bytes.fromhex("551d25")
_USAGES: Final = {
    bytes.fromhex("551d2500"): "any",
    bytes.fromhex("2b06010505070301"): "serverAuth",
    bytes.fromhex("2b06010505070302"): "clientAuth",
}

# ASN.1 tags.
_VERSION: Final = 0xA0
_EXTENSIONS: Final = 0xA3
DNS_NAME: Final = 0x82
_IP_ADDRESS: Final = 0x87
_ENCODINGS: Final = {0x14: "latin-1", 0x1C: "utf-32-be", 0x1E: "utf-16-be"}  # other string types are subsets of UTF-8


class Certificate(NamedTuple):
    """Certificate fields. `subject` and `issuer` are DER-encoded. `usages` lists any extended key usages."""

    subject: bytes
    issuer: bytes
    common_name: str
    hosts: tuple[str, ...]
    addresses: tuple[IpAddress, ...]
    usages: frozenset[str]
    extensions: Mapping[bytes, bytes] = {}
    """The DER-encoded value of each extension, by object identifier."""
    serial: bytes = b""
    validity: bytes = b""
    """The DER-encoded start and end of the validity period."""

    def items(self, oid: bytes) -> list[tuple[int, bytes]]:
        """Return the elements of an extension whose value is a sequence. Raises `ValueError` if it is malformed."""
        return _items(self.extensions, oid)

    def __str__(self) -> str:
        names = [host.encode("unicode_escape").decode() for host in self.hosts] + [*map(str, self.addresses)]
        return f"common name {self.common_name!r}, valid for {', '.join(names) or 'no host'}"


def parse_certificate(der: bytes) -> Certificate:
    """Parse a DER certificate. Raises `TlsFailure` if a field is malformed."""
    try:
        fields = [field for field in elements(first(first(der))) if field[0] != _VERSION]
        (_, serial), _algorithm, (_, issuer), (_, validity), (_, subject), _key, *optional = fields
        extensions = _extensions(dict(optional).get(_EXTENSIONS))
        names, usages = _items(extensions, SUBJECT_ALT_NAME), _items(extensions, _EXTENDED_KEY_USAGE)
        return Certificate(
            subject=subject,
            issuer=issuer,
            common_name=_common_name(subject),
            hosts=tuple(value.decode("ascii") for tag, value in names if tag == DNS_NAME),
            addresses=tuple(_address(value) for tag, value in names if tag == _IP_ADDRESS),
            usages=frozenset(_USAGES.get(oid, "other") for _, oid in usages),
            extensions=extensions,
            serial=serial,
            validity=validity,
        )
    except ValueError as error:
        raise TlsFailure(f"the certificate cannot be read: {error}") from error


def _extensions(field: bytes | None) -> dict[bytes, bytes]:
    found = {}
    for _, extension in elements(first(field) if field else b""):
        (_, oid), *_critical, (_, value) = elements(extension)
        if oid in found:
            raise ValueError("it contains a duplicate extension")
        found[oid] = value
    return found


def _items(extensions: Mapping[bytes, bytes], oid: bytes) -> list[tuple[int, bytes]]:
    return list(elements(first(extensions[oid]))) if oid in extensions else []


def _common_name(subject: bytes) -> str:
    """Return the last common name, as Go does."""
    name = ""
    for _, attributes in elements(subject):
        for _, attribute in elements(attributes):
            (_, oid), (tag, value) = elements(attribute)
            if oid == _COMMON_NAME:
                name = value.decode(_ENCODINGS.get(tag, "utf-8"))
    return name


def _address(packed: bytes) -> IpAddress:
    if len(packed) == 4:
        return IPv4Address(packed)
    if len(packed) != 16:
        raise ValueError("it contains an invalid IP address")
    address = IPv6Address(packed)
    return address.ipv4_mapped or address


def first(der: bytes) -> bytes:
    """Return the content of the first DER element."""
    (_, content), *_ = elements(der)
    return content


def elements(der: bytes) -> Iterator[tuple[int, bytes]]:
    """Yield the tag and content of each consecutive DER element."""
    offset = 0
    while offset < len(der):
        tag, length = der[offset : offset + 2]
        start = offset + 2 + max(length - 0x80, 0)  # above 0x80, the first length byte counts those that follow
        offset = start + (length if length < 0x80 else int.from_bytes(der[offset + 2 : start]))
        if length == 0x80 or tag & 0x1F == 0x1F or offset > len(der):  # indefinite length, multi-byte tag, truncation
            raise ValueError("invalid DER encoding")
        yield tag, der[start:offset]
