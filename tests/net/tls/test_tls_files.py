"""Certificate and key files in real-world formats load if they are unambiguous, or fail with an actionable error."""

import re
from datetime import UTC, datetime
from itertools import product
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.serialization import (
    BestAvailableEncryption,
    Encoding,
    NoEncryption,
    PrivateFormat,
    load_pem_private_key,
)

from tests.net.tls.authority import Authority
from tests.net.tls.handshakes import load
from trioetcd.cli.ctl.settings import tls_of
from trioetcd.client.transport.secure import SecureConnector
from trioetcd.config.tls import KeyPair, NamedFile, TlsConfig
from trioetcd.net.tls.contexts import server_context
from trioetcd.net.tls.files import BadFile, read_certificates, read_key
from trioetcd.net.tls.self_signed import is_valid_at, make_self_signed


@pytest.fixture
def pair(authority: Authority, tmp_path: Path) -> KeyPair:
    return authority.issue("localhost", into=tmp_path)


@pytest.mark.parametrize(
    "saved",
    [
        lambda text: b"\xef\xbb\xbf" + text.encode(),
        lambda text: text.encode("utf-16"),
        lambda text: text.replace("\n", "\r\n").encode(),
        lambda text: text.replace("\n", "\r").encode(),
        lambda text: text.replace("\n", "\r\r\n").encode(),
        lambda text: text.encode("utf-16-le"),
        lambda text: text.encode("utf-16-be"),
        lambda text: b"  Subject: \xe9\n" + text.encode() + b"\n\n",
        lambda text: b"0: Certificate\n" + text.encode(),  # from `openssl storeutl`; DER starts with the same byte
    ],
    ids=["byte order mark", "UTF-16", "CRLF", "CR", "CRLF twice", "UTF-16LE", "UTF-16BE", "surrounding text", "zero"],
)
def test_pem_formatting_variants_are_loaded(pair: KeyPair, saved: object) -> None:
    for file in pair:
        file.path.write_bytes(saved(file.path.read_text()))  # type: ignore[operator] # a test parameter
    load(pair)


@pytest.mark.parametrize("prefix", ["#", "//", "// ", ";", "  ; ", "REM ", "-- ", "-", "<!-- ", "§"])
@pytest.mark.parametrize("lines", [1, 1000], ids=["first line", "all lines"])
def test_a_certificate_that_is_commented_out_is_skipped(
    pair: KeyPair, authority: Authority, prefix: str, lines: int
) -> None:
    kept = authority.file.path.read_text()
    retired = re.sub(r"(?m)^(?=.)", prefix, pair.certificate.path.read_text(), count=lines)
    for content in (retired + kept, kept + retired):
        assert read_certificates(authority.file, lambda _, text=content: text.encode()) == [kept]


@pytest.mark.parametrize("end", ["", "#{}", "// {}", ";{}", "-----END CERTIFICATE\n", "-----END PRIVATE KEY-----\n"])
def test_a_certificate_without_its_end_line_is_refused(pair: KeyPair, authority: Authority, end: str) -> None:
    intact, line = authority.file.path.read_text(), "-----END CERTIFICATE-----\n"
    partial = pair.certificate.path.read_text().replace(line, end.format(line))
    for content in (partial + intact, intact + partial, partial, f"{partial}#{intact}", f"{partial};{intact}"):
        with pytest.raises(BadFile, match="PEM block CERTIFICATE without its END line"):
            read_certificates(authority.file, lambda _, text=content: text.encode())


@pytest.mark.parametrize("joint", ["", " ", "\ufeff", "\n\ufeff", "\n\n  "])
def test_concatenated_files_keep_all_their_certificates(pair: KeyPair, authority: Authority, joint: str) -> None:
    both = [authority.file.path.read_text(), pair.certificate.path.read_text()]
    content = (both[0].rstrip() + joint + both[1]).encode()
    assert read_certificates(authority.file, lambda _: content) == both


@pytest.mark.parametrize(
    ("invisible", "encoding"),
    [("\xa0", "latin-1"), *product("\xa0\xad\u2003\u200b\u200e\u202f\u2060\u3000", ["utf-8", "utf-16"])],
)
def test_an_invisible_character_does_not_comment_a_certificate_out(
    pair: KeyPair, authority: Authority, invisible: str, encoding: str
) -> None:
    both = [authority.file.path.read_text(), pair.certificate.path.read_text()]
    content = invisible.join(both).encode(encoding)
    assert read_certificates(authority.file, lambda _: content) == both


@pytest.mark.parametrize("encodings", [("utf-8", "utf-16"), ("utf-8", "utf-16-le"), ("utf-16", "utf-8")])
def test_a_certificate_that_was_appended_in_another_encoding_is_not_skipped(pair, authority, encodings) -> None:
    """Windows PowerShell's `>>` appends UTF-16 to any file."""
    both = [authority.file.path.read_text(), pair.certificate.path.read_text()]
    with pytest.raises(BadFile, match="mixes UTF-16 with another encoding"):
        read_certificates(authority.file, lambda _: b"".join(map(str.encode, both, encodings, strict=True)))


def test_a_certificate_with_another_label_is_not_skipped(pair: KeyPair, authority: Authority) -> None:
    first, second = authority.file.path.read_text(), pair.certificate.path.read_text()

    def read(label):
        return read_certificates(authority.file, lambda _: (first + second.replace("CERTIFICATE", label)).encode())

    assert read("X509 CERTIFICATE") == read("X.509 CERTIFICATE") == [first, second]
    with pytest.raises(BadFile, match="trust settings would be ignored"):
        read("TRUSTED CERTIFICATE")


