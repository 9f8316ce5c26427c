"""The exception for TLS failures, and explanations of OpenSSL's terse error reasons."""

from typing import Final

_NO_TLS: Final = "the remote side does not use TLS on this port: use http:// for it"
_NO_VERSION: Final = "the client and server have no TLS version in common"
_REJECTED: Final = "the remote side rejected our certificate"
NOT_ADMITTED: Final = "the certificate is not admitted at the peer port"
"""Begins a peer listener's response if its own rules refuse a certificate that passed the handshake."""
# Keyed by the end of the reason, because the prefix of alerts ("sslv3", "ssl/tls") varies between OpenSSL versions.
_EXPLANATIONS: Final = {
    "wrong version number": _NO_TLS,
    "http request": _NO_TLS,
    "https proxy request": _NO_TLS,
    "record layer failure": _NO_TLS,
    "peer did not return a certificate": "a client certificate is required, and none was sent",
    "alert certificate required": (
        "the server requires a client certificate, and none was sent; pass a certificate and its key"
    ),
    "alert bad certificate": _REJECTED,
    "alert certificate unknown": _REJECTED,
    "alert certificate expired": f"{_REJECTED} as expired",
    "alert certificate revoked": f"{_REJECTED} as revoked",
    "alert unsupported certificate": f"{_REJECTED} for this purpose; check its extended key usage",
    "alert unknown ca": f"{_REJECTED} because it does not trust the CA that signed it",
    "alert protocol version": _NO_VERSION,
    "unsupported protocol": _NO_VERSION,
    "no shared cipher": "the client and server share no cipher suite that works with the server's certificate",
    "alert handshake failure": (
        "the remote side refused the handshake: it may require a client certificate or a different cipher suite"
    ),
}


class TlsFailure(ConnectionError):
    """A TLS error during or after the handshake. Retrying with the same configuration will not help."""


def is_rejection(failure: str) -> bool:
    """Return whether the text of a failure shows that the remote side refused our certificate."""
    return _REJECTED in failure or NOT_ADMITTED in failure


def explain(reason: str) -> str:
    """Turn an OpenSSL reason string into a message for a user or a log."""
    return next((text for end, text in _EXPLANATIONS.items() if reason.endswith(end)), f"TLS failed: {reason}")
