"""Options and help of `trioetcd config`."""

import os
from typing import Any

import click

from trioetcd.cli.options import ServeCommand, given_flags


@click.group()
def config() -> None:
    """Inspect a member's configuration."""


@config.command(cls=ServeCommand)
@click.pass_context
def show(context: click.Context, /, **parameters: Any) -> None:
    """Print the effective settings and their sources.

    Reads the same flags, environment variables and configuration file as `trioetcd serve`. The output can be used with
    --config-file, but omits passwords. If the configuration is invalid, errors are printed to standard error and the
    exit code is 1.
    """
    from trioetcd.cli.member.config_listing import write_configuration  # noqa: PLC0415 # keeps --help fast

    context.exit(write_configuration(given_flags(parameters), os.environ))
