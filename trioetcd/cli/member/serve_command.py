"""Options and help of `trioetcd serve`. The server is imported only when the command runs."""

from typing import Any

import click

from trioetcd.cli.main import print_version
from trioetcd.cli.options import ServeCommand, given_flags
from trioetcd.util import gc_tuning as garbage


@click.command(cls=ServeCommand)
@click.option(
    "--version", "-version", is_flag=True, is_eager=True, expose_value=False, hidden=True, callback=print_version
)
@click.pass_context
def serve(context: click.Context, /, **parameters: Any) -> None:
    """Run one member.

    Flags have the same names and meanings as in etcd, and take one or two dashes. Each can also be set in the
    environment, for example TRIOETCD_NAME or ETCD_NAME for --name. Flags take precedence.
    """
    with garbage.paused():
        from trioetcd.cli.member.serve import serve_production  # noqa: PLC0415 # it loads Trio, which help does not need

        context.exit(serve_production(given_flags(parameters)))
