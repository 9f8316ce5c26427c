"""JWT tokens: every signing method, and the tokens that must be rejected."""

from base64 import encodebytes, urlsafe_b64decode, urlsafe_b64encode
from collections.abc import Callable, Mapping
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import jwt
import pytest
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import (
    BestAvailableEncryption,
    Encoding,
    NoEncryption,
    PrivateFormat,
    PublicFormat,
)

from trioetcd.api.errors import ApiError
from trioetcd.config import StartRefused
from trioetcd.config.auth import JwtTokens
from trioetcd.node.auth.jwt import VERIFY_ONLY, SignedTokens
from trioetcd.storage.auth.access import AuthInfo
from trioetcd.util import json_text

NOW = 1_800_000_000.0
Claims = Mapping[str, Any]


def pem(key: Any) -> bytes:
    data: bytes = key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
    return data


def public_pem(key: Any) -> bytes:
    data: bytes = key.public_key().public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo)
    return data


RSA = rsa.generate_private_key(65537, 2048)
P256, P384 = ec.generate_private_key(ec.SECP256R1()), ec.generate_private_key(ec.SECP384R1())


def on_unknown_curve(key: Any) -> bytes:
    """Change the last byte of the identifier of P-256."""
    der = key.public_key().public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)
    body = encodebytes(der.replace(bytes.fromhex("2a8648ce3d030107"), bytes.fromhex("2a8648ce3d030106")))
    return b"-----BEGIN PUBLIC KEY-----\n%b-----END PUBLIC KEY-----\n" % body


def certificate(key: Any) -> bytes:
    name = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, "tokens")])
    begins = datetime(2026, 1, 1, tzinfo=UTC)
    builder = x509.CertificateBuilder(name, name, key.public_key(), 1, begins, begins + timedelta(days=1))
    data: bytes = builder.sign(key, SHA256()).public_bytes(Encoding.PEM)
    return data


FILES = {
    "rsa": pem(RSA),
    "rsa.old": RSA.private_bytes(Encoding.PEM, PrivateFormat.TraditionalOpenSSL, NoEncryption()),
    "rsa.locked": RSA.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, BestAvailableEncryption(b"secret")),
    "rsa.pub": public_pem(RSA),
    "rsa.crt": certificate(RSA),
    "other": pem(rsa.generate_private_key(65537, 2048)),
    "p256": pem(P256),
    "unknown.pub": on_unknown_curve(P256),
    "p256.pub": public_pem(P256),
    "p384": pem(P384),
    "p521": pem(ec.generate_private_key(ec.SECP521R1())),
    "ed": pem(ed25519.Ed25519PrivateKey.generate()),
    "secret": b"not so long\n",
    "text": b"hello",
}


class Wall:
    now = NOW

    def __call__(self) -> float:
        return self.now


def read_file(path: Path) -> bytes:
    if str(path) not in FILES:
        raise FileNotFoundError(2, "No such file or directory")
    return FILES[str(path)]


def signed(
    method: str, private: str | None, public: str | None = None, *, wall: Callable[[], float] | None = None
) -> SignedTokens:
    config = JwtTokens(method, Path(private) if private else None, Path(public) if public else None, 300.0)
    return SignedTokens(config, wall_seconds=wall or Wall(), read_file=read_file)


def token(claims: Claims, *, key: str = "rsa", method: str = "RS256", headers: dict[str, Any] | None = None) -> str:
    """This runs during collection, so it uses the main RSA key directly: each load of a PEM file validates the key."""
    loaded = jwt.Key.load(RSA if key == "rsa" else FILES[key], method)
    return jwt.PyJWS().encode(json_text.dumps(claims), loaded, headers=headers)


GOOD: Claims = {"username": "alice", "revision": 7, "exp": NOW + 10}


@pytest.mark.parametrize(
    ("method", "key"),
    [
        *((f"{kind}{bits}", "rsa") for kind in ("RS", "PS") for bits in (256, 384, 512)),
        *(("RS256", "rsa.old"), ("ES256", "p256"), ("ES384", "p384"), ("ES512", "p521"), ("EdDSA", "ed")),
        *((f"HS{bits}", "secret") for bits in (256, 384, 512)),
    ],
)
def test_a_token_round_trips_with_every_signing_method(method: str, key: str) -> None:
    made = signed(method, key).issue("", "alice", 7)
    assert signed(method, key).find(made, 99) == AuthInfo("alice", 7)
    header, claims = (urlsafe_b64decode(part + "==") for part in made.split(".")[:2])
    assert header == b'{"alg":"%s","typ":"JWT"}' % method.encode()
    assert claims == b'{"exp":1800000300,"revision":7,"username":"alice"}', (
        "the JWT claims must match etcd's encoding byte for byte"
    )


