"""Builds the client and peer `TlsConfig` from settings."""

from pathlib import Path

from trioetcd.config.errors import ConfigError
from trioetcd.config.sources import Settings
from trioetcd.config.tls import TLS_VERSIONS, KeyPair, NamedFile, TlsConfig, TlsVersion
from trioetcd.config.values import default_of


def client_tls(settings: Settings) -> TlsConfig:
    """Build the TLS configuration for client and metrics URLs. Raises `ConfigError` if invalid."""
    return TlsConfig(
        own=_pair(settings, "cert-file", "key-file"),
        dialling=_pair(settings, "client-cert-file", "client-key-file"),
        trusted_ca=_file(settings, "trusted-ca-file"),
        client_cert_auth=settings.value("client-cert-auth"),
        revoked=_file(settings, "client-crl-file"),
        allowed_names=_names(settings, "client-cert-allowed-cn"),
        allowed_hostnames=_names(settings, "client-cert-allowed-hostname"),
        is_automatic=settings.value("auto-tls"),
        self_signed_years=settings.value("self-signed-cert-validity"),
        cipher_suites=_names(settings, "cipher-suites"),
        min_version=_version(settings, "tls-min-version") or default_of("tls-min-version"),
        max_version=_version(settings, "tls-max-version"),
    )


def peer_tls(settings: Settings) -> TlsConfig:
    """Build the TLS configuration for peer connections. Raises `ConfigError` if invalid."""
    return TlsConfig(
        side="peer",
        own=_pair(settings, "peer-cert-file", "peer-key-file"),
        dialling=_pair(settings, "peer-client-cert-file", "peer-client-key-file"),
        trusted_ca=_file(settings, "peer-trusted-ca-file"),
        client_cert_auth=settings.value("peer-client-cert-auth"),
        revoked=_file(settings, "peer-crl-file"),
        allowed_names=_names(settings, "peer-cert-allowed-cn"),
        allowed_hostnames=_names(settings, "peer-cert-allowed-hostname"),
        checks_address=not settings.value("experimental-peer-skip-client-san-verification"),
        is_automatic=settings.value("peer-auto-tls"),
        self_signed_years=settings.value("self-signed-cert-validity"),
        cipher_suites=_names(settings, "cipher-suites"),
        min_version=_version(settings, "tls-min-version") or default_of("tls-min-version"),
        max_version=_version(settings, "tls-max-version"),
    )


def _pair(settings: Settings, certificate: str, key: str) -> KeyPair | None:
    """Return a certificate and its key, or None. Unlike etcd, reject one without the other even without https."""
    files = _file(settings, certificate), _file(settings, key)
    if files[0] is None or files[1] is None:
        for file, missing in zip(files, (key, certificate), strict=True):
            if file is not None:
                raise ConfigError(f"{file} is set without --{missing}; a certificate and its key must be used together")
        return None
    return KeyPair(files[0], files[1])


def _file(settings: Settings, name: str) -> NamedFile | None:
    setting = settings.values[name]
    return NamedFile(setting.origin, Path(setting.text)) if setting.text else None


def _names(settings: Settings, name: str) -> tuple[str, ...]:
    return tuple(part.strip() for part in settings.text(name).split(",") if part.strip())


def _version(settings: Settings, name: str) -> TlsVersion | None:
    text = settings.text(name)
    for version in TLS_VERSIONS:
        if text == version:
            return version
    if text:
        raise ConfigError(f"{settings.values[name].origin}={text}: expected {' or '.join(TLS_VERSIONS)}")
    return None
