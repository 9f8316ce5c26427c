"""The certificate of a `MemoryServer`, which serves as CA, server and client certificate."""

import ssl
from collections.abc import Sequence
from datetime import UTC, datetime
from pathlib import Path

from trioetcd.client import Tls
from trioetcd.net.tls.self_signed import SelfSigned, make_self_signed


def make_tls(folder: Path, hosts: Sequence[str], *, is_mutual: bool) -> tuple[Tls, ssl.SSLContext]:
    """Write a new certificate and its key into `folder`. Return the client's settings and the server's context."""
    made = _make_certificate(hosts)
    cert, key = folder / "cert.pem", folder / "key.pem"
    cert.write_bytes(made.certificate)
    key.write_bytes(made.key)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    try:
        context.load_cert_chain(cert, key)
    except FileNotFoundError as error:
        raise RuntimeError(
            "tls= needs real files, because OpenSSL reads them: start the cluster before the file system is replaced, "
            "and give its clients an ssl.SSLContext"
        ) from error
    context.set_alpn_protocols(["h2", "http/1.1"])
    if is_mutual:
        context.load_verify_locations(cert)
        context.verify_mode = ssl.CERT_REQUIRED
    return Tls(ca=str(cert), cert=str(cert), key=str(key)), context


def _make_certificate(hosts: Sequence[str]) -> SelfSigned:
    """A test may have changed Python's clock, while OpenSSL reads the real one. The certificate is valid by both."""
    return make_self_signed(hosts, years=200, now=datetime(1970, 1, 2, tzinfo=UTC))


# cryptography keeps the `datetime` class that it sees first. If that were freezegun's, it would reject all real dates.
_make_certificate(["localhost"])
