"""Options and help of `trioetcd gateway start`. The flags match etcd's."""

import click

from trioetcd.cli.ctl.settings import Duration
from trioetcd.cli.foreign_flags import ProxyCommand
from trioetcd.cli.leading import FlagsAnywhere


@click.group(cls=FlagsAnywhere)
def gateway() -> None:
    """Forward TCP connections to the members of a cluster."""


@gateway.command("start", cls=ProxyCommand)
@click.option("--endpoints", default="127.0.0.1:2379", show_default=True, help="Comma-separated member addresses.")
@click.option("--listen-addr", default="127.0.0.1:23790", show_default=True, help="Address to listen on.")
@click.option(
    "--retry-delay",
    default="1m",
    show_default=True,
    type=Duration(),
    help="Delay before retrying an unreachable member.",
)
@click.option("--discovery-srv", default="", help="Discover members from the SRV records of this domain.")
@click.option("--discovery-srv-name", default="", help="Suffix of the SRV service name.")
@click.option(
    "--insecure-discovery",
    is_flag=False,  # Go also accepts --insecure-discovery=false
    flag_value="true",
    default=False,
    type=bool,
    help="Accept SRV records of members that do not use TLS.",
)
@click.option("--trusted-ca-file", default="", help="CA bundle for verifying discovered members.")
@click.pass_context
def start(context: click.Context, /, **options: object) -> None:
    """Run the gateway until it is interrupted.

    --discovery-srv looks up _etcd-client-ssl._tcp.DOMAIN, and keeps the members whose certificates it can verify. At
    least one must pass at the start, and the others are used once they do. --insecure-discovery skips that check, and
    also looks up _etcd-client._tcp.DOMAIN. Connections are distributed by the records' priority and weight.
    """
    from trioetcd.cli.proxy.gateway import GatewayOptions, run_gateway  # noqa: PLC0415 # keeps --help fast

    context.exit(run_gateway(GatewayOptions(**options)))  # type: ignore[arg-type] # click has converted the values
