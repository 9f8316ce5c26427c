"""The destination and key options that `backup` and `snapshot save` share."""

import os
import re
import shlex
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from importlib.util import find_spec
from pathlib import Path

import click

from trioetcd.tools.backup.stores import Cipher, Store
from trioetcd.tools.backup.stores.aws_variables import clean_variables
from trioetcd.tools.backup.stores.directory import Directory


def is_url(location: str) -> bool:
    return re.match(r"s3:|[A-Za-z][A-Za-z0-9+]*://", location) is not None  # a mistyped URL is not a directory


def open_store(location: str) -> Store:
    """Return the store at a path or URL. Raises `OSError` if the S3 configuration is invalid."""
    if not location:  # usually an unset variable
        raise click.UsageError("the location is empty; expected a directory or s3://BUCKET/PATH")
    if not is_url(location):
        return Directory(Path(location))
    if not re.fullmatch(r"s3://[\w.-]+(/.*)?", location, re.ASCII):
        raise click.UsageError("the only supported URLs are s3://BUCKET and s3://BUCKET/PATH")
    with _backup_extra("S3"):
        from trioetcd.tools.backup.stores.bucket import Bucket  # noqa: PLC0415 # optional
    try:
        clean_variables(os.environ)
    except ValueError as error:
        raise click.ClickException(str(error)) from error
    # The AWS SDKs read this variable too. It is for servers that reject checksum headers.
    calculation = os.environ.get("AWS_REQUEST_CHECKSUM_CALCULATION", "")
    return Bucket(location, sends_checksums=calculation.lower() != "when_required")


@contextmanager
def _backup_extra(feature: str) -> Iterator[None]:
    try:
        yield
    except ModuleNotFoundError as error:
        # The `pip` on PATH may belong to another environment, and would look for trioetcd in the package index.
        package = str(error.name).partition(".")[0]
        pip, uv = [sys.executable, "-m", "pip", "install"], ["uv", "pip", "install", "--python", sys.executable]
        command = shlex.join([*(pip if find_spec("pip") else uv), package])
        raise click.ClickException(f"{feature} needs {package}, from trioetcd[backup]: run `{command}`") from error


def _recipients(_: click.Context, __: click.Parameter, keys: tuple[str, ...]) -> Cipher | None:
    if not keys:
        return None
    with _backup_extra("Encryption"):
        from trioetcd.tools.backup.stores.encryption import encrypt_to  # noqa: PLC0415 # optional
    try:
        return encrypt_to(keys)
    except ValueError as error:
        raise click.BadParameter(str(error)) from error


def _identities(_: click.Context, __: click.Parameter, files: tuple[Path, ...]) -> Cipher | None:
    if not files:
        return None
    with _backup_extra("Decryption"):
        from trioetcd.tools.backup.stores.encryption import decrypt_with  # noqa: PLC0415 # optional
    try:
        return decrypt_with(files)
    except (OSError, ValueError) as error:
        raise click.BadParameter(str(error)) from error


recipient_option = click.option(
    "--recipient",
    "encrypt",
    metavar="KEY",
    multiple=True,
    callback=_recipients,
    help="Encrypt to this age public key. May be repeated.",
)
identity_option = click.option(
    "--identity",
    "decrypt",
    type=click.Path(path_type=Path, dir_okay=False),
    multiple=True,
    callback=_identities,
    help="Decrypt with the age private keys in this file. May be repeated.",
)
