"""The CLI and the library point to the client certificate when a server rejects it, with or without an alert."""

import re
from collections.abc import Iterator
from pathlib import Path

import pytest
import trustme
from click.testing import CliRunner, Result
from cryptography.hazmat.primitives.serialization import Encoding

from tests.harness.calls import wait_for
from tests.harness.servers import free_ports, lone_member, running
from tests.net.tls.authority import Authority
from tests.net.tls.handshakes import revocation_list
from trioetcd.cli import main
from trioetcd.client import Tls, Unavailable, connect
from trioetcd.client.transport.link import Transport
from trioetcd.config.tls import KeyPair

pytestmark = pytest.mark.process


@pytest.fixture(scope="module")
def rejected(authority: Authority, tmp_path_factory: pytest.TempPathFactory) -> dict[str, KeyPair]:
    return {
        "revoked": authority.issue("localhost", name="revoked"),
        "not allowed": authority.issue("other"),
        "unknown CA": Authority(trustme.CA(), tmp_path_factory.mktemp("ca")).issue("localhost"),
    }


@pytest.fixture(scope="module", params=["trioetcd", "newest-etcd"])
def url(
    request: pytest.FixtureRequest,
    authority: Authority,
    rejected: dict[str, KeyPair],
    tmp_path_factory: pytest.TempPathFactory,
) -> Iterator[str]:
    folder = tmp_path_factory.mktemp("member")
    own = authority.issue("localhost", "127.0.0.1", into=folder)
    (folder / "crl").write_bytes(revocation_list(rejected["revoked"].certificate.path).public_bytes(Encoding.DER))
    member = lone_member(request.param, folder)
    secure = f"https://127.0.0.1:{free_ports(1)[0]}"
    member.command = [
        *member.command,
        *map(str, (*own, authority.file)),
        f"--listen-client-urls={member.client_url},{secure}",
        f"--client-crl-file={folder / 'crl'}",
        "--client-cert-allowed-hostname=localhost",
    ]
    with running(member):
        yield secure


@pytest.mark.parametrize("line", ["put k v", "watch k", "put k v --insecure-skip-tls-verify"])
def test_the_cli_reports_that_the_server_rejected_the_client_certificate(
    url: str, authority: Authority, rejected: dict[str, KeyPair], line: str
) -> None:
    certificate, key = rejected["revoked"]
    files = [f"--cacert={authority.file.path}", f"--cert={certificate.path}", f"--key={key.path}"]
    result = CliRunner().invoke(main, [*line.split(), f"--endpoints={url}", "--command-timeout=1s", *files])
    assert result.exit_code != 0
    assert "rejected our certificate" in result.stderr
    assert "ConnectionClosed" not in result.stderr


def test_the_log_of_the_member_has_the_reason_that_the_client_refers_to(authority: Authority, tmp_path: Path) -> None:
    def put(host: str) -> Result:
        certificate, key = authority.issue(host)
        files = [f"--cacert={authority.file.path}", f"--cert={certificate.path}", f"--key={key.path}"]
        return CliRunner().invoke(main, ["put", "k", "v", f"--endpoints={secure}", "--command-timeout=2s", *files])

    secure = f"https://127.0.0.1:{free_ports(1)[0]}"
    member = lone_member("trioetcd", tmp_path, extra=["--client-cert-allowed-hostname=other"])
    own = authority.issue("127.0.0.1", into=tmp_path)
    flags = [*map(str, (*own, authority.file)), f"--listen-client-urls={member.client_url},{secure}"]
    member.command = [*member.command, *flags]
    with running(member):
        assert "its log has the reason" in put("localhost").stderr
        found = wait_for(lambda: re.search(r"; expected .*?(other)", member.log_tail()), "the reason", seconds_max=60)
        assert put(found[1]).stdout == "OK\n"


@pytest.mark.parametrize("transport", ["auto", "grpc", "json"])
@pytest.mark.parametrize("reason", ["revoked", "not allowed", "unknown CA"])
async def test_the_client_library_reports_that_the_server_rejected_the_client_certificate(
    url: str, authority: Authority, rejected: dict[str, KeyPair], reason: str, transport: Transport
) -> None:
    certificate, key = rejected[reason]
    tls = Tls(ca=authority.file.path, cert=certificate.path, key=key.path)
    async with connect([url], tls=tls, transport=transport, retry_seconds=0) as client:
        with pytest.raises(Unavailable, match=r"cannot connect.*rejected our certificate"):
            await client.put("k", "v")
