"""The `trioetcd cert` commands."""

import secrets
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, Final

import click
from cryptography import x509
from cryptography.x509.oid import NameOID

from trioetcd.cli.ctl.output.tables import table
from trioetcd.cli.files.errors import explained
from trioetcd.tools.certificates import operations
from trioetcd.tools.certificates.directory import DEFAULT_PATH, CertificateDirectory, load
from trioetcd.tools.certificates.issuing import (
    Period,
    browser_bundle,
    new_authority,
)
from trioetcd.tools.errors import InvalidInput, ToolFailed
from trioetcd.tools.output_file import output_file
from trioetcd.util import file_checks
from trioetcd.util.terminal import escape_line

_CA_DAYS: Final = 3650
_LEAF_DAYS: Final = 365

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


@contextmanager
def _explained() -> Iterator[None]:
    """An invalid name is a usage error."""
    with explained():
        try:
            yield
        except InvalidInput as error:
            raise click.UsageError(str(error)) from error
        except ToolFailed as error:
            raise click.ClickException(str(error)) from error


@click.group()
def cert() -> None:
    """Create, list and renew TLS certificates.

    The files are in PEM format, and also work with etcd, etcdctl and curl. Only their owner can read the keys.
    """


@cert.command("ca")
@_directory
@_days(_CA_DAYS)
@_explained()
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
@_explained()
def create_member(hosts: Sequence[str], name: str | None, directory: CertificateDirectory, period: Period) -> None:
    """Create a member's certificate and key.

    HOSTS are the DNS names and IP addresses in the member's URLs. localhost is added, unless the CA's name constraints
    forbid it. The files are named after the first host. Use them for both client and peer connections.

    If the CA also signs other servers, start every member with --peer-cert-allowed-cn trioetcd-member. Otherwise their
    certificates are accepted on the peer port, where they bypass all permissions.
    """
    file, certificate, omitted = operations.create_member(directory, hosts, name, period)
    _report(directory, "Created", file, certificate, period)
    if omitted:
        click.echo(f"It is not valid for {', '.join(omitted)}, which the CA's name constraints forbid.", err=True)


@cert.command("client")
@click.argument("user")
@_name
@_directory
@_days(_LEAF_DAYS)
@_explained()
def create_client(user: str, name: str | None, directory: CertificateDirectory, period: Period) -> None:
    """Create a client's certificate and key.

    If members run with --client-cert-auth and authentication is enabled, the client has the permissions of USER. An
    empty USER, with --name, gives a certificate without a user, as `grpc-proxy --cert` needs.
    """
    file, certificate = operations.create_client(directory, user, name, period)
    _report(directory, "Created", file, certificate, period)


@cert.command("browser")
@click.argument("name")
@_directory
@_explained()
def export_for_browser(name: str, directory: CertificateDirectory) -> None:
    """Package a client's certificate for a browser.

    Writes NAME.pem and NAME.key to NAME.p12, and prints the random password that protects it. Repeat this after a
    renewal.
    """
    name = operations.existing_name(directory, name)
    password, path = secrets.token_hex(12), directory.path / f"{name}.p12"
    bundle = browser_bundle(name, *directory.client(name, _now()), password)
    with output_file(path) as file:
        file.write(bundle)
    click.echo(escape_line(f"Created {path}. Import it into your browser as your own certificate."))
    click.echo(f"Password: {password}")


@cert.command("list")
@_directory
@_explained()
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
@_explained()
def renew(names: Sequence[str], directory: CertificateDirectory, period: Period) -> None:
    """Renew member and client certificates.

    Renews NAME.pem for each of NAMES, or else all certificates. The keys do not change, so install only the new .pem
    files. Members load them without a restart.
    """
    for file, new in operations.renew(directory, names, period):
        _report(directory, "Renewed", file, new, period)
        if file_checks.status_of(
            bundle := file.with_suffix(".p12"), follow_symlinks=False
        ):  # its target may be private
            click.echo(escape_line(f"{bundle} still holds the old certificate; {_how_to_bundle(directory, bundle)}."))


@cert.command("rotate-ca")
@_directory
@_days(_CA_DAYS)
@_explained()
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
@_explained()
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


def _hosts(certificate: x509.Certificate) -> str:
    """List the subject alternative names. Loopback is implied unless there is no other."""
    hosts = [str(name.value) for name in operations.alternative_names(certificate)]
    return " ".join([host for host in hosts if host not in operations.LOOPBACK] or hosts)


def _expiry(certificate: x509.Certificate, now: datetime) -> str:
    end = certificate.not_valid_after_utc
    return f"{end:%Y-%m-%d} ({'EXPIRED' if end <= now else f'{(end - now).days} days'})"
