"""Builds and signs certificates, without I/O.

All keys are ECDSA P-256, which every TLS client supports and which is the cheapest to sign handshakes with.
"""

from collections.abc import Iterable, Sequence
from datetime import datetime, timedelta
from typing import Final, NamedTuple

from cryptography import x509
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.hazmat.primitives.asymmetric.types import CertificatePublicKeyTypes
from cryptography.hazmat.primitives.serialization import PrivateFormat, pkcs12
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

MEMBER_NAME: Final = "trioetcd-member"
"""The common name of every member, so that `--peer-cert-allowed-cn` need not change when the cluster grows."""

SigningKey = ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey

_CLOCK_SKEW: Final = timedelta(hours=1)
_KEY_USAGES: Final = (
    *("digital_signature", "content_commitment", "key_encipherment", "data_encipherment", "key_agreement"),
    *("key_cert_sign", "crl_sign", "encipher_only", "decipher_only"),
)


class Period(NamedTuple):
    """The requested validity of a certificate."""

    now: datetime
    days: int

    @property
    def end(self) -> datetime:
        return self.now.replace(microsecond=0) + timedelta(days=self.days)


class Authority(NamedTuple):
    """A CA certificate and its key. No certificate that it issues outlives it."""

    certificate: x509.Certificate
    key: SigningKey

    def issue_member(
        self, key: CertificatePublicKeyTypes, hosts: Sequence[x509.GeneralName], period: Period
    ) -> x509.Certificate:
        usages = x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH])
        return self._sign(_leaf(MEMBER_NAME, usages, x509.SubjectAlternativeName(hosts)), key, period)

    def issue_client(self, key: CertificatePublicKeyTypes, user: str, period: Period) -> x509.Certificate:
        return self._sign(_leaf(user, x509.ExtendedKeyUsage([ExtendedKeyUsageOID.CLIENT_AUTH])), key, period)

    def renew(self, old: x509.Certificate, period: Period) -> x509.Certificate:
        """Return a certificate with the same key, subject and extensions."""
        builder = x509.CertificateBuilder().subject_name(old.subject)
        for extension in old.extensions:
            if not isinstance(extension.value, x509.AuthorityKeyIdentifier | x509.SubjectKeyIdentifier):
                builder = builder.add_extension(extension.value, extension.critical)
        return self._sign(builder, old.public_key(), period)

    def _sign(
        self, builder: x509.CertificateBuilder, key: CertificatePublicKeyTypes, period: Period
    ) -> x509.Certificate:
        # OpenSSL requires the identifier to match the CA's, and a CA from another tool may have derived it differently.
        identifier = x509.AuthorityKeyIdentifier.from_issuer_public_key(self.key.public_key())
        for extension in self.certificate.extensions:
            if isinstance(extension.value, x509.SubjectKeyIdentifier):
                identifier = x509.AuthorityKeyIdentifier.from_issuer_subject_key_identifier(extension.value)
        return (
            _complete(builder, key, period.now, min(period.end, self.certificate.not_valid_after_utc))
            .issuer_name(self.certificate.subject)
            .add_extension(identifier, critical=False)
            .sign(self.key, hashes.SHA256())
        )


def new_key() -> ec.EllipticCurvePrivateKey:
    return ec.generate_private_key(ec.SECP256R1())


def new_authority(period: Period) -> Authority:
    """Create a CA. Its name is unique, so that it cannot be confused with the CA that it replaces."""
    key = new_key()
    name = _name(f"trioetcd CA {x509.SubjectKeyIdentifier.from_public_key(key.public_key()).digest[:4].hex()}")
    builder = (
        x509.CertificateBuilder()
        .subject_name(name)
        .issuer_name(name)
        .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
        .add_extension(_key_usage("key_cert_sign", "crl_sign"), critical=True)
    )
    return Authority(_complete(builder, key.public_key(), period.now, period.end).sign(key, hashes.SHA256()), key)


def is_signed_by(certificate: x509.Certificate, authorities: Iterable[x509.Certificate]) -> bool:
    for authority in authorities:
        try:
            certificate.verify_directly_issued_by(authority)
        except InvalidSignature, ValueError, TypeError:  # another key, name or algorithm
            continue
        return True
    return False


def is_authority(certificate: x509.Certificate) -> bool:
    return any(isinstance(one.value, x509.BasicConstraints) and one.value.ca for one in certificate.extensions)


def is_member(certificate: x509.Certificate) -> bool:
    return any(one.value == MEMBER_NAME for one in certificate.subject.get_attributes_for_oid(NameOID.COMMON_NAME))


def browser_bundle(name: str, chain: Sequence[x509.Certificate], key: SigningKey, password: str) -> bytes:
    """Encode a certificate and its key as PKCS #12. The password must be random, because it is cheap to test."""
    # Older versions of macOS and Windows cannot import the AES-based encryption.
    encryption = (
        PrivateFormat.PKCS12.encryption_builder()
        .key_cert_algorithm(pkcs12.PBES.PBESv1SHA1And3KeyTripleDESCBC)
        .hmac_hash(hashes.SHA1())  # noqa: S303 # an HMAC does not depend on collision resistance
        .build(password.encode())
    )
    return pkcs12.serialize_key_and_certificates(f"trioetcd {name}".encode(), key, chain[0], chain[1:], encryption)


def _leaf(common_name: str, *extensions: x509.ExtensionType) -> x509.CertificateBuilder:
    builder = (
        x509.CertificateBuilder()
        .subject_name(_name(common_name))
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(_key_usage("digital_signature"), critical=True)
    )
    for extension in extensions:
        builder = builder.add_extension(extension, critical=False)
    return builder


def _complete(
    builder: x509.CertificateBuilder, key: CertificatePublicKeyTypes, now: datetime, end: datetime
) -> x509.CertificateBuilder:
    return (
        builder.public_key(key)
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - _CLOCK_SKEW)
        .not_valid_after(end)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key), critical=False)
    )


def _name(common_name: str) -> x509.Name:
    if not common_name:  # a subject must not be empty
        return x509.Name([x509.NameAttribute(NameOID.ORGANIZATION_NAME, "trioetcd")])
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, common_name)])


def _key_usage(*allowed: str) -> x509.KeyUsage:
    return x509.KeyUsage(**{usage: usage in allowed for usage in _KEY_USAGES})
