"""A certificate's common name identifies a user only over gRPC, so the login depends on what ALPN negotiates."""

import ssl
from collections.abc import Iterator

import pytest
from click.testing import CliRunner

from tests.harness.servers import free_ports, lone_member, running
from tests.net.tls.authority import Authority
from trioetcd.api import messages as m
from trioetcd.cli import main
from trioetcd.client import EtcdError
from trioetcd.client.blocking import connect
from trioetcd.config.tls import KeyPair

pytestmark = pytest.mark.process


@pytest.fixture(scope="module")
def root(authority: Authority) -> KeyPair:
    return authority.issue("localhost", name="root")


@pytest.fixture(scope="module")
def url(authority: Authority, tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    folder = tmp_path_factory.mktemp("member")
    member = lone_member("trioetcd", folder)
    secure = f"https://127.0.0.1:{free_ports(1)[0]}"
    member.command = [
        *member.command,
        *map(str, (*authority.issue("127.0.0.1", into=folder), authority.file)),
        f"--listen-client-urls={member.client_url},{secure}",
        "--client-cert-auth",
    ]
    with running(member):
        with connect(member.client_url) as client:
            client.call(m.AuthUserAddRequest(name="root", options=m.UserAddOptions(no_password=True)))
            client.call(m.AuthUserGrantRoleRequest(user="root", role="root"))
            client.call(m.AuthEnableRequest())
        yield secure


def test_a_context_logs_in_once_it_offers_http2(url: str, authority: Authority, root: KeyPair) -> None:
    context = ssl.create_default_context(cafile=authority.file.path)
    context.load_cert_chain(root.certificate.path, root.key.path)
    with connect(url, tls=context) as client, pytest.raises(EtcdError, match="user name is empty"):
        client.put("k", "v")
    context.set_alpn_protocols(["h2"])
    with connect(url, tls=context) as client:
        client.put("k", "v")


def test_the_cli_logs_in_without_verifying_the_server(url: str, root: KeyPair) -> None:
    flags = [f"--cert={root.certificate.path}", f"--key={root.key.path}", "--insecure-skip-tls-verify"]
    result = CliRunner().invoke(main, ["put", "k", "v", f"--endpoints={url}", "--command-timeout=60s", *flags])
    assert (result.exit_code, result.stdout) == (0, "OK\n"), result.stderr
