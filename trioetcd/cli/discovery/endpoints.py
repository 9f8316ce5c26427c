"""Discovers client URLs from a domain's SRV records, for the gateway and the gRPC proxy.

_etcd-client-ssl._tcp.example.com.   SRV  0 0 2379 m1.example.com.     https://m1.example.com:2379
_etcd-client._tcp.example.com.       SRV  0 0 2379 m1.example.com.     http://m1.example.com:2379
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

import trio

from trioetcd.cli.discovery.srv import Record, look_up
from trioetcd.config import StartRefused, Url
from trioetcd.config.discovery import SrvDiscovery
from trioetcd.config.tls import NamedFile, TlsConfig
from trioetcd.log import Logger
from trioetcd.net.sockets import connect, step_timeout
from trioetcd.net.tls.client import TlsClient

_SERVICES: Final = {"https": "_etcd-client-ssl", "http": "_etcd-client"}
_VERIFY_SECONDS: Final = 5.0


async def discover_endpoints(
    discovery: SrvDiscovery, *, authorities: NamedFile | None, is_insecure: bool, log: Logger, ca_flag: str = "--cacert"
) -> Sequence[Record]:
    """Return the client SRV records. Unless `is_insecure`, keep only endpoints verified by the CAs in `authorities`.

    Raises `StartRefused` if none remain. Its message names `ca_flag` as the flag that sets `authorities`.
    """
    records = await look_up(discovery, _SERVICES)
    if is_insecure:
        return records
    client = TlsClient(TlsConfig(trusted_ca=authorities), log=log)
    records = [one for one in records if one.url.scheme == "https" and await _is_verified(one.url, client, log)]
    if not records:
        trusted = "the system CAs" if authorities is None else str(authorities)
        raise StartRefused(
            f"--discovery-srv={discovery.domain} found no member with a certificate trusted by {trusted}; "
            f"set {ca_flag} to their CA, or add --insecure-discovery if they do not use TLS"
        )
    return records


async def _is_verified(url: Url, client: TlsClient, log: Logger) -> bool:
    try:
        with step_timeout(_VERIFY_SECONDS, "connecting"):
            stream = await client.secure(await connect(url.host, url.port), host=url.host)
    except OSError as error:
        log.warning("skipping a discovered endpoint that cannot be verified", endpoint=str(url), error=str(error))
        return False
    await trio.aclose_forcefully(stream)
    return True
