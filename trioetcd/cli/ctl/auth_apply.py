"""`auth apply`: reads the file, and sends and prints the changes that `tools/accounts/` plans for it."""

import os
import ssl
from collections.abc import Sequence
from pathlib import Path

import click

from trioetcd.cli.ctl.command import Invocation
from trioetcd.cli.ctl.settings import Settings
from trioetcd.cli.ctl.text_input import read_document
from trioetcd.cli.input_file import rereadable
from trioetcd.client import Client
from trioetcd.tools.accounts.changes import Change
from trioetcd.tools.accounts.file_format import Login, parse_accounts
from trioetcd.tools.accounts.preparation import Operator, prepare, read_password
from trioetcd.util import file_checks


async def apply(call: Invocation, path: Path, *, is_dry_run: bool, prunes: bool, updates_passwords: bool) -> None:
    with call.outside_timeout():
        file = parse_accounts(read_document(path))
    folder = path.parent if file_checks.is_file(path) else Path()  # a pipe is in no useful folder

    def password_of(login: Login) -> str:
        with call.outside_timeout():
            return read_password(login, folder, os.environ)

    settings = call.settings
    changes = await prepare(
        call.client,
        file,
        Operator(caller_name(settings), has_password=bool(settings.credentials), has_token=bool(settings.token)),
        prunes=prunes,
        updates_passwords=updates_passwords,
        password_of=password_of,
        warn=_warn,
    )
    if not changes:
        click.echo("no changes", err=True)
    elif is_dry_run:
        click.echo("\n".join(change.text for change in changes))
        click.echo(f"would make {_count(len(changes))}", err=True)
    else:
        await _send(call.client, changes)
        click.echo(f"made {_count(len(changes))}", err=True)


def caller_name(settings: Settings) -> str | None:
    """Return the user that the token, the password or the certificate names, in the server's order of precedence.

    No RPC returns that.
    """
    if settings.token:
        return _token_user(settings.token)
    if settings.credentials is not None:
        return settings.credentials[0]
    return _common_name(Path(settings.certificate)) if settings.certificate else None


def _token_user(token: str) -> str | None:
    import jwt  # noqa: PLC0415 # slow, and rarely needed

    try:
        name = jwt.decode(token, options={"verify_signature": False}).get("username")  # the server has verified it
    except jwt.InvalidTokenError:  # a simple token does not name its user
        return None
    return name if isinstance(name, str) else None


def _common_name(path: Path) -> str | None:
    from trioetcd.config.tls import NamedFile  # noqa: PLC0415 # as above
    from trioetcd.net.tls.certificate import parse_certificate  # noqa: PLC0415
    from trioetcd.net.tls.files import BadFile, read_certificates  # noqa: PLC0415

    try:
        leaf, *_ = read_certificates(NamedFile("--cert", rereadable(path, in_memory=True)), Path.read_bytes)
    except BadFile:  # the connection has not needed it, so it has no TLS
        return None
    return parse_certificate(ssl.PEM_cert_to_DER_cert(leaf)).common_name


async def _send(client: Client, changes: Sequence[Change]) -> None:
    done = 0
    try:
        for change in changes:
            await client.call(change.request)
            done += 1
            click.echo(change.text)
    finally:
        if done < len(changes):
            click.echo(
                f"stopped after {done:,} of {_count(len(changes))}, at `{changes[done].text}`; "
                "run the command again to complete them",
                err=True,
            )


def _count(changes: int) -> str:
    return f"{changes:,} change{'' if changes == 1 else 's'}"


def _warn(text: str) -> None:
    click.echo(f"Warning: {text}", err=True)
