"""Implements `trioetcd config show`, which prints settings as YAML with their sources as comments."""

import json
import re
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Final

import click

from trioetcd.cli.member.settings import member_settings
from trioetcd.config import ConfigError, StartRefused
from trioetcd.config.build import member_config
from trioetcd.config.client_limits import parse_limits, read_limits_file
from trioetcd.config.flag import Flag
from trioetcd.config.flags import SECTIONS
from trioetcd.config.passwords import hide_in_value
from trioetcd.config.root_password import FLAG as ROOT_PASSWORD_FLAG
from trioetcd.config.root_password import explain_ignored
from trioetcd.config.sources import Settings
from trioetcd.startup.files.first_start import has_log

_PLAIN: Final = re.compile(r"(?!(null|Null|NULL)$)[A-Za-z0-9/._][A-Za-z0-9/._:=+-]*(?<!:)")
"""Matches values that need no quotes in YAML."""
_CHECKPOINT_FLAG: Final = "experimental-enable-lease-checkpoint"
"""An explicit `true` selects a shorter interval than the default does."""


def write_configuration(flags: Mapping[str, str], environment: Mapping[str, str]) -> int:
    """Print the configuration, warnings and errors, and return the exit code."""
    settings = member_settings(flags, environment)
    warnings, problems = settings.warnings, tuple[str, ...]()
    if settings.ignored_root_variable:
        warnings += (explain_ignored(settings.ignored_root_variable),)
    if settings.missing_root_password:
        warnings += (
            f"unless authentication is already on: {settings.missing_root_password}; a new store would be refused",
        )
    try:
        config = member_config(settings, has_log=_may_have_log)
        warnings += config.warnings
        if (path := config.client_limits_file) is not None:
            parse_limits(read_limits_file(path, Path.read_bytes), path)
    except ConfigError as error:
        problems = error.args
    for title, rows in SECTIONS.items():
        click.echo(f"# {title}")
        for line in _lines(rows, settings):
            click.echo(line)
    for warning in warnings:
        click.echo(f"warning: {warning}", err=True)
    for problem in problems:
        click.echo(f"trioetcd: {problem}", err=True)
    return 1 if problems else 0


def _may_have_log(wal_directory: Path) -> bool:
    """This command may run as a user who cannot read the member's data."""
    try:
        return has_log(wal_directory)
    except StartRefused:
        return True


def _lines(rows: tuple[Flag, ...], settings: Settings) -> Iterator[str]:
    for flag in rows:
        if flag.name == "config-file":  # not allowed inside a configuration file
            continue
        text, origin = settings.values[flag.name]
        if hide_in_value(flag, text) != text:
            yield f"# {flag.names[-1]} is secret  # {origin}"
            continue
        if flag.name == "data-dir" and not text:
            text = f"{settings.text('name')}.trioetcd"
        written = text if _PLAIN.fullmatch(text) else json.dumps(text, ensure_ascii=False)
        lacks_password_file = flag.name == ROOT_PASSWORD_FLAG and not text  # a member would warn about an empty value
        must_stay_unset = lacks_password_file or (flag.name == _CHECKPOINT_FLAG and not settings.is_given(flag.name))
        yield f"{'# ' if must_stay_unset else ''}{flag.names[-1]}: {written}  # {origin}"
        if lacks_password_file and (password := settings.initial_root_password) is not None:
            yield f"# root's initial password is secret  # {password.origin}"
