"""Certificates and flags for clusters with mutual TLS."""

import ssl
from collections.abc import Iterable
from datetime import UTC, datetime, timedelta
from pathlib import Path

import trustme

from tests.harness.servers import Server, free_ports


class Certificates:
    """A CA, one certificate shared by all members, and a client certificate whose common name is `user`."""

    def __init__(self, folder: Path, *, user: str = "", key_type: trustme.KeyType = trustme.KeyType.ECDSA) -> None:
        ca = trustme.CA(key_type=key_type)
        self.ca = folder / "ca.pem"
        ca.cert_pem.write_to_path(self.ca)
        member = ca.issue_cert("127.0.0.1", "localhost", common_name="member", key_type=key_type)
        client = ca.issue_cert("client.example.org", common_name=user or None, key_type=key_type)
        self.member_certificate, self.member_key = _write(member, folder / "member")
        self.certificate, self.key = _write(client, folder / "client")
        self._flags = [
            *("--client-cert-auth", "--peer-client-cert-auth"),
            *(f"--{prefix}trusted-ca-file={self.ca}" for prefix in ("", "peer-")),
            *(f"--{prefix}cert-file={self.member_certificate}" for prefix in ("", "peer-")),
            *(f"--{prefix}key-file={self.member_key}" for prefix in ("", "peer-")),
        ]

    @property
    def variables(self) -> dict[str, str]:
        """The environment variables that the programs in `tests/third_party` read."""
        return {"CACERT": str(self.ca), "CERT": str(self.certificate), "KEY": str(self.key)}

    @property
    def context(self) -> ssl.SSLContext:
        """A new TLS context for a Python client."""
        context = ssl.create_default_context(cafile=self.ca)
        context.load_cert_chain(self.certificate, self.key)
        return context

    def secure(self, servers: Iterable[Server]) -> None:
        """Require mutual TLS from clients and peers. Call this before starting the members."""
        for server in servers:
            server.command = [*(part.replace("http://", "https://") for part in server.command), *self._flags]
            server.tls = self.context

    def add_tls_port(self, server: Server) -> int:
        """Give a plaintext member a second client port, with TLS but no client certificates, and return the port."""
        (port,) = free_ports(1)
        urls = f"--listen-client-urls={server.client_url}"
        server.command = [f"{part},https://127.0.0.1:{port}" if part == urls else part for part in server.command]
        server.command += [f"--cert-file={self.member_certificate}", f"--key-file={self.member_key}"]
        return port


def issue_for_days(ca: trustme.CA, stem: Path, *, name: str, days: tuple[float, float]) -> tuple[Path, Path]:
    """Write a certificate for localhost and its key. `days` is its validity period, relative to now."""
    start, end = (datetime.now(UTC) + timedelta(days=one) for one in days)
    return _write(ca.issue_cert("localhost", "127.0.0.1", common_name=name, not_before=start, not_after=end), stem)


def _write(leaf: trustme.LeafCert, stem: Path) -> tuple[Path, Path]:
    certificate, key = stem.with_suffix(".pem"), stem.with_suffix(".key")
    certificate.write_bytes(b"".join(pem.bytes() for pem in leaf.cert_chain_pems))
    leaf.private_key_pem.write_to_path(key)
    return certificate, key
