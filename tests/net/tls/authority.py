"""Certificate files and connected sockets for the TLS tests."""

import socket
from pathlib import Path

import trio
import trustme
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat, load_pem_private_key

from trioetcd.config.tls import KeyPair, NamedFile


class Authority:
    """A CA that writes the certificates it issues to files."""

    def __init__(self, ca: trustme.CA, folder: Path) -> None:
        self._ca = ca
        self._folder = folder
        self.file = NamedFile("--trusted-ca-file", folder / "ca.pem")
        ca.cert_pem.write_to_path(self.file.path)

    def issue(self, *hosts: str, name: str | None = None, into: Path | None = None) -> KeyPair:
        """Issue a certificate for `hosts` with the common name `name`, and write it and its key to `into`."""
        leaf = self._ca.issue_cert(*hosts, common_name=name, key_type=trustme.KeyType.ECDSA)
        folder = into or self._folder
        stem = "-".join(filter(None, [name, *hosts])).replace("*", "any").replace(":", "_").replace("/", "_")
        pair = KeyPair(
            NamedFile("--cert-file", folder / ("own.pem" if into else f"{stem}.pem")),
            NamedFile("--key-file", folder / ("own.key" if into else f"{stem}.key")),
        )
        leaf.private_key_pem.write_to_path(pair.key.path)
        pair.certificate.path.write_bytes(b"".join(pem.bytes() for pem in leaf.cert_chain_pems))
        return pair

    def issue_unchecked(self, host: bytes) -> KeyPair:
        """Issue a certificate whose DNS name is arbitrary bytes, as a CA that skips validation might."""
        signer = load_pem_private_key(self._ca.private_key_pem.bytes(), None)
        assert isinstance(signer, ec.EllipticCurvePrivateKey)
        issuer = x509.load_pem_x509_certificate(self._ca.cert_pem.bytes())
        key = ec.generate_private_key(ec.SECP256R1())
        name = bytes([0x82, len(host)]) + host  # a dNSName of RFC 5280, in a sequence
        certificate = (
            x509.CertificateBuilder()
            .subject_name(x509.Name([]))
            .issuer_name(issuer.subject)
            .public_key(key.public_key())
            .serial_number(x509.random_serial_number())
            .not_valid_before(issuer.not_valid_before_utc)
            .not_valid_after(issuer.not_valid_after_utc)
            .add_extension(
                x509.UnrecognizedExtension(x509.SubjectAlternativeName.oid, bytes([0x30, len(name)]) + name),
                critical=True,
            )
            .sign(signer, hashes.SHA256())
        )
        pair = KeyPair(
            NamedFile("--cert-file", self._folder / f"{host.hex()}.pem"),
            NamedFile("--key-file", self._folder / f"{host.hex()}.key"),
        )
        pair.certificate.path.write_bytes(certificate.public_bytes(Encoding.PEM))
        pair.key.path.write_bytes(key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()))
        return pair


class DefectiveTls:
    """A stand-in for `TlsServer` that raises during the handshake."""

    async def secure(self, stream: trio.SocketStream, **_: object) -> trio.SocketStream:
        raise KeyError("of this handshake")


async def connected() -> tuple[trio.SocketStream, trio.SocketStream]:
    """Return the client and server ends of a loopback connection."""
    with trio.socket.socket() as listener:
        await listener.bind(("127.0.0.1", 0))
        listener.listen()
        client = trio.socket.socket()
        await client.connect(listener.getsockname())
        server, _ = await listener.accept()
    for end in (client, server):
        end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return trio.SocketStream(client), trio.SocketStream(server)
