"""The `trioetcd cert` commands."""

import re
import secrets
from collections.abc import Callable, Sequence
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, Final

import click
from cryptography import x509
from cryptography.x509.oid import NameOID

from trioetcd.cli.cert.directory import DEFAULT_PATH, CertificateDirectory, check_replaceable, load, replace
from trioetcd.cli.cert.issuing import (
    MEMBER_NAME,
    Period,
    browser_bundle,
    is_authority,
    is_signed_by,
    new_authority,
    new_key,
)
from trioetcd.cli.cert.permitted_names import PermittedNames
from trioetcd.cli.ctl.output.tables import table
from trioetcd.cli.files.errors import explained
from trioetcd.net.tls.names import parse_address
from trioetcd.tools.output_file import output_file
from trioetcd.util import file_checks
from trioetcd.util.terminal import escape_line

_CA_DAYS: Final = 3650
_LEAF_DAYS: Final = 365
_LOOPBACK: Final = ("localhost", "127.0.0.1", "::1")
_FILE_NAME: Final = re.compile(r"\w[\w.@-]{0,199}", re.ASCII)
_HOST_NAME: Final = re.compile(r"(\*\.)?(\w[\w-]{0,62}\.)*(?!\d+$)\w[\w-]{0,62}", re.ASCII)
_COMMON_NAME_BYTES_MAX: Final = 64  # RFC 5280, appendix A

_directory: Final = click.option(
    "--dir",
    "directory",
    type=click.Path(file_okay=False, path_type=Path),
    default=str(DEFAULT_PATH),
    show_default=True,
    callback=lambda _context, _option, path: CertificateDirectory(path),
    help="Directory of the CA and the certificates.",
)
_name: Final = click.option("--name", help="Name of the files, without .pem and .key.")


def _days[F: Callable[..., Any]](default: int) -> Callable[[F], F]:
    return click.option(
        "--days",
        "period",
        type=click.IntRange(1, 36_500),
        default=default,
        show_default=True,
        callback=lambda _context, _option, days: Period(_now(), days),
        help="Validity in days.",
    )


@click.group()
def cert() -> None:
    """Create, list and renew TLS certificates.

    The files are in PEM format, and also work with etcd, etcdctl and curl. Only their owner can read the keys.
    """


@cert.command("ca")
@_directory
@_days(_CA_DAYS)
@explained()
def create_ca(directory: CertificateDirectory, period: Period) -> None:
    """Create a certificate authority (CA).

    Keys are ECDSA P-256, and no command overwrites one. To get a new key, move the .key and .pem files away, and create
    the certificate again. No certificate outlasts its CA.

    Every member and client needs ca.pem. Keep ca.key secret: only these commands need it.
    """
    authority = new_authority(period)
    directory.create("ca", *authority)
    _report(directory, "Created", directory.ca_file, authority.certificate, period)


@cert.command("member")
@click.argument("hosts", nargs=-1, required=True)
@_name
@_directory
@_days(_LEAF_DAYS)
@explained()
def create_member(hosts: Sequence[str], name: str | None, directory: CertificateDirectory, period: Period) -> None:
    """Create a member's certificate and key.

    HOSTS are the DNS names and IP addresses in the member's URLs. localhost is added, unless the CA's name constraints
    forbid it. The files are named after the first host. Use them for both client and peer connections.

    If the CA also signs other servers, start every member with --peer-cert-allowed-cn trioetcd-member. Otherwise their
    certificates are accepted on the peer port, where they bypass all permissions.
    """
    names = [*map(_general_name, hosts)]
    name = _file_name(directory, str(names[0].value).replace(":", "_").replace("*", "_") if name is None else name)
    authority = directory.authority(period.now)
    permitted = PermittedNames(authority.certificate, load(directory.ca_file))
    if violation := permitted.violation(names):
        raise click.ClickException(escape_line(f"{violation}; choose another host name or CA"))
    omitted = [host for host in _LOOPBACK if permitted.violation([_general_name(host)])]
    names += [_general_name(host) for host in _LOOPBACK if host not in omitted]
    key = new_key()
    certificate = authority.issue_member(key.public_key(), list(dict.fromkeys(names)), period)
    directory.create(name, certificate, key)
    _report(directory, "Created", directory.path / f"{name}.pem", certificate, period)
    if omitted:
        click.echo(f"It is not valid for {', '.join(omitted)}, which the CA's name constraints forbid.", err=True)


