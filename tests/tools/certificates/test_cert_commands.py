"""`trioetcd cert`: its files, its refusals, and other programs that use the files."""

import os
import stat
import subprocess
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
import trustme
from cryptography import x509
from cryptography.hazmat.primitives.serialization import pkcs12

from tests.harness.programs import program
from tests.harness.servers import free_ports
from tests.harness.tiers import require
from tests.manual.page import Page
from tests.tools.certificates.cert_directory import CERTS, cert, contents
from trioetcd.tools.certificates import directory, issuing


def load(name: str) -> list[x509.Certificate]:
    return x509.load_pem_x509_certificates((CERTS / f"{name}.pem").read_bytes())


@pytest.fixture(autouse=True)
def _issued(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    for line in ("ca", "member 10.0.0.1 M1.Example.com. --name m1", "client app --days 10"):
        cert(line)


def test_only_the_owner_can_read_keys_whatever_the_umask() -> None:
    previous = os.umask(0)
    try:
        for line in ("ca", "member m2", "rotate-ca", "renew"):
            cert(f"{line} --dir open")
    finally:
        os.umask(previous)
    modes = {file.name: stat.S_IMODE(file.stat().st_mode) for file in Path("open").iterdir()}
    assert modes == {"ca.key": 0o600, "ca-previous.key": 0o600, "m2.key": 0o600, "ca.pem": 0o644, "m2.pem": 0o644}


def test_the_list_shows_names_hosts_and_days_left() -> None:
    ca, app, member = (line for line in cert("list").splitlines() if ".pem" in line)
    assert "(3649 days)" in ca
    assert "(9 days)" in app
    assert all(text in member for text in ("trioetcd-member", " 10.0.0.1 m1.example.com ", "(364 days)"))


@pytest.mark.parametrize(
    ("line", "status", "message"),
    [
        ("ca", 1, "ca.key already exists; use `trioetcd cert rotate-ca`"),
        ("member m1", 1, "m1.key already exists; use `trioetcd cert renew m1`"),
        ("client m1", 1, "m1.key already exists"),
        ("client CA", 2, "reserved for the CA"),
        ("client ca-previous", 2, "reserved for the CA"),
        ("client trioetcd-member", 2, "reserved for members"),
        ("client ../app", 2, "cannot be used as a file name"),
        ("client ''", 2, "expected 1 to 64 bytes"),
        (f"client {'é' * 33} --name e", 2, "expected 1 to 64 bytes"),
        ("client a --days 0", 2, "--days"),
        ("member https://m2:2379", 2, "without a scheme or port"),
        ("member m2,m3", 2, "Separate hosts with spaces"),
        ("member 10.0.0.256", 2, "invalid host"),
        ("member 0.0.0.0", 2, "only a listen address"),
        ("member m2 --dir elsewhere", 1, "elsewhere/ca.pem does not exist"),
        ("renew app nobody", 1, "nobody.pem cannot be read"),
        ("renew ca", 2, "cert rotate-ca"),
        ("browser ca", 2, "reserved for the CA"),
        ("browser m1", 1, "m1.pem is not a client's certificate"),
        ("browser ann", 1, "create it with `trioetcd cert client ann`"),
        ("retire-ca", 1, "contains only the current CA"),
        ("list --dir elsewhere", 1, "elsewhere: No such file or directory"),
    ],
)
def test_a_refusal_names_the_cause_and_changes_nothing(line: str, status: int, message: str) -> None:
    before = contents()
    assert message in cert(line, status=status)
    assert contents() == before


def test_the_file_for_a_browser_is_private_and_follows_a_renewal() -> None:
    (CERTS / "ca.key").rename("offline.key")
    for _ in ("first", "renewed"):
        password = cert("browser app").split("Password: ")[1].strip()
        bundle = pkcs12.load_pkcs12((CERTS / "app.p12").read_bytes(), password.encode())
        assert [bundle.cert.certificate] == load("app")
        assert bundle.key.public_key() == load("app")[0].public_key()
        assert stat.S_IMODE((CERTS / "app.p12").stat().st_mode) == 0o600
        (CERTS / "ca.key").write_bytes(Path("offline.key").read_bytes())
        cert("renew")
    (CERTS / "m1.key").replace(CERTS / "app.key")
    assert "app.key is not the key of" in cert("browser app", status=1)


def test_no_key_is_left_behind_if_only_the_certificate_exists() -> None:
    (CERTS / "app.key").unlink()
    assert "app.pem already exists" in cert("client app", status=1)
    assert not (CERTS / "app.key").exists()


def test_renewal_changes_only_the_validity_and_needs_no_private_key() -> None:
    (CERTS / "app.key").unlink()
    (old,), before = load("app"), contents()
    (CERTS / "app.pem").write_bytes(b"\xef\xbb\xbf" + before["app.pem"].replace(b"\n", b"\r\n"))
    cert("renew app.pem")
    (new,) = load("app")
    assert (new.subject, new.public_key(), list(new.extensions)) == (old.subject, old.public_key(), [*old.extensions])
    assert (new.not_valid_after_utc - old.not_valid_after_utc).days == 355
    assert {name for name, content in contents().items() if content != before[name]} == {"app.pem"}


@pytest.mark.parametrize("kind", ["foreign", "with key", "damaged"])
def test_renewal_refuses_a_file_that_it_must_not_sign_or_overwrite(kind: str) -> None:
    files = contents()
    content, message = {
        "foreign": (trustme.CA().issue_cert("a").cert_chain_pems[0].bytes(), "is not a member or client certificate"),
        "with key": (files["app.pem"] + files["app.key"], "also contains a private key"),
        "damaged": (files["app.pem"].replace(b"MII", b"AAA", 1), "cannot be read"),
    }[kind]
    (CERTS / "z.pem").write_bytes(content)
    assert message in cert("renew", status=1)
    assert contents() == {**files, "z.pem": content}


def test_no_certificate_outlives_its_ca() -> None:
    cert("rotate-ca --days 20")
    assert "the CA expires on that day" in cert("renew m1")
    assert load("m1")[0].not_valid_after_utc == load("ca")[0].not_valid_after_utc


def test_an_expired_ca_signs_nothing_but_can_be_replaced() -> None:
    past = issuing.Period(datetime.now(UTC) - timedelta(days=5), 1)
    old, files = issuing.new_authority(past), directory.CertificateDirectory(Path("old"))
    key = issuing.new_key()
    files.create("ca", *old)
    files.create("app", old.issue_client(key.public_key(), "app", past), key)
    assert cert("list --dir old").count("EXPIRED") == 2
    assert "replace it with `trioetcd cert rotate-ca --dir old`" in cert("renew --dir old", status=1)
    assert "renew it with `trioetcd cert renew app --dir old`" in cert("browser app --dir old", status=1)
    for line in ("rotate-ca", "renew", "retire-ca", "browser app"):
        cert(f"{line} --dir old")
    assert "EXPIRED" not in cert("list --dir old")


def test_the_previous_ca_stays_until_nothing_depends_on_it() -> None:
    (old,), old_key = load("ca"), contents()["ca.key"]
    cert("rotate-ca")
    assert load("ca")[1] == old
    assert contents()["ca-previous.key"] == old_key
    assert "already being replaced" in cert("rotate-ca", status=1)
    cert("renew m1")
    assert "the previous CA signed certs/app.pem;" in cert("retire-ca", status=1)
    cert("renew")
    cert("retire-ca")
    (new,) = load("ca")
    load("app")[0].verify_directly_issued_by(new)
    assert new != old
    assert "ca-previous.key" not in contents()


@pytest.mark.process
@pytest.mark.parametrize("server", ["etcd", "trioetcd"])
def test_the_files_work_with_etcd_etcdctl_curl_and_openssl(server: str, tmp_path: Path) -> None:
    etcdctl, curl, openssl = program("etcdctl"), require("curl"), require("openssl")
    client, peer = (f"https://127.0.0.1:{port}" for port in free_ports(2))
    page = Page("TLS.md", tmp_path)
    try:
        page.start(
            f"{program('etcd') if server == 'etcd' else '.venv/bin/trioetcd serve'} --name m1 --client-cert-auth "
            f"--listen-client-urls {client} --advertise-client-urls {client} --listen-peer-urls {peer} "
            f"--initial-advertise-peer-urls {peer} --initial-cluster m1={peer} --peer-cert-allowed-cn trioetcd-member "
            + " ".join(
                f"--{side}cert-file certs/m1.pem --{side}key-file certs/m1.key --{side}trusted-ca-file certs/ca.pem"
                for side in ("", "peer-")
            )
        )

        def fetch(url: str, name: str) -> bytes:
            files = f"--cacert certs/ca.pem --cert certs/{name}.pem --key certs/{name}.key".split()
            command = [curl, "-s", "--http1.1", *files, url]  # etcd's peer port offers HTTP/2, but does not serve it
            return subprocess.run(command, capture_output=True, check=False, timeout=60).stdout

        page.wait_for(lambda: b'"health":"true"' in fetch(f"{client}/health", "app"), "the member to serve")
        files = "--cacert certs/ca.pem --cert certs/app.pem --key certs/app.key"
        assert page.run(f"ETCDCTL_ENDPOINTS={client} {etcdctl} {files} --command-timeout 60s put a b") == "OK\n"
        assert b"etcdserver" in fetch(f"{peer}/version", "m1")
        refusal = b"" if server == "etcd" else b"the certificate is not admitted at the peer port"
        assert fetch(f"{peer}/version", "app").partition(b":")[0] == refusal
        page.run(f"{openssl} verify -x509_strict -purpose sslserver -CAfile certs/ca.pem certs/m1.pem")
    finally:
        page.stop_all()


def test_renewal_keeps_the_chain_after_the_leaf_until_the_ca_changes() -> None:
    with (CERTS / "m1.pem").open("ab") as file:
        file.write((CERTS / "ca.pem").read_bytes())
    cert("renew")
    assert load("m1")[1:] == load("ca")
    cert("rotate-ca")
    cert("renew")
    assert len(load("m1")) == 1
