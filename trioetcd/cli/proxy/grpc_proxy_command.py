"""Options and help of `trioetcd grpc-proxy start`. The flags match etcd's."""

from collections.abc import Callable, Mapping
from typing import Any, Final

import click

from trioetcd.cli.ctl.seconds import Seconds
from trioetcd.cli.ctl.settings import Duration
from trioetcd.cli.foreign_flags import ProxyCommand
from trioetcd.cli.leading import FlagsAnywhere
from trioetcd.config.tls import SELF_SIGNED_YEARS_MAX, TLS_VERSIONS

_SEND_BYTES: Final = 1_572_864
_STREAMS: Final = 2**32 - 1
_TEXTS: Final = (
    ("endpoints", "127.0.0.1:2379", "Comma-separated member addresses (HOST:PORT or URL)."),
    ("listen-addr", "127.0.0.1:23790", "Address to listen on for clients."),
    ("advertise-client-url", "", "Address to return in member lists. Defaults to --listen-addr."),
    ("resolver-prefix", "", "Register under this key prefix, and return all registered proxies in member lists."),
    ("namespace", "", "Prefix to add to all keys."),
    ("discovery-srv", "", "Discover members from the SRV records of this domain."),
    ("discovery-srv-name", "", "Suffix of the SRV service name."),
    ("cacert", "", "CA bundle for verifying the members' certificates."),
    ("cert", "", "Client certificate to present to the members. It must not have a common name."),
    ("key", "", "Private key for --cert."),
    ("cert-file", "", "Server certificate. Enables TLS for clients."),
    ("key-file", "", "Private key for --cert-file."),
    ("trusted-ca-file", "", "Require client certificates signed by this CA bundle."),
    ("client-crl-file", "", "Revocation list for client certificates."),
    ("listen-cipher-suites", "", "Comma-separated TLS 1.2 cipher suites, by their Go names."),
    ("data-dir", "default.proxy", "Directory for the --auto-tls certificate."),
    ("metrics-addr", "", "Additional URL that serves only metrics and health checks."),
    ("cors", "", "Comma-separated origins whose web pages may call this proxy; * allows all."),
)
_SWITCHES: Final = (
    ("auto-tls", "Enable TLS for clients with a self-signed certificate."),
    ("insecure-discovery", "Accept SRV records of members that do not use TLS."),
    ("insecure-skip-tls-verify", "Do not verify the members' certificates."),
    (
        "experimental-serializable-ordering",
        "Prevent serializable reads from returning older revisions than earlier responses.",
    ),
    ("enable-pprof", "Serve CPU profiles for `go tool pprof` at /debug/pprof/."),
    ("debug", "Enable debug logging, which includes every call."),
    ("experimental-enable-grpc-logging", "Same as --debug."),
)
_NUMBERS: Final = (  # the name, the default and the maximum
    ("resolver-ttl", 0, 9_000_000_000, "TTL of the --resolver-prefix registration, in seconds."),
    ("self-signed-cert-validity", 1, SELF_SIGNED_YEARS_MAX, "Validity of the --auto-tls certificate, in years."),
    ("max-send-bytes", _SEND_BYTES, 2**63 - 1, "Maximum request size in bytes; 0 selects the default."),
    ("max-concurrent-streams", _STREAMS, _STREAMS, "Maximum concurrent streams per client connection; 0 is unlimited."),
)
_DURATIONS: Final = (
    ("endpoints-auto-sync-interval", "0s", "Interval for refreshing endpoints from the member list; 0 disables it."),
    ("grpc-keepalive-min-time", "5s", "Minimum interval between pings from a client."),
    ("grpc-keepalive-interval", "2h", "Interval for pinging idle clients; 0 disables it."),
    ("grpc-keepalive-timeout", "20s", "Time to wait for a ping response."),
)
_PINGS: Final = "the proxy automatically pings members that stop responding"
_WITHOUT_EFFECT: Final[Mapping[str, str]] = {
    "dial-keepalive-time": _PINGS,
    "dial-keepalive-timeout": _PINGS,
    "permit-without-stream": _PINGS,
    "max-recv-bytes": "response size is not limited",
}
_REFUSED: Final[Mapping[str, str]] = {
    "experimental-leasing-prefix": "linearizable reads always go to the members; serializable reads are cached",
}


