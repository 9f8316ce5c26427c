"""Options and help of `trioetcd join`."""

from typing import Any, Final

import click

from trioetcd.cli.ctl.settings import OPTIONS
from trioetcd.cli.options import ServeCommand, given_flags
from trioetcd.util import gc_tuning as garbage

_CONNECTION: Final = {"--user", "--password", "--cacert", "--cert", "--key", "--insecure-skip-tls-verify"}
_OPTIONS: Final = [option for option in OPTIONS if _CONNECTION.intersection(option.opts)]


class _JoinCommand(ServeCommand):
    """Accepts the `serve` flags plus client options for connecting to the cluster."""

    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        with formatter.section("The cluster to join"):
            formatter.write_dl([record for one in _OPTIONS if (record := one.get_help_record(ctx)) is not None])
        super().format_options(ctx, formatter)


@click.command(cls=_JoinCommand, params=[*_OPTIONS])
@click.argument("cluster", metavar="URL")
@click.pass_context
def join(context: click.Context, /, cluster: str, **parameters: Any) -> None:
    """Run a member that joins the existing cluster at the client URL.

    The member is added as a learner and promoted once it has caught up. All `trioetcd serve` flags are accepted, and
    --initial-cluster is fetched from the cluster. Restart the member with the same command, because `trioetcd serve`
    would create an empty cluster if the data directory were lost.

    Without --cacert and --cert, an https URL is reached with --trusted-ca-file and the member's own certificate. If
    authentication is enabled, pass the credentials of a user with the root role.
    """
    with garbage.paused():
        from trioetcd.cli.member.join import join_production  # noqa: PLC0415 # it loads Trio, which help does not need

        options = {str(option.name): parameters[str(option.name)] for option in _OPTIONS}
        context.exit(join_production(cluster.split(","), options, given_flags(parameters)))
