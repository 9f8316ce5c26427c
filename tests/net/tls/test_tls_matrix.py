"""trioetcd accepts and rejects the same certificates and host names as etcd.

Both are checked against the table in `matrix.py`, so the checks of trioetcd also run where etcd is not installed.
"""

import http.client
import socket
import ssl
import subprocess
from collections.abc import Awaitable, Callable
from contextlib import closing
from pathlib import Path

import pytest
import trio

from tests.harness.programs import program
from tests.harness.servers import free_ports, lone_member, running
from tests.net.tls.authority import Authority, connected
from tests.net.tls.matrix import ALL, IS_CA, LOCALHOST, Case, chain_cases, host_cases, issue, rsa_key
from tests.net.tls.presenting import dialer_verdict, present, presenting, rejection, verdict
from trioetcd.client import Tls
from trioetcd.client.transport import endpoints
from trioetcd.config.tls import KeyPair, TlsConfig
from trioetcd.log import null_logger
from trioetcd.net.tls.client import TlsClient
from trioetcd.net.tls.contexts import client_context, server_context
from trioetcd.net.tls.files import BadFile
from trioetcd.net.tls.reasons import TlsFailure
from trioetcd.net.tls.server import TlsServer


async def listener_verdict(case: Case, own: KeyPair, folder: Path, role: str, version: str = "TLSv1_3") -> str:
    pair, ca = case.write(folder)
    config = TlsConfig(own=own, trusted_ca=ca, checks_address=role == "peer")
    server = TlsServer(config, endpoint=role, log=null_logger())
    return await verdict(server.secure, presenting(pair, server=False, version=version))


async def library_verdict(case: Case, folder: Path, version: str) -> str:
    pair, ca = case.write(folder)
    dial = endpoints.network(Tls(ca=ca.path, server_name=case.host), has_grpc=False)
    (listener,) = await trio.open_tcp_listeners(0, host="127.0.0.1")

    async def serve() -> None:
        await present(await listener.accept(), presenting(pair, server=True, version=version))

    async with listener, trio.open_nursery() as nursery:
        nursery.start_soon(serve)
        return await rejection(dial(endpoints.parse_endpoint(f"https://127.0.0.1:{listener.socket.getsockname()[1]}")))


def check(role: str, verdicts: list[tuple[Case, str]], *, is_etcd: bool = False) -> None:
    wrong = [
        f"{case.name}: {reason or 'accepted'}"
        for case, reason in verdicts
        if (role in (case.etcd if is_etcd or case.exception is None else case.exception)) == bool(reason)
    ]
    assert not wrong, "\n".join([f"{len(wrong)} of {len(verdicts)} verdicts are wrong", *wrong])


@pytest.mark.parametrize(("role", "version"), [("client", "TLSv1_2"), ("client", "TLSv1_3"), ("peer", "TLSv1_3")])
async def test_listeners_accept_and_reject_the_expected_certificates(
    authority: Authority, tmp_path: Path, role: str, version: str
) -> None:
    own = authority.issue("localhost")
    check(role, [(case, await listener_verdict(case, own, tmp_path, role, version)) for case in chain_cases()])


@pytest.mark.parametrize(
    ("dial", "version"), [(dialer_verdict, "TLSv1_2"), (dialer_verdict, "TLSv1_3"), (library_verdict, "TLSv1_3")]
)
async def test_clients_accept_and_reject_the_expected_certificates(
    tmp_path: Path, dial: Callable[..., Awaitable[str]], version: str
) -> None:
    # Under TLS 1.2, an OpenSSL server cannot present an ECDSA certificate that lacks the digitalSignature usage.
    cases = [case for case in chain_cases() if version == "TLSv1_3" or "only, ECDSA" not in case.name]
    check("server", [(case, await dial(case, tmp_path, version)) for case in cases + host_cases()])


