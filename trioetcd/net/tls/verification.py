"""Certificate chain verification that reaches the same verdicts as Go, and therefore etcd.

OpenSSL validates the chain during the handshake. Its verdict stands, with three adjustments:

Purpose. OpenSSL also checks key usage bits and rejects `anyExtendedKeyUsage`. Go checks only the extended key usage,
so Go's rule replaces that one check.

Constraints. Go is stricter about name constraints, and enforces certificate policies. `constraints` adds those rules.

Path building. Without key identifiers, OpenSSL selects an issuer by name and never backtracks. It fails if two CAs have
the same name, and it takes a certificate with the same subject as its CA to be self-signed. With key identifiers, it
requires them to match, which they may not after a CA is renewed; Go treats them as hints. After such an error the
handshake continues, but nothing OpenSSL concluded is trusted: `Verification.finish` validates the chain from scratch,
with OpenSSL and one CA at a time, and then with `cryptography`, which backtracks. `cryptography` cannot be the only
validator, because it rejects certificates that etcd accepts, such as those of X.509 version 1.

Signatures, validity periods and constraints are always checked by one of the two libraries.
"""

import re
import ssl
import warnings
from collections.abc import Sequence
from contextlib import suppress
from functools import lru_cache
from typing import Final

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.utils import CryptographyDeprecationWarning
from cryptography.x509.verification import Criticality, ExtensionPolicy, PolicyBuilder, Store
from OpenSSL import SSL, crypto

from trioetcd.net.tls.certificate import Certificate, parse_certificate
from trioetcd.net.tls.constraints import violation
from trioetcd.net.tls.names import is_valid_for
from trioetcd.net.tls.reasons import TlsFailure

_Code: Final = SSL.X509VerificationCodes
_CODE_NAMES: Final = {code: name[4:].lower().replace("_", " ") for name, code in vars(_Code).items() if name.isupper()}
_UNKNOWN_CA: Final = "is not signed by a trusted CA; check the CA file, and that intermediate certificates are included"
_PROBLEMS: Final = {
    _Code.ERR_CERT_HAS_EXPIRED: "has expired; renew it",
    _Code.ERR_CERT_NOT_YET_VALID: "is not valid yet; check the system clock",
    _Code.ERR_UNABLE_TO_GET_ISSUER_CERT_LOCALLY: _UNKNOWN_CA,
    _Code.ERR_CERT_SIGNATURE_FAILURE: _UNKNOWN_CA,
    _Code.ERR_SELF_SIGNED_CERT_IN_CHAIN: "is not a trusted CA; check the CA file",
    _Code.ERR_DEPTH_ZERO_SELF_SIGNED_CERT: (
        "appears self-signed; add it to the CA file or, if a CA signed it, reissue it with a different subject than "
        "the CA's"
    ),
}
_RETRIED: Final = {
    _Code.ERR_CERT_SIGNATURE_FAILURE,
    _Code.ERR_DEPTH_ZERO_SELF_SIGNED_CERT,
    _Code.ERR_PERMITTED_VIOLATION,  # unlike Go, OpenSSL applies name constraints to the common name
    _Code.ERR_EXCLUDED_VIOLATION,
}
_RETRY_CHAIN_MAX: Final = 5
"""Certificates considered in a retry. The remote side chooses them, and backtracking is exponential in their number."""

_KEY_BITS_MIN: Final = {crypto.TYPE_RSA: 2048, crypto.TYPE_DSA: 2048, crypto.TYPE_EC: 224}
_WEAK_DIGEST: Final = re.compile(r"md\d|sha1", re.IGNORECASE)

_parse_cached: Final = lru_cache(maxsize=64)(parse_certificate)


