"""Discovers client URLs from a domain's SRV records, for the gateway and the gRPC proxy.

_etcd-client-ssl._tcp.example.com.   SRV  0 0 2379 m1.example.com.     https://m1.example.com:2379
_etcd-client._tcp.example.com.       SRV  0 0 2379 m1.example.com.     http://m1.example.com:2379
"""

from collections.abc import Awaitable, Callable, Sequence
from typing import Final

import trio

from trioetcd.config import StartRefused, Url
from trioetcd.config.discovery import SrvDiscovery
from trioetcd.config.tls import NamedFile, TlsConfig
from trioetcd.log import Logger
from trioetcd.net.sockets import connect, step_timeout
from trioetcd.net.tls.client import TlsClient
from trioetcd.net.tls.reasons import TlsFailure
from trioetcd.startup.discovery.srv import Record, look_up

_SERVICES: Final = {"https": "_etcd-client-ssl", "http": "_etcd-client"}
_VERIFY_SECONDS: Final = 5.0


async def discover_endpoints(
    discovery: SrvDiscovery,
    *,
    authorities: NamedFile | None,
    is_insecure: bool,
    log: Logger,
    ca_flag: str = "--cacert",
    verifies_later: bool = False,
    is_own: Callable[[Url], Awaitable[bool]] | None = None,
) -> Sequence[Record]:
    """Return the client SRV records. Unless `is_insecure`, keep only endpoints verified by the CAs in `authorities`.

    A caller that `verifies_later`, when it connects, also gets the endpoints that are down, except its own address.
    Raises `StartRefused` if none is verified. Its message names `ca_flag` as the flag that sets `authorities`.
    """
    records = await look_up(discovery, _SERVICES)
    if is_insecure:
        return records
    verifier = Verifier(authorities, log)
    kept, is_any_verified = [], False
    for one in (one for one in records if one.url.scheme == "https"):
        try:
            await verifier.verify(one.url.host, one.url.port)
        except OSError as error:
            if isinstance(error, TlsFailure) or not verifies_later or (is_own and await is_own(one.url)):
                log.warning(
                    "skipping a discovered endpoint that cannot be verified", endpoint=str(one.url), error=str(error)
                )
                continue
            log.warning("a discovered endpoint is unreachable for now", endpoint=str(one.url), error=str(error))
        else:
            is_any_verified = True
        kept.append(one)
    if not is_any_verified:
        trusted = "the system CAs" if authorities is None else str(authorities)
        raise StartRefused(
            f"--discovery-srv={discovery.domain} found no member with a certificate trusted by {trusted}; "
            f"set {ca_flag} to their CA, or add --insecure-discovery if they do not use TLS"
        )
    return kept


class Verifier:
    """Checks the certificate of each endpoint, until it has passed once. Both methods raise `OSError`."""

    def __init__(self, authorities: NamedFile | None, log: Logger) -> None:
        self._client = TlsClient(TlsConfig(trusted_ca=authorities), log=log)
        self._verified: set[tuple[str, int]] = set()

    async def verify(self, host: str, port: int) -> None:
        if (host, port) not in self._verified:
            with step_timeout(_VERIFY_SECONDS, "connecting"):
                stream = await self._client.secure(await connect(host, port), host=host)
            await trio.aclose_forcefully(stream)
            self._verified.add((host, port))

    async def dial(self, host: str, port: int) -> trio.SocketStream:
        """Open a plain connection to a verified endpoint, for a caller that passes TLS through."""
        await self.verify(host, port)
        return await connect(host, port)
