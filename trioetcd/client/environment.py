"""Connection settings from the `ETCDCTL_*` environment variables, with the meaning that they have for etcdctl."""

import os
from typing import Final, NamedTuple

from trioetcd.client.transport.http_proxy import HttpProxy
from trioetcd.client.transport.tls import Tls

_UNSUPPORTED: Final = {"DISCOVERY_SRV": "ETCDCTL_ENDPOINTS", "AUTH_JWT_TOKEN": "ETCDCTL_USER"}
"""Ignoring these would connect to the wrong cluster, or as the wrong user. Each is listed with its replacement."""


class Settings(NamedTuple):
    endpoints: str
    credentials: tuple[str, str] | None
    tls: Tls | None


def read_environment(*, needs_credentials: bool, needs_tls: bool) -> Settings:
    """Read the settings. An empty variable counts as unset. Raises ValueError if they are incomplete."""
    for name, replacement in _UNSUPPORTED.items():
        if _get(name):
            raise ValueError(f"the client library does not support ETCDCTL_{name}: unset it, and set {replacement}")
    return Settings(
        _get("ENDPOINTS") or "127.0.0.1:2379",
        _credentials() if needs_credentials else None,
        _tls() if needs_tls else None,
    )


def read_proxy() -> HttpProxy | None:
    url, no_proxy = (os.environ.get(name) or os.environ.get(name.lower(), "") for name in ("HTTPS_PROXY", "NO_PROXY"))
    return HttpProxy(url, no_proxy) if url else None


def _credentials() -> tuple[str, str] | None:
    user, password = _get("USER"), _get("PASSWORD")
    if not user:
        return None
    if password:
        return user, password
    name, colon, inline = user.partition(":")
    if not colon:
        raise ValueError("ETCDCTL_USER has no password: set it to NAME:PASSWORD, or set ETCDCTL_PASSWORD")
    return name, inline


def _tls() -> Tls | None:
    ca, cert, key = _get("CACERT"), _get("CERT"), _get("KEY")
    if bool(cert) != bool(key):
        raise ValueError("ETCDCTL_CERT and ETCDCTL_KEY must be set together")
    requires_tls = _get("INSECURE_TRANSPORT").strip().lower() in ("false", "f", "0")
    return Tls(ca=ca or None, cert=cert or None, key=key or None) if ca or cert or requires_tls else None


def _get(name: str) -> str:
    return os.environ.get(f"ETCDCTL_{name}", "")
