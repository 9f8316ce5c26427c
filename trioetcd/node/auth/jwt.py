"""JSON Web Tokens (RFC 7519) with etcd's claims: `username`, the auth `revision`, and `exp`.

Validation checks the signature, the validity period and the claim types. Only the configured algorithm is accepted,
regardless of the token's header. Tokens are stateless and cannot be revoked, but key requests are rejected once users
or roles have changed since the token's revision. Results are cached because verification costs as much as a request.
"""

import math
from base64 import urlsafe_b64encode
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from functools import lru_cache
from pathlib import Path
from typing import Any, Final, NamedTuple, TypeGuard

import jwt
from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives.asymmetric import ec, ed448, ed25519, rsa
from cryptography.hazmat.primitives.serialization import load_pem_private_key, load_pem_public_key

from trioetcd.api.errors import ApiError, Code
from trioetcd.config import StartRefused
from trioetcd.config.auth import JwtTokens
from trioetcd.config.errors import unreadable
from trioetcd.config.tls import NamedFile
from trioetcd.net.tls.files import read_key, read_public_key
from trioetcd.storage.auth.access import AuthInfo
from trioetcd.util import json_text

VERIFY_ONLY: Final = (Code.UNKNOWN, "auth: token signing attempted with verify-only key")
"""etcd's error for an attempt to issue a token when only a public key is configured."""

_REMEMBERED_MAX: Final = 1024
_TOKEN_LENGTH_MAX: Final = 8192
_KEY_TYPES: Final[dict[str, tuple[type, ...]]] = {
    "RS": (rsa.RSAPrivateKey, rsa.RSAPublicKey),
    "PS": (rsa.RSAPrivateKey, rsa.RSAPublicKey),
    "ES": (ec.EllipticCurvePrivateKey, ec.EllipticCurvePublicKey),
    "Ed": (ed25519.Ed25519PrivateKey, ed25519.Ed25519PublicKey, ed448.Ed448PrivateKey, ed448.Ed448PublicKey),
}


class _Checked(NamedTuple):
    info: AuthInfo
    begins_at: float
    expires_at: float


class SignedTokens:
    """A `TokenProvider` that issues and verifies JWTs."""

    def __init__(
        self, config: JwtTokens, *, wall_seconds: Callable[[], float], read_file: Callable[[Path], bytes]
    ) -> None:
        self._name = config.sign_method
        self._ttl_seconds = config.ttl_seconds
        self._wall_seconds = wall_seconds
        self._jws = jwt.PyJWS(algorithms=[self._name])
        self._algorithm = self._jws.get_algorithm_by_name(self._name)
        self._private_key, self._public_key = _load_keys(config, self._algorithm, read_file)
        # Invalid and expired tokens are cached too, because a busy client may send the same one many times.
        self._check_once = lru_cache(_REMEMBERED_MAX)(self._check)

    def find(self, token: str, revision: int) -> AuthInfo | None:  # noqa: ARG002 # a JWT has its own revision
        """Return the token's user and the auth revision at which it was issued, or None if it is invalid."""
        checked = self._check_once(token) if len(token) <= _TOKEN_LENGTH_MAX else None
        if checked is None or not checked.begins_at <= self._wall_seconds() < checked.expires_at:
            return None
        return checked.info

    def _check(self, token: str) -> _Checked | None:
        """Verify a token's signature and return its claims, or None if it is invalid."""
        try:
            parts = self._jws.decode_complete(token, options={"verify_signature": False})  # verified below
            header = parts["header"]
            if header.get("alg") != self._name or "crit" in header or "b64" in header:
                return None
            is_signed = self._algorithm.verify(token.rpartition(".")[0].encode(), self._public_key, parts["signature"])
        except Exception:  # noqa: BLE001 # this can run inside a Raft round, where an exception would stop the member
            return None
        return _read_claims(parts["payload"]) if is_signed else None

    def hold(self, token: str) -> AbstractContextManager[None]:  # noqa: ARG002 # required by TokenProvider
        return nullcontext()

    def choose(self) -> str:
        return ""

    def issue(self, kept: str, username: str, revision: int) -> str:  # noqa: ARG002 # required by TokenProvider
        """Sign a token, or raise `ApiError` if there is no private key."""
        if self._private_key is None:
            raise ApiError(*VERIFY_ONLY)
        expires_at = int(self._wall_seconds() + self._ttl_seconds)
        header = json_text.dumps({"alg": self._name, "typ": "JWT"})
        claims = json_text.dumps({"exp": expires_at, "revision": revision, "username": username})
        signed = b".".join((_base64(header), _base64(claims)))
        signature = self._algorithm.sign(signed, self._private_key)
        return b".".join((signed, _base64(signature))).decode()

    def awaited_index(self, token: str) -> int:  # noqa: ARG002 # required by TokenProvider
        return 0

    def keep(self, username: str, token: str) -> None:
        """Do nothing: JWTs are stateless."""

    def drop_user(self, username: str) -> None:
        """Do nothing: JWTs cannot be revoked, but permission changes still take effect."""

    def drop_all(self) -> None:
        """Do nothing: JWTs cannot be revoked."""