@cert.command("client")
@click.argument("user")
@_name
@_directory
@_days(_LEAF_DAYS)
@explained()
def create_client(user: str, name: str | None, directory: CertificateDirectory, period: Period) -> None:
    """Create a client's certificate and key.

    If members run with --client-cert-auth and authentication is enabled, the client has the permissions of USER. An
    empty USER, with --name, gives a certificate without a user, as `grpc-proxy --cert` needs.
    """
    if user == MEMBER_NAME:
        raise click.UsageError(f"{MEMBER_NAME} is reserved for members; choose another user name")
    if not user.isprintable() or len(user.encode()) > _COMMON_NAME_BYTES_MAX or not (user or name):
        raise click.UsageError(f"invalid user {user!r}; expected 1 to {_COMMON_NAME_BYTES_MAX} bytes of printable text")
    name = _file_name(directory, user if name is None else name)
    key = new_key()
    certificate = directory.authority(period.now).issue_client(key.public_key(), user, period)
    directory.create(name, certificate, key)
    _report(directory, "Created", directory.path / f"{name}.pem", certificate, period)


@cert.command("browser")
@click.argument("name")
@_directory
@explained()
def export_for_browser(name: str, directory: CertificateDirectory) -> None:
    """Package a client's certificate for a browser.

    Writes NAME.pem and NAME.key to NAME.p12, and prints the random password that protects it. Repeat this after a
    renewal.
    """
    name = _existing_name(directory, name)
    password, path = secrets.token_hex(12), directory.path / f"{name}.p12"
    bundle = browser_bundle(name, *directory.client(name, _now()), password)
    with output_file(path) as file:
        file.write(bundle)
    click.echo(escape_line(f"Created {path}. Import it into your browser as your own certificate."))
    click.echo(f"Password: {password}")


@cert.command("list")
@_directory
@explained()
def list_certificates(directory: CertificateDirectory) -> None:
    """List the certificates and when they expire."""
    files = [*filter(file_checks.exists, [directory.ca_file]), *directory.certificate_files()]
    if not files:
        raise click.ClickException(f"{directory.path} contains no certificates; expected files named *.pem")
    now = _now()
    rows = [
        [file.name, _common_name(one.subject), _hosts(one), _common_name(one.issuer), _expiry(one, now)]
        for file in files
        for one in load(file)
    ]
    click.echo(table(["file", "common name", "hosts", "signed by", "expires"], rows))


@cert.command("renew")
@click.argument("names", nargs=-1)
@_directory
@_days(_LEAF_DAYS)
@explained()
def renew(names: Sequence[str], directory: CertificateDirectory, period: Period) -> None:
    """Renew member and client certificates.

    Renews NAME.pem for each of NAMES, or else all certificates. The keys do not change, so install only the new .pem
    files. Members load them without a restart.
    """
    authority, trusted = directory.authority(period.now), load(directory.ca_file)
    files = [directory.path / f"{_existing_name(directory, name)}.pem" for name in names]
    leaves = {file: load(file)[0] for file in files or directory.certificate_files()}
    if not leaves:
        raise click.ClickException(f"{directory.path} contains no member or client certificates")
    for file, old in leaves.items():
        check_replaceable(file)
        # Signing a file only because it is in the directory would make the cluster trust an unknown key.
        if is_authority(old) or not is_signed_by(old, trusted):
            raise click.ClickException(
                f"{file} is not a member or client certificate signed by a CA in {directory.ca_file}; "
                "move it away, or name the certificates to renew"
            )
        if violation := PermittedNames(authority.certificate, trusted).violation(_alternative_names(old)):
            raise click.ClickException(escape_line(f"{violation}; move {file} and its key away, and create them again"))
    for file, old in leaves.items():
        new = authority.renew(old, period)
        chain = load(file)[1:] if is_signed_by(old, [authority.certificate]) else []  # a new CA does not need it
        replace(file, [new, *chain])
        _report(directory, "Renewed", file, new, period)
        if file_checks.status_of(
            bundle := file.with_suffix(".p12"), follow_symlinks=False
        ):  # its target may be private
            click.echo(escape_line(f"{bundle} still holds the old certificate; {_how_to_bundle(directory, bundle)}."))


