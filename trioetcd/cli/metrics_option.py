"""The flag that starts `status_server.py`. It is separate, because a command's help must not load that server."""

from collections.abc import Sequence

import click

from trioetcd.config import ConfigError, Url, parse_urls


def _urls(_: click.Context, __: click.Parameter, text: str | None) -> Sequence[Url]:
    try:
        urls = parse_urls(text) if text else ()
    except ConfigError as error:
        raise click.BadParameter(str(error)) from error
    if any(url.is_secure for url in urls):
        raise click.BadParameter("TLS is not supported here; use an http or unix URL")
    return urls


metrics_option = click.option(
    "--listen-metrics-urls",
    "metrics_urls",
    callback=_urls,
    help="Comma-separated URLs that serve /metrics and /health.",
)