def _read_claims(payload: bytes) -> _Checked | None:
    """Parse the claims, or return None if any is missing or mistyped (see etcd issue 15676)."""
    try:
        claims = json_text.loads(payload)
    except ValueError:
        return None
    if not isinstance(claims, dict):
        return None
    username, revision, expires_at = claims.get("username"), claims.get("revision"), claims.get("exp")
    if not isinstance(username, str) or not _is_number(revision) or not _is_number(expires_at):
        return None
    begins_at = claims.get("nbf", -math.inf)
    if not _is_number(begins_at):
        return None
    return _Checked(AuthInfo(username, int(revision)), begins_at, expires_at)


def _is_number(value: object) -> TypeGuard[float]:
    return isinstance(value, int | float) and not isinstance(value, bool)


def _base64(data: bytes) -> bytes:
    return urlsafe_b64encode(data).rstrip(b"=")


def _load_keys(
    config: JwtTokens, algorithm: jwt.algorithms.Algorithm, read_file: Callable[[Path], bytes]
) -> tuple[Any, Any]:
    """Return the signing key (or None) and the verification key, which is derived from the private key if given."""
    path = config.private_key or config.public_key
    assert path is not None, "config validation requires a key"
    try:
        data = read_file(path)
        if not data.strip():  # anyone could sign tokens with an empty HMAC secret
            raise StartRefused(f"--auth-token: {path} is empty; expected a key for {config.sign_method}")
        if config.sign_method.startswith("HS"):
            return data, data
        file = NamedFile("pub-key" if config.private_key is None else "priv-key", path)
        if config.private_key is None:
            return None, _of_method(config, algorithm, _load_public_key(read_public_key(file, lambda _: data).encode()))
        key = _of_method(config, algorithm, load_pem_private_key(read_key(file, lambda _: data).encode(), None))
        return key, key.public_key()
    except OSError as error:
        raise StartRefused(unreadable(f"--auth-token: {path}", path, error)) from error
    except (ValueError, TypeError, UnsupportedAlgorithm, jwt.PyJWTError) as error:
        what = "public" if config.private_key is None else "private"
        raise StartRefused(
            f"--auth-token: {path} is not an unencrypted PEM {what} key for {config.sign_method}: {error}"
        ) from error


def _load_public_key(data: bytes) -> Any:
    """Load a PEM public key or certificate. etcd accepts both."""
    if b"-----BEGIN CERTIFICATE-----" in data:
        return x509.load_pem_x509_certificate(data).public_key()
    return load_pem_public_key(data)


def _of_method(config: JwtTokens, algorithm: jwt.algorithms.Algorithm, key: Any) -> Any:
    """Prepare `key`, checking that its type and curve match the signing method."""
    if not isinstance(key, _KEY_TYPES[config.sign_method[:2]]):
        raise TypeError(f"the key type is {type(key).__name__}")
    return algorithm.prepare_key(key)