@cert.command("rotate-ca")
@_directory
@_days(_CA_DAYS)
@explained()
def rotate_ca(directory: CertificateDirectory, period: Period) -> None:
    """Start replacing the CA.

    Adds a new CA to ca.pem, and signs with it from now on. The previous key is kept as ca-previous.key.
    """
    authority = new_authority(period)
    directory.add_authority(authority)
    _report(directory, "Added a new CA to", directory.ca_file, authority.certificate, period)
    click.echo(escape_line(f"Install this file on every member and client, and then run {directory.command('renew')}."))


@cert.command("retire-ca")
@_directory
@explained()
def retire_ca(directory: CertificateDirectory) -> None:
    """Finish replacing the CA.

    Removes all but the current CA from ca.pem, and deletes ca-previous.key. First install the renewed certificates on
    every member and client.
    """
    for retired in directory.retire_authorities():
        click.echo(escape_line(f"Removed {_common_name(retired.subject)} from {directory.ca_file}."))
    click.echo(escape_line(f"Install {directory.ca_file} on every member and client."))
    for bundle in file_checks.matching(directory.path, "*.p12"):  # it is encrypted with a password that is not stored
        click.echo(
            escape_line(f"If {bundle} predates the renewal, it is invalid; {_how_to_bundle(directory, bundle)}.")
        )


def _how_to_bundle(directory: CertificateDirectory, bundle: Path) -> str:
    return f"run {directory.command(f'browser {bundle.stem}')}, and import the new file into your browser"


def _now() -> datetime:
    return datetime.now(UTC)


def _file_name(directory: CertificateDirectory, name: str) -> str:
    if name.lower() in ("ca", "ca-previous"):
        raise click.UsageError(
            f"the file name {name!r} is reserved for the CA, which {directory.command('rotate-ca')} replaces"
        )
    if not _FILE_NAME.fullmatch(name):
        raise click.UsageError(
            f"{name!r} cannot be used as a file name; expected letters, digits and _.@- "
            "(when creating a certificate, --name sets it)"
        )
    return name


def _existing_name(directory: CertificateDirectory, name: str) -> str:
    """Accept a certificate's name, which may itself end in `.pem`, or the name of its file."""
    return _file_name(
        directory, name if file_checks.exists(directory.path / f"{name}.pem") else name.removesuffix(".pem")
    )


def _general_name(host: str) -> x509.GeneralName:
    if (address := parse_address(host)) is not None:
        if address.is_unspecified:
            raise click.UsageError(f"{host} is only a listen address; expected the address that others connect to")
        return x509.IPAddress(address)
    name = host.lower().removesuffix(".")
    if len(name) > 253 or not _HOST_NAME.fullmatch(name):
        raise click.UsageError(
            f"invalid host {host!r}; expected an IP address or an ASCII DNS name, without a scheme or port. "
            "Separate hosts with spaces"
        )
    return x509.DNSName(name)


def _report(
    directory: CertificateDirectory, action: str, file: Path, certificate: x509.Certificate, period: Period
) -> None:
    end = certificate.not_valid_after_utc
    click.echo(escape_line(f"{action} {file}, valid until {end:%Y-%m-%d}."))
    if end < period.end:
        warning = f"Warning: the CA expires on that day; replace it with {directory.command('rotate-ca')}."
        click.echo(escape_line(warning), err=True)


def _common_name(name: x509.Name) -> str:
    return ", ".join(str(one.value) for one in name.get_attributes_for_oid(NameOID.COMMON_NAME))


def _alternative_names(certificate: x509.Certificate) -> list[x509.GeneralName]:
    lists = (one.value for one in certificate.extensions if isinstance(one.value, x509.SubjectAlternativeName))
    return [name for names in lists for name in names]


def _hosts(certificate: x509.Certificate) -> str:
    """List the subject alternative names. Loopback is implied unless there is no other."""
    hosts = [str(name.value) for name in _alternative_names(certificate)]
    return " ".join([host for host in hosts if host not in _LOOPBACK] or hosts)


def _expiry(certificate: x509.Certificate, now: datetime) -> str:
    end = certificate.not_valid_after_utc
    return f"{end:%Y-%m-%d} ({'EXPIRED' if end <= now else f'{(end - now).days} days'})"
