"""Configuration for discovering the initial cluster through DNS or another cluster."""

from contextlib import suppress
from ipaddress import ip_address
from math import inf
from pathlib import Path
from typing import Final, NamedTuple

from trioetcd.config.errors import ConfigError, Problems
from trioetcd.config.sources import Settings
from trioetcd.config.values import default_of

_DNS_PORT: Final = 53


class Nameserver(NamedTuple):
    """The address of a DNS server."""

    address: str
    port: int


class SrvDiscovery(NamedTuple):
    """`--discovery-srv`: SRV records of `_etcd-server._tcp.DOMAIN`, and of `_etcd-server-ssl` for https."""

    domain: str
    service_suffix: str = ""
    nameserver: Nameserver | None = None
    """The DNS server to query; None uses the system resolver."""


class KeyDiscovery(NamedTuple):
    """`--discovery-endpoints`: members register under `/_etcd/registry/TOKEN` in another cluster."""

    endpoints: tuple[str, ...]
    token: str
    dial_seconds: float = default_of("discovery-dial-timeout")
    request_seconds: float = default_of("discovery-request-timeout")
    credentials: tuple[str, str] | None = None
    authorities: Path | None = None
    """The CA bundle for verifying the discovery cluster; None uses the system CAs."""
    certificate: Path | None = None
    key: Path | None = None
    verifies: bool = True


type Discovery = SrvDiscovery | KeyDiscovery


def discovery_of(settings: Settings) -> Discovery | None:
    """Return the configured discovery method, if any. Raises `ConfigError` for combinations that etcd rejects."""
    domain, endpoints = settings.text("discovery-srv"), settings.text("discovery-endpoints")
    methods = {name: settings.text(name) for name in ("initial-cluster", "discovery-srv", "discovery-endpoints")}
    if sum(map(bool, methods.values())) > 1:
        given = " and ".join(f"--{name}" for name, text in methods.items() if text)
        raise ConfigError(f"{given} are mutually exclusive; use only one")
    if domain:
        return SrvDiscovery(
            domain=domain,
            service_suffix=settings.text("discovery-srv-name"),
            nameserver=_nameserver(settings.text("discovery-srv-nameserver")),
        )
    if endpoints or settings.text("discovery-token"):
        return _key_discovery(settings)
    return None


def _key_discovery(settings: Settings) -> KeyDiscovery:
    text, problems = settings.text, Problems()
    endpoints = tuple(part.strip() for part in text("discovery-endpoints").split(",") if part.strip())
    if not endpoints or not text("discovery-token"):
        problems.found.append("both --discovery-token and --discovery-endpoints must be set; add the other one")
    if bool(text("discovery-cert")) != bool(text("discovery-key")):
        problems.found.append("--discovery-cert and --discovery-key must be used together")
    user, password = text("discovery-user"), text("discovery-password")
    if not password and ":" in user:  # as with --user, a name may contain colons if the password is given separately
        user, password = user.split(":", 1)
    elif user and not password:
        problems.found.append(f"--discovery-user={user} has no password; add --discovery-password")
    problems.raise_all()
    if not settings.value("discovery-insecure-transport"):
        endpoints = tuple(one if "://" in one else f"https://{one}" for one in endpoints)
    return KeyDiscovery(
        endpoints=endpoints,
        token=text("discovery-token"),
        dial_seconds=settings.value("discovery-dial-timeout") or inf,
        request_seconds=settings.value("discovery-request-timeout"),
        credentials=(user, password) if user else None,
        authorities=settings.value("discovery-cacert"),
        certificate=settings.value("discovery-cert"),
        key=settings.value("discovery-key"),
        verifies=not settings.value("discovery-insecure-skip-tls-verify"),
    )


def _nameserver(text: str) -> Nameserver | None:
    """Parse `IP`, `IP:PORT` or `[IPv6]:PORT`."""
    if not text:
        return None
    host, port = text, str(_DNS_PORT)
    if "]:" in text or text.count(":") == 1:
        host, _, port = text.rpartition(":")
    with suppress(ValueError):
        if 0 < int(port) < 1 << 16:
            return Nameserver(str(ip_address(host.strip("[]"))), int(port))
    raise ConfigError(f"--discovery-srv-nameserver={text}: expected the IP address of a DNS server, or IP:PORT")
