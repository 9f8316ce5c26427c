"""Under a CA with name constraints, `trioetcd cert` writes only certificates that clients accept."""

import shlex
from datetime import UTC, datetime, timedelta
from ipaddress import ip_network
from pathlib import Path

import pytest
from click.testing import CliRunner, Result
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from OpenSSL import crypto

from trioetcd.cli import main
from trioetcd.tools.certificates.directory import CertificateDirectory, load, replace
from trioetcd.tools.certificates.issuing import Authority, SigningKey, new_key

FILES = CertificateDirectory(Path("certs"))
CORP, PRIVATE = x509.DNSName("corp.example"), x509.IPAddress(ip_network("10.0.0.0/8"))
LOOPBACK = ["localhost", "127.0.0.1", "::1"]


def cert(line: str) -> Result:
    return CliRunner().invoke(main, ["cert", *shlex.split(line)], catch_exceptions=False)


def authority(
    name: str,
    constraints: x509.NameConstraints | None,
    *,
    parent: Authority | None = None,
    key: SigningKey | None = None,
) -> Authority:
    key, now, subject = key or new_key(), datetime.now(UTC), x509.Name.from_rfc4514_string(f"CN={name}")
    builder = x509.CertificateBuilder(
        parent.certificate.subject if parent else subject,
        subject,
        key.public_key(),
        1,
        now - timedelta(days=1),
        now + timedelta(days=999),
    ).add_extension(x509.BasicConstraints(ca=True, path_length=None), critical=True)
    if constraints is not None:
        builder = builder.add_extension(constraints, critical=True)
    return Authority(builder.sign(parent.key if parent else key, hashes.SHA256()), key)


def verified_names(name: str) -> list[str]:
    """Have OpenSSL verify the certificate, and return its names."""
    (leaf,), store = load(FILES.path / f"{name}.pem"), crypto.X509Store()
    for one in load(FILES.ca_file):
        store.add_cert(crypto.X509.from_cryptography(one))
    crypto.X509StoreContext(store, crypto.X509.from_cryptography(leaf)).verify_certificate()
    return [str(one.value) for one in leaf.extensions.get_extension_for_class(x509.SubjectAlternativeName).value]


@pytest.fixture(autouse=True)
def _in_empty_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


@pytest.mark.parametrize("is_inherited", [False, True])
@pytest.mark.parametrize(
    ("permitted", "excluded", "kept"),
    [
        ([CORP, PRIVATE], None, []),
        ([CORP], None, ["127.0.0.1", "::1"]),
        ([x509.DNSName(".CORP.example"), x509.DNSName("localhost")], None, LOOPBACK),
        ([PRIVATE, x509.IPAddress(ip_network("127.0.0.0/8"))], None, ["localhost", "127.0.0.1"]),
        (None, [x509.DNSName("localhost"), x509.IPAddress(ip_network("::/0"))], ["127.0.0.1"]),
        ([x509.RFC822Name("corp.example")], None, LOOPBACK),
    ],
)
def test_only_the_permitted_loopback_names_are_added(permitted, excluded, kept: list[str], is_inherited: bool) -> None:
    root = authority("root", x509.NameConstraints(permitted, excluded))
    signer = authority("intermediate", None, parent=root) if is_inherited else root
    FILES.create("ca", *signer)
    replace(FILES.ca_file, {signer.certificate, root.certificate})
    result = cert("member m1.corp.example 10.0.0.1 --name m1")
    assert verified_names("m1") == ["m1.corp.example", "10.0.0.1", *kept]
    assert [name for name in LOOPBACK if name not in result.stderr] == kept


@pytest.mark.parametrize(
    "host", ["m1.other.example", "notcorp.example", "192.168.0.1", "localhost", "a.x.corp.example", "*.corp.example"]
)
def test_a_host_that_the_ca_may_not_sign_is_refused(host: str) -> None:
    FILES.create("ca", *authority("root", x509.NameConstraints([CORP, PRIVATE], [x509.DNSName("x.corp.example")])))
    result = cert(f"member 10.0.0.1 {host}")
    assert result.exit_code == 1
    assert f"do not allow {host}" in result.stderr
    assert "permitted: corp.example, 10.0.0.0/8; excluded: x.corp.example" in result.stderr
    assert FILES.certificate_files() == []


def test_renewal_refuses_a_name_that_the_ca_may_not_sign_and_its_remedy_works() -> None:
    unconstrained = authority("root", None)
    FILES.create("ca", *unconstrained)
    cert("member m1.corp.example --name m1")
    replace(FILES.ca_file, [authority("root", x509.NameConstraints([CORP], None), key=unconstrained.key).certificate])
    result = cert("renew")
    assert result.exit_code == 1
    assert "do not allow localhost" in result.stderr
    assert "move certs/m1.pem and its key away, and create them again" in result.stderr
    for name in ("m1.pem", "m1.key"):
        (FILES.path / name).rename(name)
    cert("member m1.corp.example --name m1")
    assert cert("renew").exit_code == 0
    assert verified_names("m1") == ["m1.corp.example", "127.0.0.1", "::1"]
