"""Which clients a TLS server accepts, and how it reports rejections."""

import errno
import ssl
from functools import partial
from pathlib import Path
from typing import Any

import pytest
import trio
import trio.testing
import trustme
from cryptography.hazmat.primitives.serialization import Encoding

from tests.net.tls.authority import Authority, connected
from tests.net.tls.handshakes import client_context, revocation_list, serving, shake
from trioetcd.config.tls import NamedFile, TlsConfig
from trioetcd.log import null_logger
from trioetcd.net.tls.client import TlsClient
from trioetcd.net.tls.files import BadFile
from trioetcd.net.tls.listener import TlsListener, open_accepted
from trioetcd.net.tls.reasons import TlsFailure
from trioetcd.net.tls.reloading import Reloaded
from trioetcd.net.tls.server import HTTP1_OR_2


async def accepts(config: TlsConfig, context: ssl.SSLContext) -> str:
    """Return "" if the server accepts the client, and otherwise the server's log output."""
    server, lines = serving(config)
    stream = await shake(server, context)
    if stream is not None:
        await stream.aclose()
        assert lines.text == ""
    else:
        assert "rejected connection on peer endpoint" in lines.text
    return lines.text


async def test_a_client_certificate_is_required_and_identifies_the_user(authority: Authority) -> None:
    own = authority.issue("localhost")
    for config in (
        TlsConfig(own=own, trusted_ca=authority.file, client_cert_auth=True),
        TlsConfig(own=own, trusted_ca=authority.file),
    ):
        server, lines = serving(config)
        assert await shake(server, client_context(authority)) is None
        assert "a client certificate is required, and none was sent" in lines.text
        stream = await shake(server, client_context(authority, authority.issue("a@example.org", name="alice")))
        assert stream is not None
        assert stream.user == ("alice" if config.client_cert_auth else None)
        assert stream.protocol == "http/1.1"
        await stream.aclose()


async def test_a_certificate_from_another_ca_is_refused(authority: Authority, tmp_path: Path) -> None:
    other = Authority(trustme.CA(key_type=trustme.KeyType.ECDSA), tmp_path)
    config = TlsConfig(own=authority.issue("localhost"), trusted_ca=authority.file)
    assert "is not accepted" in await accepts(config, client_context(authority, other.issue("x")))


async def test_an_intermediate_ca_is_trusted_without_its_root(authority: Authority, tmp_path: Path) -> None:
    signed = Authority(trustme.CA(key_type=trustme.KeyType.ECDSA).create_child_ca(), tmp_path)
    config = TlsConfig(own=authority.issue("localhost"), trusted_ca=signed.file)
    assert await accepts(config, client_context(authority, signed.issue("x"))) == ""


async def test_allowed_common_names_and_hostnames_are_enforced(authority: Authority) -> None:
    own = authority.issue("localhost")
    member = client_context(authority, authority.issue("m1.example.org", "*.wild.org", "10.0.0.1", name="member"))

    def allowing(**names: tuple[str, ...]) -> TlsConfig:
        return TlsConfig(own=own, trusted_ca=authority.file, **names)  # type: ignore[arg-type] # names are tuples

    assert not await accepts(allowing(allowed_names=("other", "member")), member)
    refusal = await accepts(allowing(allowed_names=("other",)), member)
    assert "client certificate authentication failed: common name 'member'" in refusal
    assert "expected other; use such a certificate, or allow this one's name" in refusal  # as the first line does
    for host in ("M1.example.org", "a.wild.org", "10.0.0.1"):
        assert not await accepts(allowing(allowed_hostnames=(host,)), member)
    for host in ("m2.example.org", "a.b.wild.org", "wild.org", "10.0.0.2", "member"):
        assert await accepts(allowing(allowed_hostnames=(host,)), member)


async def test_the_source_address_of_a_peer_must_match_the_peer_certificate(authority: Authority) -> None:
    config = TlsConfig(own=authority.issue("localhost"), trusted_ca=authority.file, checks_address=True)
    for hosts in (["127.0.0.1"], ["10.0.0.1", "localhost"], ["a@example.org"]):
        assert not await accepts(config, client_context(authority, authority.issue(*hosts)))
    refusal = await accepts(config, client_context(authority, authority.issue("10.0.0.1")))
    assert "does not match the peer's address 127.0.0.1" in refusal
    assert "add that address to it, or pass --peer-skip-client-san-verification" in refusal
    unchecked = TlsConfig(own=config.own, trusted_ca=authority.file, checks_address=False)
    assert not await accepts(unchecked, client_context(authority, authority.issue("10.0.0.1")))


