"""Creates and renews the certificates of members and clients. Everything is checked before the first file is written.

The functions raise `InvalidInput` for a host, a user or a file name that is not allowed, and otherwise the errors of
`CertificateDirectory`.
"""

import re
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final

from cryptography import x509

from trioetcd.net.tls.names import parse_address
from trioetcd.tools.certificates.directory import CertificateDirectory, check_replaceable, load, replace
from trioetcd.tools.certificates.issuing import MEMBER_NAME, Period, is_authority, is_signed_by, new_key
from trioetcd.tools.certificates.permitted_names import PermittedNames
from trioetcd.tools.errors import InvalidInput, ToolFailed
from trioetcd.util import file_checks
from trioetcd.util.terminal import escape_line

LOOPBACK: Final = ("localhost", "127.0.0.1", "::1")
_FILE_NAME: Final = re.compile(r"\w[\w.@-]{0,199}", re.ASCII)
_HOST_NAME: Final = re.compile(r"(\*\.)?(\w[\w-]{0,62}\.)*(?!\d+$)\w[\w-]{0,62}", re.ASCII)
_COMMON_NAME_BYTES_MAX: Final = 64  # RFC 5280, appendix A


def create_member(
    directory: CertificateDirectory, hosts: Sequence[str], name: str | None, period: Period
) -> tuple[Path, x509.Certificate, list[str]]:
    """Return the new file, its certificate, and the loopback names that the CA's name constraints forbid."""
    names = [*map(_general_name, hosts)]
    name = _file_name(directory, str(names[0].value).replace(":", "_").replace("*", "_") if name is None else name)
    authority = directory.authority(period.now)
    permitted = PermittedNames(authority.certificate, load(directory.ca_file))
    if violation := permitted.violation(names):
        raise ToolFailed(escape_line(f"{violation}; choose another host name or CA"))
    omitted = [host for host in LOOPBACK if permitted.violation([_general_name(host)])]
    names += [_general_name(host) for host in LOOPBACK if host not in omitted]
    key = new_key()
    certificate = authority.issue_member(key.public_key(), list(dict.fromkeys(names)), period)
    directory.create(name, certificate, key)
    return directory.path / f"{name}.pem", certificate, omitted


def create_client(
    directory: CertificateDirectory, user: str, name: str | None, period: Period
) -> tuple[Path, x509.Certificate]:
    """Return the new file and its certificate."""
    if user == MEMBER_NAME:
        raise InvalidInput(f"{MEMBER_NAME} is reserved for members; choose another user name")
    if not user.isprintable() or len(user.encode()) > _COMMON_NAME_BYTES_MAX or not (user or name):
        raise InvalidInput(f"invalid user {user!r}; expected 1 to {_COMMON_NAME_BYTES_MAX} bytes of printable text")
    name = _file_name(directory, user if name is None else name)
    key = new_key()
    certificate = directory.authority(period.now).issue_client(key.public_key(), user, period)
    directory.create(name, certificate, key)
    return directory.path / f"{name}.pem", certificate


def renew(
    directory: CertificateDirectory, names: Sequence[str], period: Period
) -> Iterator[tuple[Path, x509.Certificate]]:
    """Renew the named certificates, or else all. Yield each file and its new certificate once it has been replaced."""
    authority, trusted = directory.authority(period.now), load(directory.ca_file)
    files = [directory.path / f"{existing_name(directory, name)}.pem" for name in names]
    leaves = {file: load(file)[0] for file in files or directory.certificate_files()}
    if not leaves:
        raise ToolFailed(f"{directory.path} contains no member or client certificates")
    for file, old in leaves.items():
        check_replaceable(file)
        # Signing a file only because it is in the directory would make the cluster trust an unknown key.
        if is_authority(old) or not is_signed_by(old, trusted):
            raise ToolFailed(
                f"{file} is not a member or client certificate signed by a CA in {directory.ca_file}; "
                "move it away, or name the certificates to renew"
            )
        if violation := PermittedNames(authority.certificate, trusted).violation(alternative_names(old)):
            raise ToolFailed(escape_line(f"{violation}; move {file} and its key away, and create them again"))
    for file, old in leaves.items():
        new = authority.renew(old, period)
        chain = load(file)[1:] if is_signed_by(old, [authority.certificate]) else []  # a new CA does not need it
        replace(file, [new, *chain])
        yield file, new


def alternative_names(certificate: x509.Certificate) -> list[x509.GeneralName]:
    lists = (one.value for one in certificate.extensions if isinstance(one.value, x509.SubjectAlternativeName))
    return [name for names in lists for name in names]


def _file_name(directory: CertificateDirectory, name: str) -> str:
    if name.lower() in ("ca", "ca-previous"):
        raise InvalidInput(
            f"the file name {name!r} is reserved for the CA, which {directory.command('rotate-ca')} replaces"
        )
    if not _FILE_NAME.fullmatch(name):
        raise InvalidInput(
            f"{name!r} cannot be used as a file name; expected letters, digits and _.@- "
            "(when creating a certificate, --name sets it)"
        )
    return name


def existing_name(directory: CertificateDirectory, name: str) -> str:
    """Accept a certificate's name, which may itself end in `.pem`, or the name of its file."""
    return _file_name(
        directory, name if file_checks.exists(directory.path / f"{name}.pem") else name.removesuffix(".pem")
    )


def _general_name(host: str) -> x509.GeneralName:
    if (address := parse_address(host)) is not None:
        if address.is_unspecified:
            raise InvalidInput(f"{host} is only a listen address; expected the address that others connect to")
        return x509.IPAddress(address)
    name = host.lower().removesuffix(".")
    if len(name) > 253 or not _HOST_NAME.fullmatch(name):
        raise InvalidInput(
            f"invalid host {host!r}; expected an IP address or an ASCII DNS name, without a scheme or port. "
            "Separate hosts with spaces"
        )
    return x509.DNSName(name)
