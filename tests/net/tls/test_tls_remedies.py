"""Files and certificates that are corrected as a TLS error suggests are accepted."""

import re
import shlex
import ssl
import subprocess
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path

import pytest
import trio
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ed25519
from cryptography.hazmat.primitives.serialization import (
    BestAvailableEncryption,
    Encoding,
    NoEncryption,
    PrivateFormat,
    load_pem_private_key,
    pkcs12,
)
from cryptography.x509.oid import ExtendedKeyUsageOID as Usage
from OpenSSL import crypto

from tests.harness.tiers import require
from tests.net.tls.authority import Authority, connected
from tests.net.tls.handshakes import client_context, load, serving, shake
from tests.net.tls.matrix import EXPIRED, FUTURE, IS_CA, LOCALHOST, Case, Issued, eku, issue, rsa_key, san
from tests.net.tls.presenting import dialer_verdict, present, presenting
from trioetcd.config.build import member_config
from trioetcd.config.sources import gather
from trioetcd.config.tls import KeyPair, NamedFile, TlsConfig
from trioetcd.log import null_logger
from trioetcd.net.tls.client import TlsClient
from trioetcd.net.tls.files import BadFile
from trioetcd.net.tls.reasons import TlsFailure
from trioetcd.net.tls.verification import weakness
from trioetcd.production.certificates import member_tls
from trioetcd.production.tcp import TcpDialer
from trioetcd.storage.disk.filesystem import OsFileSystem

# -- files

PKCS8, PLAIN, LOCKED = PrivateFormat.PKCS8, NoEncryption(), BestAvailableEncryption(b"secret")
FORMATS: dict[str, tuple[str, Callable[..., bytes]]] = {
    "DER certificate": ("certificate", lambda certificate, _: certificate.public_bytes(Encoding.DER)),
    "DER key": ("key", lambda _, key: key.private_bytes(Encoding.DER, PKCS8, PLAIN)),
    "encrypted key": ("key", lambda _, key: key.private_bytes(Encoding.PEM, PKCS8, LOCKED)),
    "OpenSSH key": ("key", lambda _, key: key.private_bytes(Encoding.PEM, PrivateFormat.OpenSSH, PLAIN)),
    **{
        f"PKCS #12 {field}": (
            field,
            lambda one, key: pkcs12.serialize_key_and_certificates(b"", key, one, None, LOCKED),
        )
        for field in ("certificate", "key")
    },
}


def refusal(pair: KeyPair) -> str:
    with pytest.raises(BadFile) as refused:
        load(pair)
    return str(refused.value)


@pytest.mark.process
@pytest.mark.parametrize("form", FORMATS)
def test_the_suggested_command_converts_a_file(authority: Authority, tmp_path: Path, form: str) -> None:
    folder = tmp_path / "with space"
    folder.mkdir()
    pair = authority.issue("localhost", into=folder)
    field, convert = FORMATS[form]
    file = getattr(pair, field)
    certificate = x509.load_pem_x509_certificate(pair.certificate.path.read_bytes())
    file.path.write_bytes(convert(certificate, load_pem_private_key(pair.key.path.read_bytes(), None)))
    file.path.chmod(0o600)
    (line,) = re.findall(r": ((?:openssl|ssh-keygen) .*)", refusal(pair))
    program, *arguments = shlex.split(line)
    typed = b"\n\n" if program == "ssh-keygen" else b"secret\n"
    # Without a controlling terminal, both programs read passwords from their input.
    command = [require(program), *arguments]
    subprocess.run(
        command, input=typed, cwd=folder, capture_output=True, start_new_session=True, check=True, timeout=60
    )
    load(pair._replace(**{field: NamedFile(file.origin, folder / arguments[-1])}))


def test_an_ed25519_key_from_openssh_is_replaced(authority: Authority, tmp_path: Path) -> None:
    """OpenSSH 9.2 reports success for `-m PEM`, but leaves such a key in its own format."""
    pair = authority.issue("localhost", into=tmp_path)
    pair.key.path.write_bytes(FORMATS["OpenSSH key"][1](None, ed25519.Ed25519PrivateKey.generate()))
    assert "for Ed25519, create a new key and certificate" in refusal(pair)
    load(authority.issue("localhost", into=tmp_path))