class Trust:
    """The trusted CAs, or the system's if `authorities` is None. Raises `TlsFailure` for a malformed certificate."""

    def __init__(self, authorities: Sequence[crypto.X509] | None) -> None:
        self._authorities = authorities
        self._by_subject: dict[bytes, list[crypto.X509]] = {}
        for authority in authorities or ():
            self._by_subject.setdefault(_fields(authority).subject, []).append(authority)

    def install(self, context: SSL.Context) -> None:
        """Add the CAs to the certificate store of `context`."""
        store = context.get_cert_store()
        assert store is not None
        if self._authorities is not None:
            _fill(store, self._authorities)
            return
        paths = ssl.get_default_verify_paths()  # the OpenSSL bundled with `cryptography` does not know them
        if paths.cafile or paths.capath:
            store.load_locations(paths.cafile, paths.capath)
        else:  # Windows does not keep its CAs in files
            for der in ssl.create_default_context().get_ca_certs(binary_form=True):
                store.add_cert(crypto.load_certificate(crypto.FILETYPE_ASN1, der))

    def candidates(self, chain: Sequence[crypto.X509]) -> list[crypto.X509]:
        """Return the CAs whose subject is the leaf's subject, or the issuer of any certificate in `chain`."""
        names = dict.fromkeys([*(_fields(certificate).issuer for certificate in chain), _fields(chain[0]).subject])
        return [authority for name in names for authority in self._by_subject.get(name, ())]

    def has_signed(self, certificate: crypto.X509) -> bool:
        """Return whether one of the CAs signed the certificate. This is only a hint that a retry may succeed."""
        for authority in self._by_subject.get(_fields(certificate).issuer, ()):
            with (
                suppress(InvalidSignature, UnsupportedAlgorithm, ValueError, TypeError, x509.InvalidVersion),
                warnings.catch_warnings(action="ignore", category=CryptographyDeprecationWarning),
            ):
                certificate.to_cryptography().verify_directly_issued_by(authority.to_cryptography())
                return True
        return False


class Verification:
    """Verifies one connection's remote side: the server `host`, or a client if `host` is None."""

    def __init__(self, trust: Trust, host: str | None) -> None:
        self._trust = trust
        self._host = host
        self._role = "client" if host is None else "server"
        self.rejection: str | None = None
        """Why OpenSSL rejected the chain. If it is set, only a successful retry in `finish` admits the connection."""

    def permits(self, certificate: crypto.X509, code: int, depth: int) -> bool:
        """Return whether the handshake may continue after an OpenSSL verification error. The leaf has depth 0."""
        if self.rejection is not None:
            return True  # further errors concern a path that will be discarded
        if code == _Code.ERR_INVALID_PURPOSE:
            problem = self._wrong_usage(certificate, _fields(certificate))
            if problem is None:
                return True
        elif code in _PROBLEMS:
            problem = _describe(certificate, _PROBLEMS[code])
        else:
            name = _CODE_NAMES.get(code, "see `man openssl-verify`")
            problem = weakness(certificate) or _describe(certificate, f"failed with OpenSSL error {code} ({name})")
        self.rejection = self._message(problem)
        if code == _Code.ERR_SELF_SIGNED_CERT_IN_CHAIN:
            return bool(self._trust.candidates([certificate]))
        if code == _Code.ERR_UNABLE_TO_GET_ISSUER_CERT_LOCALLY or (code == _Code.ERR_CERT_HAS_EXPIRED and depth):
            return self._trust.has_signed(certificate)  # otherwise stop now, so that the remote side gets an alert
        return code in _RETRIED

    def finish(self, connection: SSL.Connection) -> tuple[Certificate, list[int]]:
        """Return the verified certificate and the serial numbers of its chain. Raises `TlsFailure`."""
        leaf = connection.get_peer_certificate()
        if leaf is None:
            raise TlsFailure(f"the {self._role} sent no certificate")
        others = connection.get_peer_cert_chain() or []
        sent = [leaf, *(others if self._host is None else others[1:])]  # only a client's list includes the leaf
        path = connection.get_verified_chain() if self.rejection is None else self._retry(sent[:_RETRY_CHAIN_MAX])
        assert path, "OpenSSL has verified the chain"
        parsed = [_fields(one) for one in path]
        for one, fields in zip(path, parsed, strict=True):
            if problem := self._wrong_usage(one, fields):  # OpenSSL also accepts obsolete usages in place of serverAuth
                raise TlsFailure(self._message(problem))
        if problem := violation(parsed):
            raise TlsFailure(self._message(_describe(leaf, problem)))
        certificate = parsed[0]
        if self._host is not None and not is_valid_for(certificate, self._host):
            problem = f"it is not valid for {self._host!r} ({certificate}); add that name to its subjectAltName"
            raise TlsFailure(self._message(problem))
        return certificate, [one.get_serial_number() for one in sent]

    def _retry(self, sent: list[crypto.X509]) -> list[crypto.X509]:
        candidates = self._trust.candidates(sent)
        if not candidates:
            raise TlsFailure(self.rejection)
        try:
            path = _path_by_openssl(sent, candidates) or _path_by_cryptography(sent, candidates)
        except Exception as error:  # `cryptography` has no common base class for malformed and invalid certificates
            raise TlsFailure(f"{self.rejection} ({str(error)[:200]})") from error
        # Outside a handshake, neither library applies our security level.
        for certificate in path:
            if problem := weakness(certificate, is_root=certificate is path[-1]):
                raise TlsFailure(self._message(problem))
        return path

    def _wrong_usage(self, certificate: crypto.X509, fields: Certificate) -> str | None:
        usages, needed = fields.usages, f"{self._role}Auth"
        if not usages or needed in usages or "any" in usages:
            return None
        return _describe(certificate, f"lacks the extended key usage {needed}; reissue it with that usage")

    def _message(self, problem: str) -> str:
        return f"the {self._role} certificate is not accepted: {problem}"


