"""Certificates that differ in their hosts and extended key usages."""

import trustme
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.serialization import Encoding, load_pem_private_key
from cryptography.x509.oid import ExtendedKeyUsageOID

from tests.net.tls.authority import Authority
from trioetcd.config.tls import KeyPair

CLIENT, SERVER = ExtendedKeyUsageOID.CLIENT_AUTH, ExtendedKeyUsageOID.SERVER_AUTH
KINDS = {
    "member": ("localhost", [SERVER, CLIENT]),
    "unrestricted": ("localhost", []),
    "client with host": ("localhost", [CLIENT]),
    "both usages": ("app@example.org", [SERVER, CLIENT]),
    "client": ("app@example.org", [CLIENT]),
}


def issue(ca: trustme.CA, authority: Authority, kind: str) -> KeyPair:
    host, usages = KINDS[kind]
    pair = authority.issue(host, name=kind)
    old = x509.load_pem_x509_certificate(pair.certificate.path.read_bytes())
    kept = [one for one in old.extensions if one.oid != x509.ExtendedKeyUsage.oid]
    period = old.not_valid_before_utc.replace(tzinfo=None), old.not_valid_after_utc.replace(tzinfo=None)
    builder = x509.CertificateBuilder(old.issuer, old.subject, old.public_key(), old.serial_number, *period, kept)
    if usages:
        builder = builder.add_extension(x509.ExtendedKeyUsage(usages), critical=False)
    new = builder.sign(load_pem_private_key(ca.private_key_pem.bytes(), None), hashes.SHA256())
    pair.certificate.path.write_bytes(new.public_bytes(Encoding.PEM))
    return pair
