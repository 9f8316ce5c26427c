"""Builds and runs the gateway for `trioetcd gateway start`."""

import os
import random
from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import click
import trio

from trioetcd.cli.process.signals import stop_on_signals
from trioetcd.cli.process.systemd import ServiceManager
from trioetcd.cli.proxy.members import leads_to_listener, listed_endpoints, refuse_own_address
from trioetcd.config import ConfigError, LogConfig, StartRefused, Url
from trioetcd.config.discovery import SrvDiscovery
from trioetcd.config.tls import NamedFile
from trioetcd.log import Logger, make_logger, open_sink
from trioetcd.net.sockets import connect
from trioetcd.node.background.file_descriptors import raise_descriptor_limit
from trioetcd.production.tcp import TcpNetwork
from trioetcd.tools.proxy.gateway import Dial, Endpoint, Gateway
from trioetcd.util.host_names import to_dial


@dataclass(frozen=True, kw_only=True)
class GatewayOptions:
    """The parsed command-line options."""

    endpoints: str
    listen_addr: str
    retry_delay: float
    discovery_srv: str
    discovery_srv_name: str
    insecure_discovery: bool
    trusted_ca_file: str


def run_gateway(options: GatewayOptions) -> int:
    """Run until a signal arrives and return the exit code. Startup errors are printed to stderr."""
    raise_descriptor_limit()
    log = make_logger(LogConfig(), sink=open_sink(["stderr"], buffered=True))
    try:
        trio.run(partial(_run, options, log=log))
    except (ConfigError, StartRefused, OSError) as error:
        click.echo(f"Error: {error}", err=True)
        return 1
    return 0


async def _run(options: GatewayOptions, *, log: Logger) -> None:
    listen = _address(options.listen_addr, "--listen-addr")
    dial: Dial = connect
    if options.discovery_srv:
        endpoints, dial = await _discovered(options, listen, log=log)
    else:
        endpoints = [parse_member(one) for one in listed_endpoints(options.endpoints)]
    if not endpoints:
        raise ConfigError("--endpoints is empty; expected HOST:PORT,...")
    refuse_own_address([(one.host, one.port) for one in endpoints], (listen.host, listen.port), name="gateway")
    gateway = Gateway(
        endpoints=endpoints,
        dial=dial,
        retry_seconds=options.retry_delay,
        random=random.Random(),  # noqa: S311 # only for load balancing
        log=log,
    )
    listeners = await TcpNetwork().listen([Url("http", listen.host, listen.port)])
    async with trio.open_nursery() as nursery:
        await nursery.start(partial(stop_on_signals, nursery.cancel_scope.cancel, log=log))
        await nursery.start(gateway.run, listeners)
        ServiceManager(os.environ, log=log).notify("READY=1")


def parse_member(text: str) -> Endpoint:
    """Parse an item of `--endpoints`. As in Go, an empty host is this machine."""
    endpoint = _address(text, "--endpoints")
    return endpoint._replace(host=to_dial(endpoint.host) or "localhost")


def _address(text: str, option: str) -> Endpoint:
    """Parse HOST:PORT. A URL scheme is ignored, as in etcd."""
    host, colon, port = text.rpartition("://")[2].rstrip("/").rpartition(":")
    if not colon or not port.isdecimal() or int(port) > 65_535:
        raise ConfigError(f"{option}={text}: expected HOST:PORT")
    return Endpoint(host.strip("[]"), int(port))


async def _discovered(options: GatewayOptions, listen: Endpoint, *, log: Logger) -> tuple[Sequence[Endpoint], Dial]:
    from trioetcd.startup.discovery.endpoints import Verifier, discover_endpoints  # noqa: PLC0415 # rarely needed

    authorities = NamedFile("--trusted-ca-file", Path(options.trusted_ca_file)) if options.trusted_ca_file else None
    records = await discover_endpoints(
        SrvDiscovery(options.discovery_srv, options.discovery_srv_name),
        authorities=authorities,
        is_insecure=options.insecure_discovery,
        log=log,
        ca_flag="--trusted-ca-file",
        verifies_later=True,
        is_own=partial(leads_to_listener, (listen.host, listen.port)),
    )
    endpoints = [Endpoint(one.url.host, one.url.port, one.priority, one.weight) for one in records]
    return endpoints, connect if options.insecure_discovery else Verifier(authorities, log).dial