async def test_mutual_peer_tls_accepts_every_certificate_valid_for_client_server_and_peer_use(tmp_path: Path) -> None:
    async def serve(server: TlsServer, stream: trio.SocketStream) -> None:
        await (await server.secure(stream)).aclose()

    for case in chain_cases():
        if case.etcd == ALL and case.exception is None:
            pair, ca = case.write(tmp_path)
            config = TlsConfig(own=pair, trusted_ca=ca, checks_address=True)
            ours, theirs = await connected()
            async with trio.open_nursery() as nursery:
                nursery.start_soon(serve, TlsServer(config, endpoint="peer", log=null_logger()), theirs)
                client = TlsClient(config, log=null_logger())
                assert await rejection(client.secure(ours, host="localhost")) == "", case.name


@pytest.mark.parametrize(
    ("name", "parts"),
    [
        ("plain: RSA-1024", ["'leaf'", "1024-bit", "at least 2048 bits"]),
        ("plain: RSA-1024 CA", ["'plain ", "1024-bit", "at least 2048 bits"]),
        ("same subject: RSA-1024", ["'same subject ", "1024-bit", "at least 2048 bits"]),
        ("plain: SHA-1", ["'leaf'", "SHA1", "SHA-256"]),
        ("plain: server usage", ["'leaf'", "extended key usage", "clientAuth"]),
        ("plain: expired CA", ["'plain ", "expired"]),
        ("same subject: version 1", ["'same subject ", "different subject"]),
    ],
)
async def test_a_certificate_is_rejected_with_its_name_the_reason_and_the_fix(
    authority: Authority, tmp_path: Path, name: str, parts: list[str]
) -> None:
    (case,) = (case for case in chain_cases() if case.name == name)
    reason = await listener_verdict(case, authority.issue("localhost"), tmp_path, "client")
    assert all(part in reason for part in parts), reason


async def test_a_client_certificate_from_a_ca_impersonating_a_trusted_ca_gets_a_tls_alert(
    authority: Authority, tmp_path: Path
) -> None:
    (case,) = (case for case in chain_cases() if case.name == "renewal: CA with a new key")
    pair, ca = case.write(tmp_path)
    own = authority.issue("localhost")
    server = server_context(TlsConfig(own=own, trusted_ca=ca), protocols=(), read=Path.read_bytes).accept()
    client = client_context(TlsConfig(own=pair, trusted_ca=authority.file), read=Path.read_bytes).connect("localhost")
    client.handshake(b"")
    server.handshake(client.take_output())
    client.handshake(server.take_output())
    with pytest.raises(TlsFailure, match="not signed by a trusted CA"):
        server.handshake(client.take_output())
    with pytest.raises(TlsFailure, match="does not trust the CA"):
        client.decrypt(server.take_output())


@pytest.mark.parametrize("index", range(3))
def test_a_byte_by_byte_tls_handshake_succeeds_when_several_trusted_cas_share_a_subject(
    tmp_path: Path, index: int
) -> None:
    roots = [issue("ca", None, IS_CA, key=rsa_key(bits)) for bits in (2048, 2056, 2064)]
    pair, ca = Case("", [issue("leaf", roots[index], LOCALHOST)], roots, ALL).write(tmp_path)
    context = server_context(TlsConfig(own=pair, trusted_ca=ca), protocols=(), read=Path.read_bytes)
    client, server = context.connect("localhost"), context.accept()
    client.handshake(b"")
    for sender, receiver in ((client, server), (server, client), (client, server)):
        done = [receiver.handshake(bytes([byte])) for byte in sender.take_output()]
    assert done[-1]
    assert server.decrypt(b"") == b""
    assert b"".join(server.decrypt(bytes([byte])) for byte in client.encrypt(b"data")) == b"data"