async def test_a_peer_on_a_unix_socket_has_no_address_to_match(authority: Authority) -> None:
    config = TlsConfig(own=authority.issue("localhost"), trusted_ca=authority.file, checks_address=True)
    server, _ = serving(config)
    near, far = map(trio.SocketStream, trio.socket.socketpair())

    async def dial() -> None:
        async with await TlsClient(config, log=null_logger()).secure(near, host="localhost") as stream:
            await stream.receive_some()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(dial)
        async with await server.secure(far) as accepted:
            assert accepted.certificate is not None


async def test_a_client_certificate_with_malformed_subject_alternative_names_is_refused(authority: Authority) -> None:
    """A CA may sign malformed names without validating them. Such a certificate must not crash a member."""
    own = authority.issue("localhost")
    network = client_context(authority, authority.issue("10.0.0.0/8"))
    not_text = client_context(authority, authority.issue_unchecked(b"\xff.example"))
    for config in (
        TlsConfig(own=own, trusted_ca=authority.file),
        TlsConfig(own=own, trusted_ca=authority.file, checks_address=True),
    ):
        assert "contains an invalid IP address" in await accepts(config, network)
        assert "cannot be read" in await accepts(config, not_text)
    for host in (b"a..example", b"a" * 64 + b".example", b"a\0b"):
        refusal = await accepts(config, client_context(authority, authority.issue_unchecked(host)))
        assert "does not match the peer's address 127.0.0.1" in refusal


async def test_a_server_certificate_with_an_invalid_ip_address_is_rejected(authority: Authority) -> None:
    own = authority.issue("localhost", "10.0.0.0/8", name="member")
    server, _ = serving(TlsConfig(own=own))
    client = TlsClient(TlsConfig(trusted_ca=authority.file, allowed_names=("member",)), log=null_logger())
    ends = await connected()
    async with trio.open_nursery() as nursery:

        async def serve() -> None:
            with pytest.raises(ConnectionResetError):
                await server.secure(ends[1])

        nursery.start_soon(serve)
        with pytest.raises(TlsFailure, match="contains an invalid IP address"):
            await client.secure(ends[0], host="localhost")


@pytest.mark.parametrize("encoding", [Encoding.PEM, Encoding.DER])
async def test_a_revoked_certificate_is_refused(authority: Authority, tmp_path: Path, encoding: Encoding) -> None:
    revoked = NamedFile("--peer-crl-file", tmp_path / "crl")
    revoked.path.write_bytes(revocation_list().public_bytes(encoding))
    own, client = authority.issue("localhost"), authority.issue("a@example.org", name="gone")
    server, lines = serving(TlsConfig(own=own, trusted_ca=authority.file, revoked=revoked))
    stream = await shake(server, client_context(authority, client))
    assert stream is not None
    await stream.aclose()
    revoked.path.write_bytes(revocation_list(client.certificate.path).public_bytes(encoding))
    assert await shake(server, client_context(authority, client)) is None
    assert "revoked: common name 'gone'" in lines.text


async def test_the_certificate_and_key_are_reloaded_when_their_files_change(
    authority: Authority, tmp_path: Path
) -> None:
    own = authority.issue("localhost", name="first", into=tmp_path)
    server, lines = serving(TlsConfig(own=own))

    async def shown() -> str:
        ends = await connected()

        async def serve() -> None:
            await (await server.secure(ends[1])).aclose()

        async with trio.open_nursery() as nursery:
            nursery.start_soon(serve)
            client = await TlsClient(TlsConfig(trusted_ca=authority.file), log=null_logger()).secure(
                ends[0], host="localhost"
            )
        await client.aclose()
        return client.certificate.common_name

    assert "first" in await shown()
    before = own.key.path.read_bytes()
    authority.issue("localhost", name="second", into=tmp_path)
    key = own.key.path.read_bytes()
    own.key.path.write_bytes(before + b"\n")  # the certificate was renewed, and its key is still being copied
    assert "first" in await shown()
    assert "is not the key of the first certificate" in lines.text
    own.key.path.write_bytes(key)
    assert "second" in await shown()