def weakness(certificate: crypto.X509, *, is_root: bool = False) -> str | None:
    """Describe a key or signature that is too weak, or return None. A root's own signature does not matter."""
    try:
        key, algorithm = certificate.get_pubkey(), certificate.get_signature_algorithm().decode()
    except crypto.Error, ValueError:
        return _describe(certificate, "uses an unknown algorithm; reissue it with RSA, ECDSA or Ed25519")
    if key.bits() < (minimum := _KEY_BITS_MIN.get(key.type(), 0)):
        return _describe(certificate, f"has a {key.bits()}-bit key; reissue it with a key of at least {minimum} bits")
    if not is_root and _WEAK_DIGEST.search(algorithm):
        return _describe(certificate, f"is signed with {algorithm}; reissue it with SHA-256 or stronger")
    return None


def _path_by_openssl(sent: list[crypto.X509], authorities: list[crypto.X509]) -> list[crypto.X509] | None:
    for authority in authorities:
        store = crypto.X509Store()
        _fill(store, [authority])
        with suppress(crypto.X509StoreContextError):  # try the next CA
            return crypto.X509StoreContext(store, sent[0], sent[1:]).get_verified_chain()
    return None


def _path_by_cryptography(sent: list[crypto.X509], authorities: list[crypto.X509]) -> list[crypto.X509]:
    # The default policies are those of the public web. Go only requires that issuers are CAs that may sign.
    ca_policy = (
        ExtensionPolicy.permit_all()
        .require_present(x509.BasicConstraints, Criticality.AGNOSTIC, _require_ca)
        .may_be_present(x509.KeyUsage, Criticality.AGNOSTIC, _require_cert_sign)
    )
    builder = PolicyBuilder().extension_policies(ca_policy=ca_policy, ee_policy=ExtensionPolicy.permit_all())
    with warnings.catch_warnings(action="ignore", category=CryptographyDeprecationWarning):  # for serial number 0
        store = Store([authority.to_cryptography() for authority in authorities])
        leaf, *intermediates = (certificate.to_cryptography() for certificate in sent)
        # A client verifier checks no host name, and these policies check no usage, so it serves both roles.
        verifier = builder.store(store).max_chain_depth(len(intermediates)).build_client_verifier()
        return [crypto.X509.from_cryptography(one) for one in verifier.verify(leaf, intermediates).chain]


def _require_ca(_policy: object, _certificate: object, constraints: x509.BasicConstraints) -> None:
    if not constraints.ca:
        raise ValueError("the issuer is not a CA")


def _require_cert_sign(_policy: object, _certificate: object, usage: x509.KeyUsage | None) -> None:
    if usage is not None and not usage.key_cert_sign:
        raise ValueError("the issuer lacks the key usage keyCertSign")


def _fill(store: crypto.X509Store, authorities: Sequence[crypto.X509]) -> None:
    store.set_flags(crypto.X509StoreFlags.PARTIAL_CHAIN)  # as in Go, a trusted certificate need not be a root
    for authority in authorities:
        store.add_cert(authority)


def _fields(certificate: crypto.X509) -> Certificate:
    return _parse_cached(crypto.dump_certificate(crypto.FILETYPE_ASN1, certificate))


def _describe(certificate: crypto.X509, problem: str) -> str:
    name, serial = _fields(certificate).common_name, f"{certificate.get_serial_number():x}"
    return f"certificate {name[:100]!r} (serial {serial[:40]}) {problem}"  # unverified fields can be of any length