def test_an_issued_token_can_be_decoded_with_plain_pyjwt() -> None:
    made = signed("RS256", "rsa").issue("", "alice", 7)
    assert jwt.decode(made, jwt.Key.load(RSA.public_key(), "RS256"))["username"] == "alice"


def test_a_cached_token_still_expires() -> None:
    wall = Wall()
    tokens = signed("RS256", "rsa", wall=wall)
    made = tokens.issue("", "alice", 7)
    for wall.now in (NOW, NOW + 299):
        assert tokens.find(made, 1) is not None
    wall.now = NOW + 300
    assert tokens.find(made, 1) is None
    assert tokens.find(made, 1) is None


def test_the_token_cache_is_bounded() -> None:
    tokens = signed("HS256", "secret")
    for number in range(1200):
        assert tokens.find(tokens.issue("", f"user{number}", 1), 1) is not None
    assert tokens._check_once.cache_info().currsize == 1024  # the cache size has no public accessor


@pytest.mark.parametrize("public", ["rsa.pub", "rsa.crt"])
def test_a_public_key_verifies_but_cannot_sign(public: str) -> None:
    tokens = signed("RS256", None, public)
    assert tokens.find(signed("RS256", "rsa").issue("", "alice", 7), 1) == AuthInfo("alice", 7)
    with pytest.raises(ApiError) as refused:
        tokens.issue("", "alice", 7)
    assert refused.value == ApiError(*VERIFY_ONLY)


@pytest.mark.parametrize(
    "claims",
    [
        {},
        {"revision": 7, "exp": NOW + 10},
        {"username": "alice", "exp": NOW + 10},
        {"username": "alice", "revision": 7},
        {**GOOD, "username": 5},
        {**GOOD, "username": None},
        {**GOOD, "revision": "7"},
        {**GOOD, "revision": True},
        {**GOOD, "exp": str(NOW + 10)},
        {**GOOD, "exp": NOW},
        {**GOOD, "nbf": NOW + 5},
        {**GOOD, "nbf": "soon"},
    ],
)
def test_invalid_claims_are_rejected(claims: Claims) -> None:
    assert signed("RS256", "rsa").find(token(claims), 1) is None


def test_valid_claims_are_accepted() -> None:
    tokens = signed("RS256", "rsa")
    assert tokens.find(token(GOOD), 1) == AuthInfo("alice", 7)
    assert tokens.find(token({**GOOD, "nbf": NOW, "iat": NOW + 5, "aud": "x", "more": [1]}), 1) == AuthInfo("alice", 7)


def _with_header(**header: object) -> str:
    """A token whose header was changed after it was signed."""
    _, claims, signature = token(GOOD).split(".")
    return ".".join((urlsafe_b64encode(json_text.dumps(header)).rstrip(b"=").decode(), claims, signature))


@pytest.mark.parametrize(
    "made",
    [
        "",
        "a",
        "a.1",
        "a.b.c",
        "..",
        "é.é.é",
        "x" * 100_000,
        _with_header(alg="none"),
        _with_header(alg="HS256"),
        _with_header(alg="PS256"),
        _with_header(),
        _with_header(alg=["RS256"]),
        token(GOOD, key="other"),
        token(GOOD, method="PS256"),
        token(GOOD, method="RS384"),
        token(GOOD, headers={"crit": ["x"], "x": 1}),
        token(GOOD)[:-6] + "AAAAAA",
        token(GOOD).rsplit(".", 1)[0] + ".",
        jwt.PyJWS().encode(b"[]", jwt.Key.load(FILES["rsa"], "RS256")),
        jwt.PyJWS().encode(b"{", jwt.Key.load(FILES["rsa"], "RS256")),
        jwt.PyJWS().encode(json_text.dumps(GOOD), None, "none"),
    ],
)
def test_malformed_tampered_or_wrongly_signed_tokens_are_rejected(made: str) -> None:
    assert signed("RS256", "rsa").find(made, 1) is None


def test_a_public_key_is_not_accepted_as_an_hmac_secret() -> None:
    """The algorithm confusion attack: the token is signed with HMAC, using the public key as the secret."""
    algorithm = jwt.algorithms.HMACAlgorithm(jwt.algorithms.HMACAlgorithm.SHA256)
    parts = [json_text.dumps({"alg": "HS256", "typ": "JWT"}), json_text.dumps(GOOD)]
    body = b".".join(urlsafe_b64encode(part).rstrip(b"=") for part in parts)
    made = b".".join((body, urlsafe_b64encode(algorithm.sign(body, FILES["rsa.pub"])).rstrip(b"="))).decode()
    assert signed("RS256", None, "rsa.pub").find(made, 1) is None
    assert signed("RS256", "rsa").find(made, 1) is None


