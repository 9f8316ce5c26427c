"""Builds a member's TLS servers and client from its configuration, generating certificates if requested."""

from collections.abc import Callable, Sequence
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path
from typing import NamedTuple

from trioetcd.config import MemberConfig, Url
from trioetcd.config.tls import KeyPair, NamedFile, TlsConfig
from trioetcd.log import Logger
from trioetcd.net.tls.client import TlsClient
from trioetcd.net.tls.expiry import Expiry
from trioetcd.net.tls.server import TlsServer
from trioetcd.peer.timeouts import PeerTimeouts
from trioetcd.startup.files.ownership import CERTIFICATES, check_owner
from trioetcd.storage.disk.filesystem import FileSystem


class MemberTls(NamedTuple):
    """A member's TLS endpoints. Each is None if it does not use TLS."""

    clients: TlsServer | None
    peers: TlsServer | None
    dialling: TlsClient | None

    def expiries(self, now: float) -> list[Expiry]:
        """Return the validity periods of all endpoints, without duplicates."""
        found = [one for server in (self.clients, self.peers) if server is not None for one in server.expiries(now)]
        return list(dict.fromkeys(found + ([] if self.dialling is None else self.dialling.expiries())))


def member_tls(
    config: MemberConfig, *, filesystem: FileSystem, wall_seconds: Callable[[], float], log: Logger
) -> MemberTls:
    """Load the configured certificates or generate self-signed ones. Raises `ConfigError` or `OSError`."""
    folder = config.data_dir / CERTIFICATES
    generator = CertificateGenerator(filesystem, datetime.fromtimestamp(wall_seconds(), UTC), log)
    clients = peers = dialling = None
    if secure := _secure(config.urls_with_client_tls):
        settings = generator.complete(config.client_tls, "--auto-tls", folder / "client", secure)
        clients = TlsServer(settings, endpoint="client", log=log)
    settings = config.peer_tls
    if secure := _secure(config.listen_peer_urls):
        settings = generator.complete(settings, "--peer-auto-tls", folder / "peer", secure)
        peers = TlsServer(
            settings, endpoint="peer", log=log, handshake_seconds=PeerTimeouts.of(config).response_seconds
        )
    others = [url for member in config.initial_members for url in member.peer_urls]
    if peers is not None or _secure(others) or _is_given(config.peer_tls):
        # A member whose peer port admits everyone gains nothing from a CRL, so a leftover flag must not stop it.
        dialling = TlsClient(settings if peers else replace(settings, revoked=None), log=log)
    return MemberTls(clients, peers, dialling)


def _secure(urls: Sequence[Url]) -> list[Url]:
    return [url for url in urls if url.is_secure]


def _is_given(config: TlsConfig) -> bool:
    """Return whether any TLS setting is present. Peers may switch to TLS URLs while this member is running."""
    return any((config.own, config.dialling, config.trusted_ca, config.is_automatic))


class CertificateGenerator:
    """Generates self-signed certificates for `--auto-tls` and `--peer-auto-tls`."""

    def __init__(self, filesystem: FileSystem, now: datetime, log: Logger) -> None:
        self._filesystem = filesystem
        self._now = now
        self._log = log

    def complete(self, config: TlsConfig, flag: str, folder: Path, urls: Sequence[Url]) -> TlsConfig:
        """Return `config` with a certificate, reusing or generating a self-signed one if none was configured."""
        if config.own is not None:
            if config.is_automatic:
                self._log.warning(
                    f"{flag} has no effect, because a certificate is configured", certificate=str(config.own[0])
                )
            return replace(config, is_automatic=False)
        pair = KeyPair(NamedFile(flag, folder / "cert.pem"), NamedFile(flag, folder / "key.pem"))
        if not self._is_usable(pair):
            self._generate(pair, folder, urls, config.self_signed_years)
        return replace(config, own=pair)

    def _is_usable(self, pair: KeyPair) -> bool:
        if not all(self._filesystem.exists(file.path) for file in pair):
            return False
        from trioetcd.net.tls.self_signed import is_valid_at  # noqa: PLC0415 # takes 0.1 s to import

        return is_valid_at(pair.certificate.path.read_bytes(), self._now)

    def _generate(self, pair: KeyPair, folder: Path, urls: Sequence[Url], years: int) -> None:
        from trioetcd.net.tls.self_signed import make_self_signed  # noqa: PLC0415 # see above

        check_owner(self._filesystem, folder.parent.parent, self._log)
        hosts = dict.fromkeys("localhost" if url.is_path else url.host for url in urls)
        made = make_self_signed(hosts, years=years, now=self._now)
        self._filesystem.make_directory(folder)
        for file in pair:  # Delete the certificate first and write it last, so that it never exists without its key.
            if self._filesystem.exists(file.path):
                self._filesystem.unlink(file.path)
        self._write(pair.key.path, made.key)
        self._write(pair.certificate.path, made.certificate)
        self._filesystem.sync_directory(folder)
        self._log.warning("automatically generate certificates", path=str(pair.certificate.path), years=years)

    def _write(self, path: Path, content: bytes) -> None:
        file = self._filesystem.create(path)
        try:
            file.write(0, content)
            file.sync()
        finally:
            file.close()
