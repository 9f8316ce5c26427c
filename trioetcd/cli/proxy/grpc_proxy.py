"""Builds and runs the proxy for `trioetcd grpc-proxy start`."""

import os
import random
import socket
import ssl
from collections.abc import Mapping, Sequence
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from typing import Any, Final

import click
import trio

from trioetcd.cli.client_tls import client_tls
from trioetcd.cli.input_file import rereadable
from trioetcd.cli.process.signals import stop_on_signals
from trioetcd.cli.process.systemd import ServiceManager
from trioetcd.cli.proxy.members import leads_to_listener, listed_endpoints, refuse_own_address
from trioetcd.client import Tls
from trioetcd.client.client import open_channel
from trioetcd.client.transport.endpoints import network as client_network
from trioetcd.client.transport.endpoints import parse_endpoint
from trioetcd.client.transport.tls import CheckedTls
from trioetcd.config import ConfigError, LogConfig, StartRefused, Url, parse_urls
from trioetcd.config.build import parse_origins
from trioetcd.config.discovery import SrvDiscovery
from trioetcd.config.errors import Problems
from trioetcd.config.tls import KeyPair, NamedFile, TlsConfig
from trioetcd.frontend.grpc import Keepalive
from trioetcd.frontend.http.browsers import BrowserPolicy
from trioetcd.log import Logger, make_logger, open_sink
from trioetcd.net.tls.certificate import parse_certificate
from trioetcd.net.tls.expiry import Expiry, file_expiries
from trioetcd.net.tls.files import BadFile, ReadFile, read_certificates
from trioetcd.net.tls.reasons import TlsFailure
from trioetcd.net.tls.reloading import Reloaded
from trioetcd.net.tls.server import TlsServer
from trioetcd.node.background.certificates import CertificateMonitor
from trioetcd.node.background.file_descriptors import raise_descriptor_limit
from trioetcd.production.certificates import CertificateGenerator
from trioetcd.production.profiler import Profiler
from trioetcd.production.tcp import TcpNetwork
from trioetcd.storage.disk.filesystem import OsFileSystem
from trioetcd.tools.proxy.grpc_proxy import ProxySettings, run_proxy
from trioetcd.tools.proxy.registry import ProxyAddress, Registry
from trioetcd.tools.proxy.upstream import Upstream
from trioetcd.util.gc_tuning import settle_with_full_collections

_ENABLE_TLS: Final = "add --cert-file and --key-file, or --auto-tls"
_RETRY_SECONDS: Final = 5.0
"""How long a call retries unreachable members before it fails."""


def run_grpc_proxy(options: Mapping[str, Any]) -> int:
    """Run until a signal arrives and return the exit code. Startup errors are printed to stderr."""
    raise_descriptor_limit()
    files = {name: Path(options[name]) for name in ("cacert", "cert", "key") if options[name]}
    copies = {name: str(rereadable(path, in_memory=True)) for name, path in files.items()}
    options = {**options, **copies}  # each is read several times
    logs_calls = options["debug"] or options["experimental_enable_grpc_logging"]
    log = make_logger(LogConfig(level="debug" if logs_calls else "info"), sink=open_sink(["stderr"], buffered=True))
    settings = ProxySettings(
        max_request_bytes=options["max_send_bytes"],
        keepalive=Keepalive.make(
            min_seconds=options["grpc_keepalive_min_time"],
            interval_seconds=options["grpc_keepalive_interval"],
            timeout_seconds=options["grpc_keepalive_timeout"],
        ),
        streams_max=options["max_concurrent_streams"],
        is_ordered=options["experimental_serializable_ordering"],
        logs_calls=logs_calls,
        isolates_errors=True,
    )
    try:
        trio.run(partial(_run, options, settings, log=log))
    except (ConfigError, StartRefused, ValueError, OSError) as error:
        click.echo(f"Error: {error}", err=True)
        return 1
    return 0