@pytest.mark.parametrize(
    ("method", "private", "public", "reason"),
    [
        ("RS256", "nowhere", None, "nowhere cannot be read: No such file"),
        ("RS256", "text", None, "text is not an unencrypted PEM private key for RS256"),
        ("RS256", "rsa.pub", None, "rsa.pub is not an unencrypted PEM private key for RS256"),
        ("RS256", "p256", None, "p256 is not an unencrypted PEM private key for RS256"),
        ("ES256", "rsa", None, "rsa is not an unencrypted PEM private key for ES256"),
        ("ES384", "p256", None, "p256 is not an unencrypted PEM private key for ES384"),
        ("ES384", None, "p256.pub", "p256.pub is not an unencrypted PEM public key for ES384"),
        ("ES256", None, "unknown.pub", "unknown.pub is not an unencrypted PEM public key for ES256"),
        ("EdDSA", "p256", None, "p256 is not an unencrypted PEM private key for EdDSA"),
        ("PS256", None, "rsa", "rsa is not an unencrypted PEM public key for PS256"),
    ],
)
def test_unusable_keys_prevent_startup(method: str, private: str, public: str, reason: str) -> None:
    with pytest.raises(StartRefused, match=reason):
        signed(method, private, public)


@pytest.mark.parametrize(
    ("method", "wrong", "advice", "corrected"),
    [
        ("HS256", "nowhere", "correct the path", "secret"),
        ("RS256", "rsa.locked", "an unencrypted PEM private key for RS256", "rsa"),
        ("ES384", "p256", "an unencrypted PEM private key for ES384", "p384"),
    ],
)
def test_the_kind_of_key_that_a_refusal_names_signs_tokens(
    method: str, wrong: str, advice: str, corrected: str
) -> None:
    with pytest.raises(StartRefused, match=advice):
        signed(method, wrong)
    tokens = signed(method, corrected)
    assert tokens.find(tokens.issue("", "alice", 3), 3) == AuthInfo("alice", 3)


def test_the_signature_of_a_repeatedly_rejected_token_is_checked_only_once(monkeypatch: pytest.MonkeyPatch) -> None:
    wall = Wall()
    tokens = signed("RS256", "rsa", wall=wall)
    expired = tokens.issue("", "alice", 3)
    wall.now += 301
    foreign = signed("RS256", "other", wall=wall).issue("", "alice", 3)
    verify, checks = jwt.algorithms.RSAAlgorithm.verify, []
    monkeypatch.setattr(jwt.algorithms.RSAAlgorithm, "verify", lambda *args: checks.append(args) or verify(*args))
    assert [tokens.find(token, 3) for token in 5 * [expired, foreign]] == 10 * [None]
    assert len(checks) == 2


def test_a_token_is_rejected_if_the_jwt_library_raises_an_unexpected_exception(monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(*_: object, **__: object) -> None:
        raise RecursionError("as PyJWT 2.11 does for a header of 1,200 brackets")

    monkeypatch.setattr(jwt.PyJWS, "decode_complete", fail)
    assert signed("RS256", "rsa").find("a.b.c", 3) is None


@pytest.mark.parametrize(
    ("method", "private", "public"), [("HS256", "key", None), ("RS256", "key", None), ("RS256", None, "key")]
)
@pytest.mark.parametrize("content", [b"", b"\n"])
def test_an_empty_key_file_is_refused_as_such(
    method: str, private: str, public: str, content: bytes, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(FILES, "key", content)
    with pytest.raises(StartRefused, match="key is empty"):
        signed(method, private, public)


@pytest.mark.parametrize(("newline", "encoding"), [("\r", "ascii"), ("\r\n", "utf-16"), ("\r\n", "utf-8-sig")])
def test_keys_are_read_as_editors_save_them(newline: str, encoding: str, monkeypatch: pytest.MonkeyPatch) -> None:
    token = jwt.PyJWS().encode(json_text.dumps(GOOD), jwt.Key.load(FILES["rsa"], "RS256"))
    for name in ("rsa", "rsa.pub"):
        monkeypatch.setitem(FILES, name, FILES[name].decode().replace("\n", newline).encode(encoding))
    assert signed("RS256", "rsa").find(token, 1) is not None
    assert signed("RS256", None, "rsa.pub").find(token, 1) is not None
