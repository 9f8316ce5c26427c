"""The global options of client commands, with etcdctl's names, defaults and environment variables.

A flag overrides its `ETCDCTL_*` variable, whereas etcdctl rejects setting both.
"""

from __future__ import annotations  # noqa: TID251 # annotations name types that only checkers import

import shlex
import sys
from dataclasses import dataclass, field, replace
from difflib import get_close_matches
from math import inf
from typing import TYPE_CHECKING, Any, Final

import click
from click.core import ParameterSource

from trioetcd.cli.client_tls import client_tls
from trioetcd.cli.ctl.arguments import CtlCommand, OneOf, Unreadable, is_etcdctl
from trioetcd.cli.ctl.exits import Exit, Refusal, bad_arguments
from trioetcd.cli.ctl.stdin import read_password
from trioetcd.cli.foreign_flags import write_out_remedy
from trioetcd.cli.leading import LeadingOption, defer_unknown, take_leading
from trioetcd.util.go_values import duration_seconds

if TYPE_CHECKING:
    from trioetcd.client import Tls


FORMATS: Final = OneOf("unsupported output format {}", ("simple", "json", "fields", "table", "protobuf"))
_PREFIX: Final = "global_"


class Duration(click.ParamType[float]):
    """A Go duration such as `5s`, `1m30s` or `500ms`, converted to seconds."""

    name = "duration"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> float:
        if isinstance(value, float):
            return value
        try:
            return duration_seconds(str(value).strip())
        except ValueError as error:
            self.fail(str(error), param, ctx)


@dataclass(frozen=True, kw_only=True)
class Settings:
    """The values of the common options."""

    endpoints: tuple[str, ...]
    command_seconds: float | None
    """The value of --command-timeout, or None if it was not set."""
    dial_seconds: float
    write_out: str
    is_write_out_default: bool = False
    is_hex: bool
    credentials: tuple[str, str] | None = field(repr=False)
    tls: Tls | None = None
    certificate: str = ""
    """The value of --cert."""
    token: str = field(default="", repr=False)
    """An existing auth token to use instead of `credentials`."""
    srv: tuple[str, str] | None = None
    """The domain and service name suffix for SRV discovery."""
    takes_insecure_srv: bool = True
    uses_proxy: bool = False
    login_flags: tuple[str, ...] = ()
    """The TLS, proxy and user flags on the command line, without any password."""

    COMMAND_SECONDS = 5.0

    @property
    def short_command_seconds(self) -> float:
        """The value of --command-timeout, or its default."""
        return self.command_seconds or self.COMMAND_SECONDS

    def without_login(self) -> Settings:
        return replace(self, credentials=None, token="")

    def exposes_login(self, url: str) -> bool:
        """Return True if the login is meant for TLS endpoints only, and `url`, which a member advertises, has none."""
        from trioetcd.client.transport.endpoints import adoptable, parse_endpoint  # noqa: PLC0415 # keeps startup fast

        scheme = "http" if self.tls is None else "https"
        *given, advertised = (parse_endpoint(one, scheme=scheme) for one in (*self.endpoints, url))
        return bool(self.credentials or self.token) and not adoptable(given, [advertised])

    def command_line(self, *words: str) -> str:
        """Format a command for a message. Without these connection flags, it could act on another cluster."""
        return shlex.join(["trioetcd", *words, f"--endpoints={','.join(self.endpoints)}", *self.login_flags])


def _option(*names: str, **settings: Any) -> LeadingOption:
    long = next(name for name in names if name.startswith("--"))
    attribute = long[2:].replace("-", "_")
    variable = f"ETCDCTL_{attribute.upper()}"
    settings.setdefault("show_default", True)
    return LeadingOption([*names, f"{_PREFIX}{attribute}"], envvar=variable, **settings)


OPTIONS: Final = (
    _option("--endpoints", default="127.0.0.1:2379", help="Comma-separated endpoints (HOST:PORT or URL)."),
    _option(
        "-w",
        "--write-out",
        default="simple",
        type=FORMATS,
        help="Output format.",
    ),
    _option("--hex", is_flag=True, help="Print bytes as \\xNN and IDs in hexadecimal."),
    _option("--command-timeout", default="5s", type=Duration(), help="Timeout for short-running commands."),
    _option("--dial-timeout", default="2s", type=Duration(), help="Connection timeout; 0 means none."),
    _option("--user", default="", help="NAME[:PASSWORD]. Prompts if no password is given."),
    _option("--password", default="", help="Password for --user."),
    _option("--auth-jwt-token", default="", help="Auth token to use instead of --user."),
    _option("-d", "--discovery-srv", default="", help="Discover endpoints from the SRV records of this domain."),
    _option("--discovery-srv-name", default="", help="Suffix of the SRV service name."),
    _option("--insecure-discovery", type=bool, default=True, help="Accept discovered endpoints that do not use TLS."),
    _option("--cacert", default="", help="CA bundle for verifying servers (PEM)."),
    _option("--cert", default="", help="Client certificate (PEM)."),
    _option("--key", default="", help="Private key for --cert (PEM)."),
    _option("--insecure-skip-tls-verify", is_flag=True, help="Do not verify the server's certificate."),
    _option("--insecure-transport", type=bool, default=True, help="If false, use TLS for endpoints without a scheme."),
    _option(
        "--use-proxy",
        type=bool,
        default=is_etcdctl,
        show_default="only as etcdctl",
        help="Obey HTTPS_PROXY and NO_PROXY.",
    ),
    # Accepted and ignored: these configure Go's gRPC client.
    _option("--keepalive-time", default="2s", type=Duration(), hidden=True),
    _option("--keepalive-timeout", default="6s", type=Duration(), hidden=True),
    _option("--max-request-bytes", type=int, default=0, hidden=True),
    _option("--max-recv-bytes", type=int, default=0, hidden=True),
    _option("--debug", is_flag=True, hidden=True),
)