async def test_system_cas_are_trusted_only_if_no_ca_file_is_configured(
    authority: Authority, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    pair, ca = chain_cases()[0].write(tmp_path)

    async def dial(config: TlsConfig) -> str:
        client = TlsClient(config, log=null_logger())
        return await verdict(lambda stream: client.secure(stream, host="localhost"), presenting(pair, server=True))

    assert "not signed by a trusted CA" in await dial(TlsConfig())
    monkeypatch.setenv("SSL_CERT_FILE", str(ca.path))
    assert await dial(TlsConfig()) == ""
    assert "not signed by a trusted CA" in await dial(TlsConfig(trusted_ca=authority.file))


async def test_an_exception_during_verification_rejects_the_connection(
    authority: Authority, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (case,) = (case for case in chain_cases() if case.name == "plain: any usage")
    monkeypatch.setattr("trioetcd.net.tls.verification.Verification.permits", lambda *_: 1 / 0)
    with pytest.RaisesGroup(ZeroDivisionError):
        await listener_verdict(case, authority.issue("localhost"), tmp_path, "client")


async def test_a_weak_private_key_is_rejected_at_startup(tmp_path: Path) -> None:
    (case,) = (case for case in chain_cases() if case.name == "plain: RSA-1024")
    with pytest.raises(BadFile, match=r"case-cert.pem.*'leaf'.*at least 2048 bits"):
        TlsServer(TlsConfig(own=case.write(tmp_path)[0]), endpoint="client", log=null_logger())


@pytest.mark.conformance
def test_a_real_etcd_server_accepts_and_rejects_the_expected_certificates(authority: Authority, tmp_path: Path) -> None:
    own, bundle = authority.issue("localhost", "127.0.0.1"), tmp_path / "bundle.pem"
    bundle.write_text("".join(one.pem for case in chain_cases() for one in case.trusted))
    etcd = lone_member("newest-etcd", tmp_path)
    ports = dict(zip(("client", "peer"), free_ports(2), strict=True))
    files = {"cert": own.certificate.path, "key": own.key.path, "trusted-ca": bundle}
    etcd.command = [
        *etcd.command,
        f"--listen-client-urls=http://127.0.0.1:{etcd.client_port},https://127.0.0.1:{ports['client']}",
        f"--listen-peer-urls=https://127.0.0.1:{ports['peer']}",
        *(f"--{prefix}{name}-file={path}" for prefix in ("", "peer-") for name, path in files.items()),
    ]

    def get_version(case: Case, port: int) -> str:
        context = presenting(case.write(tmp_path)[0], server=False)
        with closing(http.client.HTTPSConnection("127.0.0.1", port, context=context, timeout=60)) as connection:
            try:
                connection.request("GET", "/version")
                assert b"etcdserver" in connection.getresponse().read()
            except (ssl.SSLError, ConnectionError) as error:
                return repr(error)
        return ""

    with running(etcd):
        for role, port in ports.items():
            check(role, [(case, get_version(case, port)) for case in chain_cases()], is_etcd=True)


@pytest.mark.conformance
def test_etcdctl_accepts_and_rejects_the_expected_certificates(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """etcdctl takes the host name from the file name of a Unix socket, so no name needs to resolve."""
    etcdctl = program("etcdctl")
    monkeypatch.chdir(tmp_path)

    def be_dialed(case: Case) -> str:
        pair, ca = case.write(tmp_path)
        address = f"[{case.host}]:1" if ":" in case.host else f"{case.host}:1"
        command = [etcdctl, f"--endpoints=unixs:{address}", f"--cacert={ca.path}", "--dial-timeout=1m", "watch", "k"]
        with (
            socket.create_server(address, family=socket.AF_UNIX) as listener,
            subprocess.Popen(command, stderr=subprocess.DEVNULL) as process,
        ):
            try:
                listener.settimeout(60)
                context = presenting(pair, server=True)
                context.set_alpn_protocols(["h2"])
                context.wrap_socket(listener.accept()[0], server_side=True).close()
            except ssl.SSLError as error:
                return repr(error)
            finally:
                process.kill()
                Path(address).unlink()
        return ""

    check("server", [(case, be_dialed(case)) for case in chain_cases() + host_cases()], is_etcd=True)
