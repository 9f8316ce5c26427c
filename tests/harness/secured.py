"""Secures real clusters as the tutorial does: mutual TLS, and users that have certificates but no passwords."""

import ssl
from collections.abc import Iterable
from pathlib import Path

from click.testing import CliRunner

from tests.harness.servers import Server
from trioetcd.api import messages as m
from trioetcd.cli.certificates import cert
from trioetcd.client import Tls, blocking

USERS = ("root", "app", "backup")


class Secured:
    """The certificates that `trioetcd cert` creates for the members and `USERS`, in `folder/certs`."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder / "certs"
        self.ca = self._folder / "ca.pem"
        for words in (["ca"], ["member", "127.0.0.1", "--name=member"], *(["client", user] for user in USERS)):
            result = CliRunner().invoke(cert, [*words, f"--dir={self._folder}"], catch_exceptions=False)
            assert result.exit_code == 0, result.output
        self.member_certificate, self.member_key = self._folder / "member.pem", self._folder / "member.key"

    def variables(self, user: str = "root") -> dict[str, str]:
        """Return the environment in which a command connects as `user`."""
        stem = self._folder / user
        return {"ETCDCTL_CACERT": str(self.ca), "ETCDCTL_CERT": f"{stem}.pem", "ETCDCTL_KEY": f"{stem}.key"}

    def tls(self, user: str = "root") -> Tls:
        """Return the settings for a client of this library whose certificate should name its user."""
        return Tls(ca=self.ca, cert=self._folder / f"{user}.pem", key=self._folder / f"{user}.key")

    def context(self, user: str = "root") -> ssl.SSLContext:
        context = ssl.create_default_context(cafile=self.ca)
        context.load_cert_chain(self._folder / f"{user}.pem", self._folder / f"{user}.key")
        return context

    def secure(self, servers: Iterable[Server]) -> None:
        """Require mutual TLS from clients and peers. Call this before starting the members."""
        flags = ["--client-cert-auth", "--peer-cert-allowed-cn=trioetcd-member"]
        for name, path in (("trusted-ca", self.ca), ("cert", self.member_certificate), ("key", self.member_key)):
            flags += (f"--{name}-file={path}", f"--peer-{name}-file={path}")
        for server in servers:
            server.command = [*(part.replace("http://", "https://") for part in server.command), *flags]
            server.tls = self.context()

    def enable_auth(self, servers: Iterable[Server]) -> None:
        """Create the users in a running cluster. `app` may use the keys under `app/`; the others are root."""
        with blocking.connect([server.client_url for server in servers], tls=self.context()) as client:
            client.call(m.AuthRoleAddRequest(name="app"))
            permission = m.Permission(permType=m.PermissionType.READWRITE, key=b"app/", range_end=b"app0")
            client.call(m.AuthRoleGrantPermissionRequest(name="app", perm=permission))
            for user in USERS:
                client.call(m.AuthUserAddRequest(name=user, options=m.UserAddOptions(no_password=True)))
                client.call(m.AuthUserGrantRoleRequest(user=user, role="app" if user == "app" else "root"))
            client.call(m.AuthEnableRequest())