@pytest.mark.parametrize("flaw", ["a letter", "a lost end"])
async def test_the_previous_ca_stays_in_use_if_the_ca_file_becomes_corrupt(
    authority: Authority, tmp_path: Path, flaw: str
) -> None:
    ca = NamedFile("--trusted-ca-file", tmp_path / "ca.pem")
    good = authority.file.path.read_bytes()
    ca.path.write_bytes(good)
    config = TlsConfig(own=authority.issue("localhost"), trusted_ca=ca)
    server, lines = serving(config)
    dialling = TlsClient(config, log=null_logger())
    member = client_context(authority, authority.issue("a@example.org"))
    if flaw == "a letter":
        ca.path.write_bytes(good[:60] + b"\xe9" + good[61:])
    else:
        ca.path.write_bytes(good.replace(b"-----END CERTIFICATE-----", b"the caf\xc3\xa9's") + good)
    stream = await shake(server, member)
    assert stream is not None
    await stream.aclose()
    assert "within a PEM block CERTIFICATE; expected base64" in lines.text
    ends = await connected()

    async def serve() -> None:
        await (await server.secure(ends[1], protocols=HTTP1_OR_2)).aclose()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(serve)
        await (await dialling.secure(ends[0], host="localhost")).aclose()


async def test_a_failed_certificate_reload_keeps_the_old_certificate_and_is_retried(
    authority: Authority, tmp_path: Path, autojump_clock: trio.testing.MockClock
) -> None:
    file = NamedFile("--cert-file", tmp_path / "own.pem")
    file.path.write_bytes(b"first")
    failures: list[BadFile] = []
    errors: list[OSError] = []

    def make() -> bytes:
        if errors:
            raise errors[0]
        return file.path.read_bytes()

    value = Reloaded([file], make, note_failure=failures.append)
    file.path.write_bytes(b"second")
    errors.append(OSError(errno.EMFILE, "too many open files"))
    assert [value.current() for _ in range(5)] == [b"first"] * 5
    assert len(failures) == 1  # retrying for every connection would be too expensive
    errors.clear()
    await trio.sleep(61)
    assert value.current() == b"second"
    errors.append(PermissionError(errno.EACCES, "written by root"))
    file.path.write_bytes(b"third")
    assert value.current() == b"second"
    errors.clear()
    written_ns = file.path.stat().st_ctime_ns
    while file.path.stat().st_ctime_ns == written_ns:  # the file system's clock ticks every few milliseconds
        file.path.chmod(0o640)
    assert value.current() == b"third"


async def test_plaintext_http_to_a_tls_port_gets_a_400_response_with_an_explanation(authority: Authority) -> None:
    server, lines = serving(TlsConfig(own=authority.issue("localhost")))
    client, accepted = await connected()
    await client.send_all(b"GET /version HTTP/1.1\r\n\r\n")
    async with trio.open_nursery() as nursery:

        async def serve() -> None:
            with pytest.raises(OSError, match="does not speak TLS"):
                await server.secure(accepted)

        nursery.start_soon(serve)
        answer = b"".join([part async for part in client])
        await client.aclose()
    assert answer.startswith(b"HTTP/1.0 400 Bad Request\r\n")
    assert b"Client sent an HTTP request to an HTTPS server" in answer
    assert "does not speak TLS" in lines.text


async def test_a_stalled_handshake_times_out_after_ten_seconds(
    authority: Authority, autojump_clock: trio.testing.MockClock
) -> None:
    server, lines = serving(TlsConfig(own=authority.issue("localhost")))
    client, accepted = await connected()
    with pytest.raises(OSError, match="did not finish within 10 s"):
        await server.secure(accepted)
    assert trio.current_time() >= 10
    assert "did not finish within 10 s" in lines.text
    assert await client.receive_some() == b""
    await client.aclose()


