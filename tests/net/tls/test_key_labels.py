"""A key's content decides its encoding, as in Go, wherever a key is read."""

import base64
from datetime import UTC, datetime, timedelta
from functools import cache
from pathlib import Path

import pytest
from click.testing import CliRunner
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import (
    BestAvailableEncryption,
    Encoding,
    NoEncryption,
    PrivateFormat,
    PublicFormat,
    load_pem_private_key,
)

from tests.harness.servers import free_ports, lone_member, running
from tests.net.tls.handshakes import load
from trioetcd.cli import main
from trioetcd.client import Tls
from trioetcd.client.transport.secure import SecureConnector
from trioetcd.config.auth import JwtTokens
from trioetcd.config.tls import KeyPair, NamedFile
from trioetcd.net.tls.files import BadFile
from trioetcd.node.auth.jwt import SignedTokens

GENERATORS = {
    "RS256": lambda: rsa.generate_private_key(65537, 2048),
    "ES256": lambda: ec.generate_private_key(ec.SECP256R1()),
    "EdDSA": ed25519.Ed25519PrivateKey.generate,
}
PKCS8, OWN = PrivateFormat.PKCS8, PrivateFormat.TraditionalOpenSSL
KEYS = {
    "cfssl": ("EdDSA", PKCS8, "Ed25519 PRIVATE KEY", ""),
    "PKCS 1 as PKCS 8": ("RS256", OWN, "PRIVATE KEY", ""),
    "PKCS 8 as PKCS 1": ("RS256", PKCS8, "RSA PRIVATE KEY", ""),
    "SEC 1 as PKCS 8": ("ES256", OWN, "PRIVATE KEY", ""),
    "SEC 1 as PKCS 1": ("ES256", OWN, "RSA PRIVATE KEY", ""),
    "PKCS 8 as SEC 1": ("ES256", PKCS8, "EC PRIVATE KEY", ""),
    "ECDSA": ("ES256", OWN, "ECDSA PRIVATE KEY", ""),
    "not encrypted": ("ES256", PKCS8, "ENCRYPTED PRIVATE KEY", ""),
    "headers": ("ES256", PKCS8, "PRIVATE KEY", "Comment: member\n\n"),
}


@cache
def key_of(method: str):
    return GENERATORS[method]()


def pem(label: str, der: bytes, headers: str = "") -> bytes:
    return f"-----BEGIN {label}-----\n{headers}{base64.encodebytes(der).decode()}-----END {label}-----\n".encode()


def write_pair(folder: Path, name: str) -> KeyPair:
    method, form, label, headers = KEYS[name]
    key, subject = key_of(method), x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, "member")])
    now, day = datetime.now(UTC), timedelta(days=1)
    builder = x509.CertificateBuilder(subject, subject, key.public_key(), 1, now - day, now + day)
    pair = KeyPair(NamedFile("cert", folder / "member.crt"), NamedFile("key", folder / "member.key"))
    pair.certificate.path.write_bytes(
        builder.sign(key, None if method == "EdDSA" else SHA256()).public_bytes(Encoding.PEM)
    )
    pair.key.path.touch(0o600)
    pair.key.path.write_bytes(pem(label, key.private_bytes(Encoding.DER, form, NoEncryption()), headers))
    return pair


def signed_tokens(method: str, *, private: Path | None = None, public: Path | None = None) -> SignedTokens:
    config = JwtTokens(sign_method=method, private_key=private, public_key=public, ttl_seconds=300)
    return SignedTokens(config=config, read_file=Path.read_bytes, wall_seconds=lambda: 0.0)


@pytest.mark.parametrize("name", KEYS)
def test_listeners_clients_and_tokens_accept_the_key(name: str, tmp_path: Path) -> None:
    pair = write_pair(tmp_path, name)
    load(pair)
    SecureConnector(Tls(ca=pair.certificate.path, cert=pair.certificate.path, key=pair.key.path), has_grpc=True)
    signed_tokens(KEYS[name][0], private=pair.key.path)


@pytest.mark.process
@pytest.mark.parametrize("name", KEYS)
def test_etcd_accepts_the_key(name: str, tmp_path: Path) -> None:
    pair = write_pair(tmp_path, name)
    flags = [f"--cert-file={pair.certificate.path}", f"--key-file={pair.key.path}"]
    member = lone_member("newest-etcd", tmp_path, extra=flags)
    member.command.append(f"--listen-client-urls={member.client_url},https://127.0.0.1:{free_ports(1)[0]}")
    member.command.append(f"--auth-token=jwt,sign-method={KEYS[name][0]},priv-key={pair.key.path}")
    with running(member):  # it exits if it cannot load the key
        assert member.exit_code() is None


def test_the_key_of_a_ca_may_have_any_label(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    assert CliRunner().invoke(main, ["cert", "ca"]).exit_code == 0
    path = tmp_path / "certs/ca.key"
    der = load_pem_private_key(path.read_bytes(), None).private_bytes(Encoding.DER, OWN, NoEncryption())
    path.write_bytes(pem("ECDSA PRIVATE KEY", der))
    assert CliRunner().invoke(main, ["cert", "client", "app"]).exit_code == 0


@pytest.mark.parametrize(
    ("method", "form", "label"),
    [
        ("RS256", PublicFormat.PKCS1, "PUBLIC KEY"),
        ("RS256", PublicFormat.SubjectPublicKeyInfo, "RSA PUBLIC KEY"),
        ("ES256", PublicFormat.SubjectPublicKeyInfo, "ECDSA PUBLIC KEY"),
        ("EdDSA", PublicFormat.SubjectPublicKeyInfo, "Ed25519 PUBLIC KEY"),
    ],
)
def test_a_public_key_for_tokens_may_have_any_label(
    method: str, form: PublicFormat, label: str, tmp_path: Path
) -> None:
    (path := tmp_path / "key.pub").write_bytes(pem(label, key_of(method).public_key().public_bytes(Encoding.DER, form)))
    signed_tokens(method, public=path)


def test_an_encrypted_key_is_recognized_under_any_label(tmp_path: Path) -> None:
    pair = write_pair(tmp_path, "ECDSA")
    der = key_of("ES256").private_bytes(Encoding.DER, PKCS8, BestAvailableEncryption(b"password"))
    pair.key.path.write_bytes(pem("EC PRIVATE KEY", der))
    with pytest.raises(BadFile, match="password-protected"):
        load(pair)


def test_a_truncated_key_is_refused_without_being_quoted(tmp_path: Path) -> None:
    pair = write_pair(tmp_path, "cfssl")
    der = key_of("EdDSA").private_bytes(Encoding.DER, PKCS8, NoEncryption())
    for size in range(len(der)):
        pair.key.path.write_bytes(pem("Ed25519 PRIVATE KEY", der[:size]))
        with pytest.raises(BadFile, match=r"member\.key.* cannot be used") as raised:
            load(pair)
        assert base64.b64encode(der[:6]).decode() not in str(raised.value)