async def _run(options: Mapping[str, Any], settings: ProxySettings, *, log: Logger) -> None:
    scheme, _, address = options["listen_addr"].rpartition("://")
    (listen,) = parse_urls(f"http://{address}")
    advertised = options["advertise_client_url"] or address
    hosts = (listen.host, advertised.rpartition("://")[2].partition(":")[0])
    settings = settings._replace(browsers=BrowserPolicy(parse_origins(options["cors"]), hosts=hosts))
    tls = _client_tls(options, listen, log)
    if tls is not None:
        listen = listen._replace(scheme="https")
    elif scheme == "https":
        raise ConfigError(f"--listen-addr={options['listen_addr']} requires TLS; {_ENABLE_TLS}")
    metrics_urls = _metrics_urls(options["metrics_addr"], has_tls=tls is not None)
    members = _member_tls(options)
    jitter = random.Random()  # noqa: S311 # only for backoff jitter
    tls_server = None if tls is None else TlsServer(tls, endpoint="client", log=log)
    monitor = _certificate_monitor(options, tls_server, log)
    network = TcpNetwork(tls=tls_server)
    stop = trio.Event()
    endpoints = await _endpoints(options, (listen.host, listen.port), log)
    addresses = [(one.host, one.port) for one in map(parse_endpoint, endpoints)]
    refuse_own_address(addresses, (listen.host, listen.port), name="proxy")
    async with open_channel(
        endpoints, tls=members, random=jitter, retry_seconds=_RETRY_SECONDS, transport="grpc"
    ) as channel:
        upstream = Upstream(
            channel,
            open_http=client_network(members, has_grpc=False),
            namespace=options["namespace"].encode(),
            random=jitter,
        )
        registry = Registry(
            upstream=upstream,
            own=ProxyAddress(socket.gethostname(), advertised),
            prefix=options["resolver_prefix"].rstrip("/"),
            lease_seconds=options["resolver_ttl"],
            log=log,
        )
        listeners = await network.listen([listen])
        metrics_listeners = await network.listen(metrics_urls)
        async with trio.open_nursery() as nursery:
            await nursery.start(partial(stop_on_signals, stop.set, log=log))
            if monitor is not None:
                await nursery.start(monitor.run)
            if interval_seconds := options["endpoints_auto_sync_interval"]:
                nursery.start_soon(partial(upstream.follow_members, interval_seconds=interval_seconds, log=log))

            async def serve(*, task_status: trio.TaskStatus[None]) -> None:
                await run_proxy(
                    upstream,
                    listeners=listeners,
                    metrics_listeners=metrics_listeners,
                    settings=settings,
                    registry=registry,
                    sample_stacks=Profiler().sample if options["enable_pprof"] else None,
                    certificates=monitor,
                    log=log,
                    stop=stop,
                    task_status=task_status,
                )
                nursery.cancel_scope.cancel()

            await nursery.start(serve)
            settle_with_full_collections()
            ServiceManager(os.environ, log=log).notify("READY=1")


def _member_tls(options: Mapping[str, Any]) -> Tls | None:
    skips_verify = options["insecure_skip_tls_verify"]
    tls = client_tls(options["cacert"], options["cert"], options["key"], skips_verify=skips_verify)
    if tls is None or tls.cert is None:
        return tls
    check = partial(_reject_common_name, Path(tls.cert))
    return CheckedTls(ca=tls.ca, cert=tls.cert, key=tls.key, check=check, verifies_server=not skips_verify)


def _certificate_monitor(
    options: Mapping[str, Any], server: TlsServer | None, log: Logger
) -> CertificateMonitor | None:
    """Monitor the files of the listeners and of the connections to members. Return None if there are none."""
    cert, key, ca = (
        NamedFile(f"--{name}", Path(options[name])) if options[name] else None for name in ("cert", "key", "cacert")
    )
    if options["insecure_skip_tls_verify"]:
        ca = None
    if server is None and cert is None and ca is None:
        return None
    pair = KeyPair(cert, key) if cert and key else None

    def load() -> list[Expiry]:
        if cert is not None:
            _reject_common_name(cert.path)
        return file_expiries("upstream", pair, ca, Path.read_bytes)

    def note_failure(error: BadFile) -> None:
        log.warning("failed to reload TLS files; keeping the previous ones", error=str(error))

    upstream = Reloaded([*filter(None, (cert, ca))], load, note_failure=note_failure)
    return CertificateMonitor(
        read=lambda now: [*(server.expiries(now) if server else ()), *upstream.current()],
        wall_seconds=lambda: datetime.now(UTC).timestamp(),
        log=log,
    )