def test_a_chain_is_put_in_the_suggested_order(authority: Authority, tmp_path: Path) -> None:
    pair = authority.issue("localhost", into=tmp_path)
    leaf, ca = pair.certificate.path.read_bytes(), authority.file.path.read_bytes()
    pair.certificate.path.write_bytes(ca + leaf)
    assert "with any CA certificates after the leaf certificate" in refusal(pair)
    pair.certificate.path.write_bytes(leaf + ca)
    load(pair)


# -- certificates

ROOT, OTHER = issue("root", None, IS_CA), issue("other", None, IS_CA)
EDWARDS = issue("edwards", None, IS_CA, key=ed25519.Ed25519PrivateKey.generate())
EDWARDS_KEY = ed25519.Ed25519PrivateKey.generate()
MIDDLE = issue("middle", ROOT, IS_CA)
GOOD, BELOW, SELF_SIGNED = (issue("leaf", issuer, LOCALHOST) for issuer in (ROOT, MIDDLE, None))


def case(*chain: Issued, trusted: Issued = ROOT) -> Case:
    return Case("", list(chain), [trusted], "")


def leaf(*extensions: x509.ExtensionType, **options: object) -> Case:
    return case(issue("leaf", ROOT, LOCALHOST, *extensions, **options))


@pytest.mark.parametrize(
    ("advice", "wrong", "corrected"),
    [
        ("has expired; renew it", leaf(key=GOOD.key, days=EXPIRED), case(GOOD)),
        # OpenSSL reads the real clock, so the validity period moves instead.
        ("check the system clock", leaf(key=GOOD.key, days=FUTURE), case(GOOD)),
        ("is not signed by a trusted CA; check the CA file", case(GOOD, trusted=OTHER), case(GOOD)),
        ("that intermediate certificates are included", case(BELOW), case(BELOW, MIDDLE)),
        ("is not a trusted CA; check the CA file", case(GOOD, ROOT, trusted=OTHER), case(GOOD, ROOT)),
        ("add it to the CA file", case(SELF_SIGNED), case(SELF_SIGNED, trusted=SELF_SIGNED)),
        (
            "add that name to its subjectAltName",
            case(issue("leaf", ROOT, san("a"))),
            case(issue("leaf", ROOT, san("a", "localhost"))),
        ),
        (
            "serverAuth; reissue it with that usage",
            leaf(eku(Usage.CLIENT_AUTH)),
            leaf(eku(Usage.CLIENT_AUTH, Usage.SERVER_AUTH)),
        ),
        ("reissue it with a key of at least 2048 bits", leaf(key=rsa_key(1024)), leaf(key=rsa_key(2048))),
        ("reissue it with SHA-256 or stronger", leaf(key=GOOD.key, legacy="sha1"), case(GOOD)),
        (
            "reissue it with a different subject than the CA's",
            *(
                case(issue(name, EDWARDS, LOCALHOST, key=EDWARDS_KEY), trusted=EDWARDS)
                for name in (EDWARDS.name, "leaf")
            ),
        ),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
async def test_a_corrected_certificate_is_accepted(tmp_path: Path, advice: str, wrong: Case, corrected: Case) -> None:
    assert advice in await dialer_verdict(wrong, tmp_path, "TLSv1_3")
    assert await dialer_verdict(corrected, tmp_path, "TLSv1_3") == ""


@pytest.mark.parametrize("key", [rsa_key(2048), GOOD.key, EDWARDS_KEY], ids=["RSA", "ECDSA", "Ed25519"])
async def test_a_certificate_with_an_unknown_algorithm_is_reissued(tmp_path: Path, key: object) -> None:
    """OpenSSL refuses to present such a certificate, so the message comes from the check itself."""
    oid = bytes.fromhex("06072a8648ce3d0201")  # id-ecPublicKey
    der = ssl.PEM_cert_to_DER_cert(GOOD.pem).replace(oid, oid[:-1] + b"\x7f")
    assert "reissue it with RSA, ECDSA or Ed25519" in weakness(crypto.load_certificate(crypto.FILETYPE_ASN1, der))
    assert await dialer_verdict(leaf(key=key), tmp_path, "TLSv1_3") == ""


async def test_a_client_that_is_rejected_for_its_key_usage_gets_the_right_one(tmp_path: Path) -> None:
    async def greeting(usage: x509.ObjectIdentifier) -> bytes:
        pair, ca = leaf(eku(usage)).write(tmp_path)
        ours, theirs = await connected()

        async def greet() -> None:
            async with theirs:
                with suppress(OSError):
                    async with await server.secure(theirs) as stream:
                        await stream.send_all(b"hello")

        async with trio.open_nursery() as nursery:
            nursery.start_soon(greet)
            client = TlsClient(TlsConfig(own=pair, trusted_ca=ca), log=null_logger())
            async with await client.secure(ours, host="localhost") as stream:
                try:
                    return await stream.receive_some()
                except (TlsFailure, trio.BrokenResourceError) as error:
                    return f"{error} {error.__cause__}".encode()

    (tmp_path / "server").mkdir()
    own, ca = case(GOOD).write(tmp_path / "server")
    server, lines = serving(TlsConfig(own=own, trusted_ca=ca))
    assert b"check its extended key usage" in await greeting(Usage.SERVER_AUTH)
    assert "lacks the extended key usage clientAuth; reissue it" in lines.text
    assert await greeting(Usage.CLIENT_AUTH) == b"hello"


# -- settings


async def test_allowed_names_take_effect_with_a_trusted_ca_file(authority: Authority) -> None:
    config = TlsConfig(own=authority.issue("localhost"), allowed_names=("alice",))
    server, lines = serving(replace(config, trusted_ca=authority.file))
    assert lines.text == ""
    assert await shake(server, client_context(authority, authority.issue("a", name="bob"))) is None
    await (await shake(server, client_context(authority, authority.issue("a", name="alice")))).aclose()


async def test_a_peer_with_tls_is_dialed_with_a_trusted_ca_file(authority: Authority, tmp_path: Path) -> None:
    def dialer(**flags: str) -> TcpDialer:
        config = member_config(gather({"data-dir": str(tmp_path), **flags}, {}))
        tls = member_tls(config, filesystem=OsFileSystem(), wall_seconds=time.time, log=null_logger())
        return TcpDialer(tls=tls.dialling)

    (listener,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
    url = f"https://127.0.0.1:{listener.socket.getsockname()[1]}"

    async def serve() -> None:
        await present(await listener.accept(), presenting(authority.issue("127.0.0.1"), server=True))

    async with listener, trio.open_nursery() as nursery:
        with pytest.raises(OSError, match="needs TLS") as refused:
            await dialer().dial(url)
        (flag,) = re.findall("add --([a-z-]+)", str(refused.value))
        nursery.start_soon(serve)
        await (await dialer(**{flag: str(authority.file.path)}).dial(url)).aclose()


async def test_a_peer_that_requires_a_certificate_is_dialed_with_one(authority: Authority, tmp_path: Path) -> None:
    async def greeting(**flags: str) -> bytes:
        config = member_config(gather({"data-dir": str(tmp_path), **flags}, {}))
        tls = member_tls(config, filesystem=OsFileSystem(), wall_seconds=time.time, log=null_logger())
        try:
            async with await TcpDialer(tls=tls.dialling).dial(url) as stream:
                return await stream.receive_some()
        except (OSError, trio.BrokenResourceError) as error:
            return str(error).encode()

    async def greet(stream: trio.SocketStream) -> None:
        with suppress(OSError):
            async with await server.secure(stream) as secured:
                await secured.send_all(b"hello")

    own = authority.issue("127.0.0.1")
    server, _ = serving(TlsConfig(own=own, trusted_ca=authority.file))
    async with trio.open_nursery() as nursery:
        (listener,) = await nursery.start(partial(trio.serve_tcp, greet, 0, host="127.0.0.1"))
        url = f"https://127.0.0.1:{listener.socket.getsockname()[1]}"
        assert b"and a client certificate if peers require one" in await greeting()
        flags = {"peer-trusted-ca-file": str(authority.file.path)}
        assert await greeting(**flags) != b"hello"
        flags |= {"peer-cert-file": str(own.certificate.path), "peer-key-file": str(own.key.path)}
        assert await greeting(**flags) == b"hello"
        nursery.cancel_scope.cancel()