@pytest.mark.parametrize("quote", "\"'")
def test_a_bundle_in_quotes_keeps_its_first_certificate(pair: KeyPair, authority: Authority, quote: str) -> None:
    both = [authority.file.path.read_text(), pair.certificate.path.read_text()]
    content = f"{quote}{''.join(both).strip()}{quote}\n".encode()
    assert read_certificates(authority.file, lambda _: content) == both


def test_key_and_certificates_can_share_a_file_in_any_order(pair: KeyPair, authority: Authority) -> None:
    certificate, key = (file.path.read_text() for file in pair)
    for content in (key + certificate + authority.file.path.read_text(), certificate + key):
        pair.certificate.path.write_text(content)
        load(KeyPair(pair.certificate, NamedFile("--key-file", pair.certificate.path)))


def test_an_unusable_certificate_or_key_is_rejected_with_its_path_and_the_reason(
    pair: KeyPair, authority: Authority
) -> None:
    certificate, key = pair
    private = load_pem_private_key(key.path.read_bytes(), None)
    parsed = x509.load_pem_x509_certificate(certificate.path.read_bytes())
    other = authority.issue("other")

    def refusal(file: NamedFile, content: bytes | None) -> str:
        before = file.path.read_bytes()
        file.path.unlink()
        if content is not None:
            file.path.write_bytes(content)
        with pytest.raises(BadFile) as refused:
            load(pair)
        file.path.write_bytes(before)
        assert str(file.path) in str(refused.value)
        assert file.origin in str(refused.value)
        return str(refused.value)

    pkcs8 = PrivateFormat.PKCS8
    locked = BestAvailableEncryption(b"secret")
    assert "No such file" in refusal(certificate, None)
    assert "is empty; expected a certificate" in refusal(certificate, b" \n")
    for nothing in (b"", b"\xef\xbb\xbf", "\r\n".encode("utf-16")):
        assert "is empty; expected a private key, between lines such as -----BEGIN PRIVATE" in refusal(key, nothing)
    assert "contains no PEM block" in refusal(certificate, b"hello")
    assert "contains EC PRIVATE KEY but no certificate" in refusal(certificate, key.path.read_bytes())
    assert "contains CERTIFICATE but no private key" in refusal(key, certificate.path.read_bytes())
    assert "openssl x509 -inform DER" in refusal(certificate, parsed.public_bytes(Encoding.DER))
    assert "openssl pkey -inform DER" in refusal(key, private.private_bytes(Encoding.DER, pkcs8, NoEncryption()))
    for form in (pkcs8, PrivateFormat.TraditionalOpenSSL):
        assert "password-protected" in refusal(key, private.private_bytes(Encoding.PEM, form, locked))
    openssh = private.private_bytes(Encoding.PEM, PrivateFormat.OpenSSH, NoEncryption())
    assert "ssh-keygen" in refusal(key, openssh)
    assert "is not the key of the first certificate" in refusal(key, other.key.path.read_bytes())
    broken = certificate.path.read_bytes().replace(b"M", b"N", 1)
    assert "cannot be used" in refusal(certificate, broken)
    with pytest.raises(BadFile, match="cannot be read: Is a directory"):
        read_key(NamedFile("--key-file", key.path.parent), Path.read_bytes)


def test_a_malformed_certificate_in_the_ca_file_is_reported(pair: KeyPair, tmp_path: Path) -> None:
    ca = NamedFile("--trusted-ca-file", tmp_path / "ca.pem")
    ca.path.write_text("-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n")
    with pytest.raises(BadFile, match=re.escape(f"{ca} cannot be used: it contains a malformed certificate")):
        server_context(TlsConfig(own=pair, trusted_ca=ca), protocols=["h2"], read=Path.read_bytes)


def test_a_self_signed_certificate_loads_and_is_valid_for_the_requested_period(tmp_path: Path) -> None:
    now = datetime(2026, 12, 17, tzinfo=UTC)
    made = make_self_signed(["localhost", "127.0.0.1", "::1"], years=2, now=now)
    pair = KeyPair(NamedFile("--auto-tls", tmp_path / "c"), NamedFile("--auto-tls", tmp_path / "k"))
    pair.certificate.path.write_bytes(made.certificate)
    pair.key.path.write_bytes(made.key)
    load(pair)
    assert read_certificates(pair.certificate, Path.read_bytes) == [made.certificate.decode()]
    assert is_valid_at(made.certificate, now.replace(year=2028, month=11))
    assert not is_valid_at(made.certificate, now.replace(year=2029))
    assert not is_valid_at(b"", now)


def test_commands_read_the_files_in_the_same_way_if_they_skip_verification(pair: KeyPair) -> None:
    certificate, key = (file.path for file in pair)
    for path in (certificate, key):
        path.write_bytes(path.read_text().replace("\n", "\r").encode("utf-16"))
    tls = tls_of("", str(certificate), str(key), skips_verify=True)
    SecureConnector(tls, has_grpc=True)
    key.write_bytes(b"")
    with pytest.raises(ValueError, match="is empty; expected a private key"):
        SecureConnector(tls, has_grpc=True)
