"""The files of a certificate directory.

    ca.pem               the trusted CAs; there are two while the CA is being replaced
    ca.key               the key of the CA that signs
    ca-previous.key      the key of the CA that is being replaced
    NAME.pem, NAME.key   a member's or a client's certificate and key
    NAME.p12             a copy of a client's certificate and key, for a browser

Files are replaced atomically, because a running member may read them at any time.
"""

import shlex
from collections.abc import Iterable, Mapping
from contextlib import ExitStack
from datetime import datetime
from pathlib import Path
from typing import Final

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat, load_pem_private_key

from trioetcd.config.tls import NamedFile
from trioetcd.net.tls.files import read_certificates, read_key
from trioetcd.storage.disk.durability import make_durable
from trioetcd.tools.certificates.issuing import Authority, SigningKey, is_authority, is_member, is_signed_by
from trioetcd.tools.errors import ToolFailed
from trioetcd.tools.output_file import output_file
from trioetcd.util import file_checks

DEFAULT_PATH: Final = Path("certs")
_MOVE_AWAY: Final = "move it away first"


class CertificateDirectory:
    """Methods raise `ToolFailed`, `BadFile` or `OSError`."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.ca_file = path / "ca.pem"
        self.ca_key_file = path / "ca.key"
        self.previous_key_file = path / "ca-previous.key"

    def command(self, line: str) -> str:
        """Format a `cert` command for a message. Without `--dir`, it could change the CA of another cluster."""
        option = "" if self.path == DEFAULT_PATH else f" --dir {shlex.quote(str(self.path))}"
        return f"`trioetcd cert {line}{option}`"

    def certificate_files(self) -> list[Path]:
        """Return the files that hold certificates, other than the CA file. Other tools also name keys `.pem`."""
        files = (file for file in sorted(self.path.iterdir()) if file.suffix == ".pem" and file != self.ca_file)
        return [file for file in files if _may_hold_certificate(file.read_bytes())]

    def authority(self, now: datetime | None = None) -> Authority:
        """Return the CA that signs. If `now` is given, it must be valid at that time."""
        if missing := [file for file in (self.ca_file, self.ca_key_file) if not file_checks.exists(file)]:
            other = "copy that file from it" if len(missing) == 1 else f"create a CA with {self.command('ca')}"
            raise ToolFailed(f"{missing[0]} does not exist; pass the CA's directory as --dir, or {other}")
        key = _load_key(self.ca_key_file)
        matching = [one for one in load(self.ca_file) if one.public_key() == key.public_key() and is_authority(one)]
        if not matching:
            raise ToolFailed(f"{self.ca_key_file} is not the key of any CA in {self.ca_file}")
        certificate = max(matching, key=lambda one: one.not_valid_after_utc)
        if now is not None and (end := certificate.not_valid_after_utc) <= now:
            # An unfinished replacement blocks `rotate-ca`, and an expired CA cannot finish it.
            first = f"move {self.previous_key_file} away, then " if file_checks.exists(self.previous_key_file) else ""
            raise ToolFailed(f"the CA expired on {end:%Y-%m-%d}; {first}replace it with {self.command('rotate-ca')}")
        return Authority(certificate, key)

    def create(self, name: str, certificate: x509.Certificate, key: SigningKey) -> None:
        """Write a new certificate and its key. Neither file may exist."""
        self.path.mkdir(mode=0o700, parents=True, exist_ok=True)
        key_file, file = self.path / f"{name}.key", self.path / f"{name}.pem"
        remedy = _MOVE_AWAY
        if file_checks.exists(file) and (name != "ca" or file_checks.exists(key_file)):
            command = self.command("rotate-ca" if name == "ca" else f"renew {name}")
            remedy = f"use {command}, or move its certificate and key away first"
        _create({key_file: _key_bytes(key), file: _pem([certificate])}, remedy=remedy)
        make_durable([self.path])  # it may be new

    def client(self, name: str, now: datetime) -> tuple[list[x509.Certificate], SigningKey]:
        """Return the chain and the key of a client's certificate, which must be valid at `now`."""
        file, key_file = self.path / f"{name}.pem", self.path / f"{name}.key"
        if not file_checks.exists(file):
            raise ToolFailed(f"{file} does not exist; create it with {self.command(f'client {name}')}")
        chain, key = load(file), _load_key(key_file)
        if is_authority(chain[0]) or is_member(chain[0]):
            raise ToolFailed(f"{file} is not a client's certificate; create one with {self.command('client USER')}")
        if chain[0].public_key() != key.public_key():
            raise ToolFailed(f"{key_file} is not the key of the first certificate in {file}")
        if (end := chain[0].not_valid_after_utc) <= now:
            raise ToolFailed(f"{file} expired on {end:%Y-%m-%d}; renew it with {self.command(f'renew {name}')}")
        return chain, key

    def add_authority(self, new: Authority) -> None:
        """Trust and sign with a new CA. After a crash at any step, `ca.key` still belongs to a CA in `ca.pem`."""
        if file_checks.exists(self.previous_key_file):
            raise ToolFailed(
                f"the CA is already being replaced, because {self.previous_key_file} exists; "
                f"finish with {self.command('renew')} and {self.command('retire-ca')}"
            )
        previous = self.authority()
        check_replaceable(self.ca_file)
        _create({self.previous_key_file: _key_bytes(previous.key)})
        replace(self.ca_file, [new.certificate, *load(self.ca_file)])
        with output_file(self.ca_key_file) as file:
            file.write(_key_bytes(new.key))

    def retire_authorities(self) -> list[x509.Certificate]:
        """Remove every CA except the one that signs, and return them."""
        current = self.authority().certificate
        retired = [one for one in load(self.ca_file) if one != current]
        if not retired and not file_checks.exists(self.previous_key_file):
            raise ToolFailed(f"{self.ca_file} contains only the current CA; {self.command('rotate-ca')} adds another")
        leaves = {file: load(file)[0] for file in self.certificate_files()}
        if dependent := [
            str(file)
            for file, leaf in leaves.items()
            if is_signed_by(leaf, retired) and not is_signed_by(leaf, [current])
        ]:
            raise ToolFailed(
                f"the previous CA signed {', '.join(dependent)}; "
                f"run {self.command('renew')} and install the new certificates first, or delete those that are unused"
            )
        replace(self.ca_file, [current])
        self.previous_key_file.unlink(missing_ok=True)
        make_durable([self.previous_key_file])
        return retired


