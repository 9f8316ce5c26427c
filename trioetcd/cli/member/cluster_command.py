"""Options and help of `trioetcd cluster`."""

import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final

import click

from trioetcd.cli.options import FlagOption, ServeCommand, given_flags, write_section
from trioetcd.cli.tokens import Token

MEMBERS_MAX: Final = 9


class _ClusterCommand(ServeCommand):
    """Accepts all `serve` flags but omits them from its help."""

    def port_remedy(self, token: Token, args: Sequence[str]) -> str:  # noqa: ARG002 # no flag can replace it here
        return "leave it out, because the members choose free ports and print them"

    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        own = [one for one in self.get_params(ctx) if isinstance(one, click.Option) and not isinstance(one, FlagOption)]
        write_section("Options", own, ctx, formatter)


@click.command(cls=_ClusterCommand)
@click.argument("size", metavar="N", type=click.IntRange(1, MEMBERS_MAX), default=3)
@click.option(
    "--folder",
    type=click.Path(path_type=Path, file_okay=False),
    default=Path("trioetcd-cluster"),
    show_default=True,
    help="Directory for data and logs. Reuse it to restart the same cluster.",
)
@click.pass_context
def cluster(context: click.Context, /, size: int, folder: Path, **parameters: Any) -> None:
    """Run a local development cluster of N members (default: 3) until interrupted.

    Flags of `trioetcd serve` are applied to every member: trioetcd cluster 3 --enable-ui

    If the folder was copied or moved, the command corrects the paths in its configuration files that lead into the
    previous location, which the file trioetcd-location records. It keeps a path to a file that was not copied along,
    unless that path is the original's data or log. It also keeps paths that lead elsewhere, and refuses a copy that
    would share the original's data through such a path or a link. A relative path depends on the working directory, as
    it does for `serve`.
    """
    if sys.platform == "win32":
        raise click.ClickException("members need LevelDB and Unix file APIs; on Windows, use WSL or a container")
    from trioetcd.cli.member.local_cluster import run_cluster  # noqa: PLC0415 # keeps --help fast

    context.exit(run_cluster(size, folder, given_flags(parameters)))
