"""Loads TLS files, and runs handshakes between a server and a client in this process."""

import ssl
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from functools import partial
from pathlib import Path
from typing import Any

import trio
import trio.testing
import trustme
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec

from tests.net.tls.authority import Authority, connected
from trioetcd.config import LogConfig
from trioetcd.config.tls import KeyPair, TlsConfig
from trioetcd.log import make_logger
from trioetcd.net.sockets import take_socket
from trioetcd.net.tls.client import secure_as_client
from trioetcd.net.tls.contexts import server_context
from trioetcd.net.tls.handshake import SecureStream
from trioetcd.net.tls.server import TlsServer
from trioetcd.net.tls.session import StandardSession


class Lines:
    """A log sink that collects its output."""

    def __init__(self) -> None:
        self.text = ""

    def __getattr__(self, _: str) -> Any:
        return self._take

    def _take(self, line: bytes) -> None:
        self.text += line.decode()


def serving(config: TlsConfig, **other: Any) -> tuple[TlsServer, Lines]:
    lines = Lines()
    log = make_logger(LogConfig(), sink=lines)  # type: ignore[arg-type] # a fake sink
    return TlsServer(config, endpoint="peer", log=log, **other), lines


async def shake(server: TlsServer, context: ssl.SSLContext) -> SecureStream | None:
    """Perform a handshake. Return the server's stream, or None if the client was rejected."""
    ends = await connected()
    taken = None

    async def connect() -> None:
        with suppress(OSError, trio.BrokenResourceError):
            client = await secure_as_client(take_socket(ends[0]), partial(StandardSession, context), host="localhost")
            try:
                await client.receive_some()  # in TLS 1.3, a client learns of its rejection after the handshake
            finally:
                await trio.aclose_forcefully(client)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(connect)
        with suppress(OSError):
            taken = await server.secure(ends[1])
        nursery.cancel_scope.cancel()
    return taken


def client_context(authority: Authority, own: KeyPair | None = None) -> ssl.SSLContext:
    context = ssl.create_default_context(cafile=str(authority.file.path))
    context.set_alpn_protocols(["http/1.1"])
    if own is not None:
        context.load_cert_chain(own.certificate.path, own.key.path)
    return context


def revocation_list(*revoked: Path) -> x509.CertificateRevocationList:
    now = datetime.now(UTC)
    builder = (
        x509.CertificateRevocationListBuilder()
        .issuer_name(x509.Name([]))
        .last_update(now)
        .next_update(now + timedelta(days=1))
    )
    for path in revoked:
        serial = x509.load_pem_x509_certificate(path.read_bytes()).serial_number
        entry = x509.RevokedCertificateBuilder().serial_number(serial).revocation_date(now).build()
        builder = builder.add_revoked_certificate(entry)
    return builder.sign(ec.generate_private_key(ec.SECP256R1()), hashes.SHA256())


CA = trustme.CA()


def load(pair: KeyPair) -> None:
    server_context(TlsConfig(own=pair), protocols=["h2"], read=Path.read_bytes)
