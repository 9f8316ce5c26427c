"""The commands that `trioetcd cert` suggests work as printed, and only on the directory that was given."""

import errno
import os
import re
import shlex
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
import trustme
from cryptography.hazmat.primitives.serialization import pkcs12

from tests.harness.tiers import require_root
from tests.tools.certificates.cert_directory import cert, contents
from trioetcd.cli.proxy.grpc_proxy import _reject_common_name
from trioetcd.config import ConfigError
from trioetcd.tools.certificates import issuing
from trioetcd.tools.certificates.directory import CertificateDirectory, load

FILES = CertificateDirectory(Path("other certs"))


def there(line: str, *, status: int = 0) -> str:
    return cert(f"{line} --dir {shlex.quote(str(FILES.path))}", status=status)


def follow(message: str) -> str:
    commands = re.findall(r"`trioetcd cert (.+?)`", message)
    assert commands, message
    return "".join(cert(command) for command in commands)


def assert_one_ca_signs_everything() -> None:
    (ca,) = load(FILES.ca_file)
    for file in FILES.certificate_files():
        load(file)[0].verify_directly_issued_by(ca)
    assert "EXPIRED" not in there("list")


def move_away(*names: str) -> None:
    for name in names:
        (FILES.path / name).rename(name)


@pytest.fixture(autouse=True)
def _issued(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """The default directory holds the CA of another cluster, which no remedy may change."""
    monkeypatch.chdir(tmp_path)
    for line in ("ca", "member m1", "client app --days 10"):
        cert(line)
        there(line)
    before = contents()
    yield
    assert contents() == before


@pytest.mark.parametrize(
    ("line", "message", "corrected"),
    [
        ("client trioetcd-member", "choose another user name", "client operator"),
        ("client a/b", "--name sets it", "client a/b --name ab"),
        ("member 0.0.0.0", "expected the address that others connect to", "member 10.0.0.2"),
        ("member https://m2:2379", "without a scheme or port", "member m2"),
        ("member m2,m3", "Separate hosts with spaces", "member m2 m3"),
    ],
)
def test_corrected_arguments_are_accepted(line: str, message: str, corrected: str) -> None:
    assert message in there(line, status=2)
    assert "Created" in there(corrected)


@pytest.mark.parametrize(
    ("line", "status", "message"),
    [
        ("ca", 1, "ca.key already exists"),
        ("retire-ca", 1, "contains only the current CA"),
        ("renew ca", 2, "is reserved for the CA"),
        ("renew --days 4000", 0, "the CA expires on that day"),
    ],
)
def test_the_suggested_commands_replace_the_ca(line: str, status: int, message: str) -> None:
    old, output = load(FILES.ca_file), there(line, status=status)
    assert message in output
    follow(follow(output.splitlines()[-1]))
    there("retire-ca")
    assert load(FILES.ca_file) != old
    assert_one_ca_signs_everything()


def test_an_existing_certificate_is_renewed() -> None:
    old_app, old_member = (load(file)[0] for file in FILES.certificate_files())
    follow(there("client app", status=1))
    app, member = (load(file)[0] for file in FILES.certificate_files())
    assert app.not_valid_after_utc > old_app.not_valid_after_utc
    assert member == old_member


@pytest.mark.parametrize(("line", "name"), [("ca", "ca"), ("client app", "app")])
def test_existing_files_are_moved_away(line: str, name: str) -> None:
    assert "or move its certificate and key away first" in there(line, status=1)
    move_away(f"{name}.pem", f"{name}.key")
    assert "Created" in there(line)


@pytest.mark.parametrize(("line", "name"), [("ca", "ca"), ("client app", "app")])
def test_a_key_without_a_certificate_is_moved_away(line: str, name: str) -> None:
    move_away(f"{name}.pem")
    assert there(line, status=1).endswith(f"{name}.key already exists; move it away first\n")
    move_away(f"{name}.key")
    assert "Created" in there(line)


def test_a_missing_ca_is_named_or_created() -> None:
    message = cert("member m2 --dir new", status=1)
    assert "pass the CA's directory as --dir" in message
    there("member m2")
    follow(message)
    cert("member m2 --dir new")


@pytest.mark.parametrize("name", ["ca.key", "ca.pem"])
def test_a_missing_file_of_the_ca_is_put_back(name: str) -> None:
    move_away(name)
    assert there("member m2", status=1).endswith("pass the CA's directory as --dir, or copy that file from it\n")
    Path(name).rename(FILES.path / name)
    there("member m2")


@pytest.mark.parametrize("is_being_replaced", [False, True])
def test_an_expired_ca_is_replaced(is_being_replaced: bool) -> None:
    expired = issuing.new_authority(issuing.Period(datetime.now(UTC) - timedelta(days=5), 1))
    FILES.add_authority(expired)
    if not is_being_replaced:
        FILES.previous_key_file.unlink()
    message = there("renew", status=1)
    assert "the CA expired" in message
    for file in re.findall("move (.+) away", message):
        move_away(Path(file).name)
    follow(follow(message))
    there("retire-ca")
    assert_one_ca_signs_everything()


def test_a_replacement_in_progress_is_finished() -> None:
    there("rotate-ca")
    follow(there("rotate-ca", status=1))
    assert_one_ca_signs_everything()
    there("rotate-ca")


@pytest.mark.parametrize("remedy", ["renew", "delete"])
def test_certificates_of_the_previous_ca_are_renewed_or_deleted(remedy: str) -> None:
    there("rotate-ca")
    there("renew m1")
    message = there("retire-ca", status=1)
    (file,) = re.findall("the previous CA signed (.+); .* or delete those that are unused", message)
    if remedy == "renew":
        follow(message)
    else:
        Path(file).unlink()
    there("retire-ca")
    assert_one_ca_signs_everything()


def test_a_foreign_certificate_is_left_out_or_moved_away() -> None:
    trustme.CA().issue_cert("a").cert_chain_pems[0].write_to_path(FILES.path / "z.pem")
    assert "move it away, or name the certificates to renew" in there("renew", status=1)
    assert there("renew app m1").count("Renewed") == 2
    move_away("z.pem")
    assert there("renew").count("Renewed") == 2


def test_a_key_in_a_certificate_file_is_moved_to_a_separate_file() -> None:
    file, key_file = FILES.path / "app.pem", FILES.path / "app.key"
    certificate, key = file.read_bytes(), key_file.read_bytes()
    file.write_bytes(certificate + key)
    key_file.unlink()
    assert "move it to a separate file" in there("renew", status=1)
    file.write_bytes(certificate)
    (FILES.path / "app-key.pem").write_bytes(key)
    assert there("renew").count("Renewed") == 2


def test_a_browser_bundle_is_replaced_along_with_the_ca() -> None:
    there("browser app")
    there("rotate-ca")
    renewed = there("renew")
    assert f"{FILES.path}/app.p12" in there("retire-ca")
    (password,) = re.findall("Password: (.*)", follow(renewed))
    bundle = pkcs12.load_pkcs12((FILES.path / "app.p12").read_bytes(), password.encode())
    bundle.cert.certificate.verify_directly_issued_by(*load(FILES.ca_file))


def test_a_link_to_a_bundle_that_is_out_of_reach_does_not_interrupt_a_renewal() -> None:
    (FILES.path / "app.p12").symlink_to("app.p12")  # unlike a private home directory, a loop also stops root
    assert there("renew").count("Renewed") == 2


def test_a_renewal_by_root_leaves_the_certificate_readable_for_its_owner() -> None:
    require_root()  # to replace another user's file
    os.chown(file := FILES.path / "app.pem", 1234, 1234)
    there("renew app")
    assert (file.stat().st_uid, file.stat().st_gid) == (1234, 1234)


def test_a_renewal_works_where_the_owner_cannot_be_copied(monkeypatch: pytest.MonkeyPatch) -> None:
    def chown(*_: object) -> None:  # as in a rootless container, for an owner or group that is not mapped into it
        raise OSError(errno.EINVAL, os.strerror(errno.EINVAL))

    monkeypatch.setattr(os, "chown", chown)
    old = (file := FILES.path / "app.pem").read_bytes()
    there("renew app")
    assert file.read_bytes() != old


def test_the_grpc_proxy_accepts_the_certificate_that_it_suggests() -> None:
    with pytest.raises(ConfigError, match="without a common name") as refused:
        _reject_common_name(FILES.path / "app.pem")
    (line,) = re.findall("`trioetcd cert (.*)`", str(refused.value))
    there(line)
    _reject_common_name(FILES.path / "proxy.pem")
    assert "Renewed" in there("renew proxy")


def test_a_name_that_ends_in_pem_is_not_taken_for_another_certificate() -> None:
    there("client other --name app.pem")
    assert "app.pem.pem, valid" in there("renew app.pem")
    assert "app.pem.p12" in there("browser app.pem")