def _metrics_urls(text: str, *, has_tls: bool) -> Sequence[Url]:
    urls = parse_urls(text) if text else ()
    if not has_tls and any(url.is_secure for url in urls):
        raise ConfigError(f"--metrics-addr={text} requires TLS; {_ENABLE_TLS}")
    return urls


async def _endpoints(options: Mapping[str, Any], listen: tuple[str, int], log: Logger) -> Sequence[str]:
    if not options["discovery_srv"]:
        return listed_endpoints(options["endpoints"])
    from trioetcd.startup.discovery.endpoints import discover_endpoints  # noqa: PLC0415 # rarely needed

    records = await discover_endpoints(
        SrvDiscovery(options["discovery_srv"], options["discovery_srv_name"]),
        authorities=NamedFile("--cacert", Path(options["cacert"])) if options["cacert"] else None,
        is_insecure=options["insecure_discovery"],
        verifies_later=not options["insecure_skip_tls_verify"],
        is_own=partial(leads_to_listener, listen),
        log=log,
    )
    return [str(one.url) for one in records]


def _reject_common_name(certificate: Path, read: ReadFile = Path.read_bytes) -> None:
    """Reject a certificate with a common name, as etcd does: every client would act as that user."""
    leaf, *_ = read_certificates(NamedFile("--cert", certificate), read)
    try:
        name = parse_certificate(ssl.PEM_cert_to_DER_cert(leaf)).common_name
    except (TlsFailure, ValueError) as error:
        raise BadFile(f"--cert {certificate} cannot be used: {error}") from error
    if name:
        raise BadFile(
            f"--cert {certificate} has the common name {name!r}: with auth enabled, all clients would be "
            "that user. Use a certificate without a common name, such as that of `trioetcd cert client '' --name proxy`"
        )


def _client_tls(options: Mapping[str, Any], listen: Url, log: Logger) -> TlsConfig | None:
    """Build the TLS configuration of the listeners; None means plaintext."""
    files = {
        name: NamedFile(f"--{name}", Path(text)) if (text := options[name.replace("-", "_")]) else None
        for name in ("cert-file", "key-file", "trusted-ca-file", "client-crl-file")
    }
    certificate, key = files["cert-file"], files["key-file"]
    if (certificate is None) != (key is None):
        raise ConfigError("--cert-file and --key-file must be used together")
    if certificate is None and not options["auto_tls"]:
        for name in ("trusted-ca-file", "client-crl-file"):
            if files[name] is not None:
                raise ConfigError(f"--{name} requires TLS; {_ENABLE_TLS}")
        return None
    tls = TlsConfig(
        own=None if certificate is None or key is None else KeyPair(certificate, key),
        trusted_ca=files["trusted-ca-file"],
        revoked=files["client-crl-file"],
        is_automatic=options["auto_tls"],
        self_signed_years=options["self_signed_cert_validity"],
        cipher_suites=tuple(one.strip() for one in options["listen_cipher_suites"].split(",") if one.strip()),
        cipher_suites_flag="--listen-cipher-suites",
        min_version=options["tls_min_version"],
        max_version=options["tls_max_version"] or None,
    )
    Problems(tls.check_listener()).raise_all()
    generator = CertificateGenerator(OsFileSystem(), datetime.now(UTC), log)
    return generator.complete(tls, "--auto-tls", Path(options["data_dir"]) / "fixtures" / "proxy", [listen])