async def test_a_port_serving_both_http_and_https_times_out_if_the_client_sends_nothing(
    authority: Authority, autojump_clock: trio.testing.MockClock
) -> None:
    server, _ = serving(TlsConfig(own=authority.issue("localhost")))
    theirs, ours = await connected()
    async with theirs, ours, (await trio.open_tcp_listeners(0, host="127.0.0.1"))[0] as below:
        listener = TlsListener(below, server, accepts_plaintext=True)
        with pytest.raises(TimeoutError, match="sent nothing within 10 s"):
            await open_accepted(ours, listener=listener)


async def test_an_immediate_disconnect_logs_no_warning(authority: Authority) -> None:
    server, lines = serving(TlsConfig(own=authority.issue("localhost")))
    client, accepted = await connected()
    await client.aclose()
    with pytest.raises(OSError, match="closed"):
        await server.secure(accepted)
    assert lines.text == ""


async def test_every_crl_in_a_file_is_applied(authority: Authority, tmp_path: Path) -> None:
    clients = [authority.issue("a@example.org", name=name) for name in ("first", "second", "valid")]
    content = b"".join(revocation_list(one.certificate.path).public_bytes(Encoding.PEM) for one in clients[:2])
    revoked = NamedFile("--peer-crl-file", tmp_path / "crl")
    revoked.path.write_bytes(b"\xef\xbb\xbf" + content.replace(b"\n", b"\r\n"))
    config = TlsConfig(own=authority.issue("localhost"), trusted_ca=authority.file, revoked=revoked)
    logged = [await accepts(config, client_context(authority, one)) for one in clients]
    assert ["revoked" in text for text in logged] == [True, True, False]
    revoked.path.write_bytes(content[:-40])
    with pytest.raises(BadFile, match="CRL"):
        serving(config)


@pytest.mark.parametrize("version", ["TLS1.2", "TLS1.3"])
@pytest.mark.parametrize("verifies", [True, False])
async def test_sessions_are_never_resumed(authority: Authority, version: Any, verifies: bool) -> None:
    """A resumed session skips verification, so a certificate would keep working after it expired."""
    own = authority.issue("localhost")
    server, _ = serving(TlsConfig(own=own, trusted_ca=authority.file if verifies else None, max_version=version))
    context = client_context(authority, own)

    async def serve(stream: trio.SocketStream) -> None:
        async with await server.secure(stream) as secure:
            await secure.send_all(b"x")
            await secure.receive_some()

    session = None
    for _ in range(2):
        ours, theirs = await connected()
        async with trio.open_nursery() as nursery, trio.SSLStream(ours, context, server_hostname="localhost") as client:
            nursery.start_soon(serve, theirs)
            if session is not None:
                client.session = session
            assert await client.receive_some() == b"x"
            assert not client.session_reused
            session = client.session


@pytest.mark.parametrize(
    ("offered", "selected"), [(["http/1.1", "h2"], "h2"), (["http/1.1"], "http/1.1"), (["other"], None), ([], None)]
)
async def test_alpn_prefers_http2(authority: Authority, offered: list[str], selected: str | None) -> None:
    server, _ = serving(TlsConfig(own=authority.issue("localhost")))
    context = client_context(authority)
    context.set_alpn_protocols(offered)
    ours, theirs = await connected()
    async with ours, trio.open_nursery() as nursery:
        nursery.start_soon(trio.SSLStream(ours, context, server_hostname="localhost").do_handshake)
        async with await server.secure(theirs, protocols=HTTP1_OR_2) as stream:
            assert stream.protocol == selected


async def test_versions_and_cipher_suites_are_enforced(authority: Authority) -> None:
    config = partial(TlsConfig, own=authority.issue("localhost"))
    client = client_context(authority)
    client.maximum_version = ssl.TLSVersion.TLSv1_2
    client.set_ciphers("ECDHE-ECDSA-AES128-GCM-SHA256")
    assert not await accepts(config(), client)
    assert not await accepts(config(cipher_suites=("TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256",)), client)
    assert "cipher suite" in await accepts(config(cipher_suites=("TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384",)), client)
    assert "TLS version" in await accepts(config(min_version="TLS1.3"), client)
    assert "TLS version" in await accepts(config(cipher_suites=("TLS_AES_128_GCM_SHA256",)), client)
    with pytest.raises(BadFile, match="supports none"):
        serving(config(cipher_suites=("TLS_RSA_WITH_RC4_128_SHA",)))