def _options(command: Callable[..., Any]) -> Callable[..., Any]:
    for name in (*_WITHOUT_EFFECT, *_REFUSED):
        command = click.option(f"--{name}", is_flag=False, flag_value="true", default="", hidden=True)(command)
    for name, default, text in reversed(_DURATIONS):
        command = click.option(f"--{name}", default=default, type=Duration(), show_default=True, help=text)(command)
    for name, number, maximum, text in reversed(_NUMBERS):
        kind = Seconds(minimum=0, maximum=maximum) if name.endswith("-ttl") else click.IntRange(0, maximum)
        command = click.option(f"--{name}", default=number, type=kind, show_default=bool(number), help=text)(command)
    for name, text in reversed(_SWITCHES):  # Go also accepts --auto-tls=true
        command = click.option(f"--{name}", is_flag=False, flag_value="true", default=False, type=bool, help=text)(
            command
        )
    for name, default, text in reversed(_TEXTS):
        command = click.option(f"--{name}", default=default, show_default=bool(default), help=text)(command)
    return command


@click.group("grpc-proxy", cls=FlagsAnywhere)
def grpc_proxy() -> None:
    """Reduce the load of many clients on a cluster."""


@grpc_proxy.command("start", cls=ProxyCommand)
@_options
@click.option("--tls-min-version", default="TLS1.2", type=click.Choice(TLS_VERSIONS), help="Minimum TLS version.")
@click.option("--tls-max-version", default="", type=click.Choice(("", *TLS_VERSIONS)), help="Maximum TLS version.")
@click.pass_context
def start(context: click.Context, /, **options: Any) -> None:
    """Run the gRPC proxy until it is interrupted.

    The proxy coalesces watches on the same keys and keep-alives for the same lease, and caches serializable reads for
    up to one second.

    --discovery-srv works as for the gateway. If every URL in --endpoints uses TLS, --endpoints-auto-sync-interval
    adopts only URLs that do.

    A renewal that stalls for a second is also sent to the next member. If no other is reachable, writes can fail with
    UNAVAILABLE until the member responds, and renewals fail after 30 seconds. The response to a watch's cancellation
    has the latest revision that the proxy has seen on that stream.
    """
    _check(options)
    _fill_defaults(options)
    from trioetcd.cli.proxy.grpc_proxy import run_grpc_proxy  # noqa: PLC0415 # keeps --help fast

    context.exit(run_grpc_proxy(options))


def _check(options: dict[str, Any]) -> None:
    refused = [name for name in _REFUSED if options.pop(_attribute(name)) not in {"", "0", "0s"}]
    problems = [f"--{name} is not supported: {_REFUSED[name]}" for name in refused]
    if bool(options["resolver_prefix"]) != (options["resolver_ttl"] > 0):
        problems.append("--resolver-prefix and --resolver-ttl (1 or more) must be used together")
    if problems:
        raise click.UsageError("\n".join(problems))
    for name, reason in _WITHOUT_EFFECT.items():
        if options.pop(_attribute(name)):
            click.echo(f"Warning: --{name} has no effect: {reason}", err=True)


def _fill_defaults(options: dict[str, Any]) -> None:
    """Give zeros and an empty host the meaning that they have in Go."""
    options["max_send_bytes"] = options["max_send_bytes"] or _SEND_BYTES
    options["max_concurrent_streams"] = options["max_concurrent_streams"] or _STREAMS
    if options["listen_addr"].startswith(":"):
        options["listen_addr"] = f"0.0.0.0{options['listen_addr']}"  # noqa: S104 # the user asked for it


def _attribute(name: str) -> str:
    return name.replace("-", "_")