class CtlGroup(click.Group):
    """A command group that accepts options before the subcommand, and prints its help if there is none."""

    command_class = CtlCommand
    leading: tuple[LeadingOption, ...] = OPTIONS

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        try:
            args = take_leading(ctx, defer_unknown(ctx, args, self.leading), self.leading)
        except click.NoSuchOption as error:
            if remedy := write_out_remedy(error.option_name, self.leading, args):
                raise click.UsageError(f"unknown flag: {error.option_name}; {remedy}", ctx) from error
            raise
        if not args and not ctx.resilient_parsing:  # resilient parsing means shell completion
            click.echo(ctx.get_help())
            ctx.exit()
        return super().parse_args(ctx, args)

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        """Reject an unknown subcommand. etcdctl prints its help and exits with 0 instead."""
        if self.get_command(ctx, args[0]) is None:
            suggestion = get_close_matches(args[0], self.commands, n=1)
            hint = f" Did you mean {suggestion[0]!r}?" if suggestion else ""
            raise Unreadable(f"No such command {args[0]!r}.{hint}", Exit.ERROR, ctx)
        return super().resolve_command(ctx, args)


def take_settings(arguments: dict[str, Any]) -> Settings:
    """Remove the global options from a command's arguments and return them as `Settings`."""
    given = {name.removeprefix(_PREFIX): arguments.pop(name) for name in [*arguments] if name.startswith(_PREFIX)}
    context = click.get_current_context()
    defaults = {name for name in given if context.get_parameter_source(_PREFIX + name) is ParameterSource.DEFAULT}
    endpoints, in_urls = _endpoints(given["endpoints"])
    # A token takes precedence, so prompting for a password would only consume a line of the command's input.
    credentials = None if given["auth_jwt_token"] else credentials_of(given["user"], given["password"]) or in_urls
    typed = {
        name: given[name]
        for name in ("cacert", "cert", "key", "insecure_skip_tls_verify", "insecure_transport", "use_proxy")
        if context.get_parameter_source(_PREFIX + name) is ParameterSource.COMMANDLINE
    }
    if credentials is not None and context.get_parameter_source(f"{_PREFIX}user") is not ParameterSource.ENVIRONMENT:
        typed["user"] = credentials[0]
    return Settings(
        endpoints=endpoints,
        command_seconds=None if "command_timeout" in defaults else given["command_timeout"],
        dial_seconds=given["dial_timeout"] or inf,
        write_out=given["write_out"],
        is_write_out_default="write_out" in defaults,
        is_hex=given["hex"],
        credentials=credentials,
        tls=tls_of(
            given["cacert"],
            given["cert"],
            given["key"],
            skips_verify=given["insecure_skip_tls_verify"],
            is_clear=given["insecure_transport"],
        ),
        certificate=given["cert"],
        token=given["auth_jwt_token"],
        srv=(given["discovery_srv"], given["discovery_srv_name"]) if given["discovery_srv"] else None,
        takes_insecure_srv=given["insecure_discovery"],
        uses_proxy=given["use_proxy"],
        login_flags=tuple(f"--{name.replace('_', '-')}={value}" for name, value in typed.items()),
    )


def _endpoints(text: str) -> tuple[tuple[str, ...], tuple[str, str] | None]:
    """Return the endpoints apart from any `USER:PASSWORD@` in them, because commands print endpoints."""
    from trioetcd.client.transport.endpoints import split_endpoints  # noqa: PLC0415 # keeps startup fast

    endpoints, credentials = split_endpoints(text)
    if not endpoints:
        raise Refusal("no available endpoints: --endpoints is empty", Exit.BAD_CONNECTION)
    return tuple(endpoints), credentials


def prompt_password(prompt: str) -> str:
    """Prompt for a password, or read a line from standard input if it is not a terminal."""
    if sys.stdin.isatty():
        typed: str = click.prompt(prompt, hide_input=True, err=True)
        return typed
    if (password := read_password()) is None:
        raise bad_arguments(f"{prompt}: reached the end of standard input without reading a password")
    return password


def credentials_of(user: str, password: str, *, prompt: str = "Password") -> tuple[str, str] | None:
    """Return the user and password, or None if `user` is empty. Prompt for a missing password."""
    if not user:
        return None
    if password:
        return user, password
    name, colon, inline = user.partition(":")
    return (name, inline) if colon else (user, prompt_password(prompt))


def tls_of(ca: str, cert: str, key: str, *, skips_verify: bool = False, is_clear: bool = True) -> Tls | None:
    """Like `client_tls`, but raise `Refusal`."""
    try:
        return client_tls(ca, cert, key, skips_verify=skips_verify, is_clear=is_clear)
    except ValueError as error:
        raise bad_arguments(str(error)) from error
