"""Self-signed certificates for `--auto-tls` and `--peer-auto-tls`. They provide encryption but no authentication."""

from collections.abc import Iterable
from datetime import datetime, timedelta
from typing import NamedTuple

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from trioetcd.util.host_names import address_of, to_verify


class SelfSigned(NamedTuple):
    """A certificate and its key, in PEM."""

    certificate: bytes
    key: bytes


def make_self_signed(hosts: Iterable[str], *, years: int, now: datetime) -> SelfSigned:
    """Create a server and client certificate for the given host names and IP addresses."""
    key = ec.generate_private_key(ec.SECP256R1())
    name = x509.Name([x509.NameAttribute(NameOID.ORGANIZATION_NAME, "etcd")])
    usages = [ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH]
    certificate = (
        x509.CertificateBuilder()
        .subject_name(name)
        .issuer_name(name)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - timedelta(minutes=5))  # allow for clock skew
        .not_valid_after(now + timedelta(days=365 * years))
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(x509.ExtendedKeyUsage(usages), critical=False)
        .add_extension(x509.SubjectAlternativeName([_general_name(host) for host in hosts]), critical=False)
        .sign(key, hashes.SHA256())
    )
    return SelfSigned(
        certificate=certificate.public_bytes(Encoding.PEM),
        key=key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()),
    )


def is_valid_at(certificate: bytes, now: datetime) -> bool:
    """Return whether the data is a PEM certificate that has not expired."""
    try:
        return now < x509.load_pem_x509_certificate(certificate).not_valid_after_utc
    except ValueError:
        return False


def _general_name(host: str) -> x509.GeneralName:
    host = to_verify(host)
    return x509.DNSName(host) if (address := address_of(host)) is None else x509.IPAddress(address)