def load(path: Path) -> list[x509.Certificate]:
    """Return the certificates in a file, of which there is at least one."""
    blocks = read_certificates(NamedFile("file", path), Path.read_bytes)
    try:
        certificates = [x509.load_pem_x509_certificate(block.encode()) for block in blocks]
        for one in certificates:
            _ = one.subject, one.issuer, one.extensions, one.public_key()  # these are parsed on first use
    except (ValueError, UnsupportedAlgorithm, x509.InvalidVersion, x509.DuplicateExtension) as error:
        raise ToolFailed(f"{path} contains a certificate that cannot be read: {error}") from error
    return certificates


def check_replaceable(path: Path) -> None:
    if b"PRIVATE KEY-----" in _ascii(path.read_bytes()):
        raise ToolFailed(f"{path} also contains a private key, which would be lost; move it to a separate file")


def replace(path: Path, certificates: Iterable[x509.Certificate]) -> None:
    check_replaceable(path)
    with output_file(path, keep_mode=True) as file:
        file.write(_pem(certificates))


def _create(files: Mapping[Path, bytes], *, remedy: str = _MOVE_AWAY) -> None:
    """Create all of the files or none. `remedy` is the advice if a file exists."""
    with ExitStack() as undo:
        for path in files:
            try:
                path.touch(mode=0o600 if path.suffix == ".key" else 0o644, exist_ok=False)
            except FileExistsError:
                raise ToolFailed(f"{path} already exists; {remedy}") from None
            undo.callback(path.unlink)
        for path, content in files.items():
            with output_file(path, keep_mode=True) as file:
                file.write(content)
        undo.pop_all()


def _load_key(path: Path) -> SigningKey:
    block = read_key(NamedFile("file", path), Path.read_bytes)
    try:
        key = load_pem_private_key(block.encode(), password=None)
    except (ValueError, UnsupportedAlgorithm) as error:
        raise ToolFailed(f"{path} contains a key that cannot be read: {error}") from error
    if not isinstance(key, SigningKey):
        raise ToolFailed(f"{path} contains an unsupported type of key; expected ECDSA or RSA")
    return key


def _may_hold_certificate(content: bytes) -> bool:
    """Return False only for another kind of PEM file, so that a damaged certificate is reported and not skipped."""
    text = _ascii(content)
    return b"-----BEGIN CERTIFICATE-----" in text or b"-----BEGIN " not in text


def _ascii(content: bytes) -> bytes:
    """Make ASCII text searchable even if it is encoded as UTF-16."""
    return content.replace(b"\0", b"")


def _pem(certificates: Iterable[x509.Certificate]) -> bytes:
    return b"".join(one.public_bytes(Encoding.PEM) for one in certificates)


def _key_bytes(key: SigningKey) -> bytes:
    return key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
