"""Queries the DNS records that `getaddrinfo` cannot, by the rules of Go's resolver.

    for each name of the search list:      any failure moves on to the next name
        for each attempt, for each server: "no such name" and "no such record" end these two loops
            query over UDP, and again over TCP if the response is truncated

Only each query has a timeout. dnspython encodes the messages, but its resolver is not used: it ends the search at the
first failure, never repeats a query after SERVFAIL, and waits out the timeout at a closed port.

A failed lookup raises `socket.gaierror`, with EAI_AGAIN if no server gave a definite response.
"""

import socket
from contextlib import suppress
from typing import Final, cast

import dns.asyncbackend
import dns.asyncquery
import dns.exception
import dns.flags
import dns.inet
import dns.message
import dns.name
import dns.rcode
import dns.rdata
import dns.reversename
import trio
from dns.rdatatype import RdataType
from dns.rdtypes.IN.SRV import SRV

from trioetcd.net.sockets.resolv_conf import ResolverConfig, system_config

_PAYLOAD_BYTES: Final = 1232
"""The response size that EDNS allows. Beyond the default of 512 bytes, a cluster's records would need TCP."""
_DATAGRAM_BYTES_MAX: Final = 65535
_QUERY_FAILURES: Final = (OSError, EOFError, trio.BrokenResourceError, dns.exception.DNSException)


async def services_of(name: str, config: ResolverConfig) -> list[SRV]:
    """Return the SRV records of a name. The search list applies unless it ends in a dot."""
    return cast("list[SRV]", await _search(name, RdataType.SRV, config))


async def names_of(address: str) -> tuple[str, ...]:
    """Return the names in the PTR records of an IP address."""
    name = dns.reversename.from_address(address).to_text()
    return tuple(record.to_text() for record in await _search(name, RdataType.PTR, system_config()))


async def _search(name: str, kind: RdataType, config: ResolverConfig) -> list[dns.rdata.Rdata]:
    failures = []
    for absolute in config.names_to_try(name):
        try:
            return await _resolve(absolute, kind, config)
        except socket.gaierror as error:
            failures.append((error.errno == socket.EAI_AGAIN, absolute in (name, f"{name}."), error))
    # A failing server may hide the records, so it matters more than the names that do not exist.
    raise max(failures, key=lambda failure: failure[:2])[2]


async def _resolve(text: str, kind: RdataType, config: ResolverConfig) -> list[dns.rdata.Rdata]:
    try:
        name = dns.name.from_text(text)
    except dns.exception.DNSException as error:
        raise socket.gaierror(socket.EAI_NONAME, f"the name is invalid: {error}") from error
    failures = {}
    for attempt in range(config.attempts):
        for server in config.servers:
            try:
                response = await _query(name, kind, server, config, tries_edns=attempt == 0 and config.attempts > 1)
            except _QUERY_FAILURES as error:
                failures[server] = f"failed: {error}"
                continue
            if problem := _problem_of(response):
                failures[server] = problem
            # Records of any owner count, because a recursive server has already followed the aliases.
            elif records := [record for rrset in response.answer if rrset.rdtype == kind for record in rrset]:
                return records
            else:
                raise socket.gaierror(socket.EAI_NONAME, f"no {kind.name} record exists")
    causes = (f"the DNS server {address} (port {port}) {cause}" for (address, port), cause in failures.items())
    raise socket.gaierror(socket.EAI_AGAIN, f"for {text}, {' and '.join(causes)}")


def _problem_of(response: dns.message.Message) -> str | None:
    """Return the reason to try another server, or None if the response is definite."""
    if response.rcode() == dns.rcode.NXDOMAIN:
        return None
    if response.rcode() != dns.rcode.NOERROR:
        return f"returned {dns.rcode.to_text(response.rcode())}"
    if response.answer or response.additional or response.opt or response.flags & (dns.flags.AA | dns.flags.RA):
        return None
    return "is neither recursive nor authoritative"


async def _query(
    name: dns.name.Name, kind: RdataType, server: tuple[str, int], config: ResolverConfig, *, tries_edns: bool
) -> dns.message.Message:
    """An old server rejects EDNS (RFC 6891, section 7). Some firewalls drop it, so the last attempt never has it."""
    if tries_edns:
        query = dns.message.make_query(name, kind, use_edns=0, payload=_PAYLOAD_BYTES)
        if (response := await _exchange(query, server, config)).rcode() not in (dns.rcode.FORMERR, dns.rcode.NOTIMP):
            return response
    return await _exchange(dns.message.make_query(name, kind), server, config)


async def _exchange(query: dns.message.Message, server: tuple[str, int], config: ResolverConfig) -> dns.message.Message:
    try:
        if not config.uses_tcp:
            with suppress(dns.message.Truncated), trio.fail_after(config.timeout_seconds):
                return await _over_udp(query, server)
        with trio.fail_after(config.timeout_seconds):
            backend = dns.asyncbackend.get_backend("trio")  # the default is global, and may be the program's asyncio
            return await dns.asyncquery.tcp(query, server[0], port=server[1], ignore_trailing=True, backend=backend)
    except trio.TooSlowError as error:
        raise TimeoutError(f"no response within {config.timeout_seconds} s") from error


async def _over_udp(query: dns.message.Message, server: tuple[str, int]) -> dns.message.Message:
    """The socket is connected, so that it receives only from the server, and reports a closed port immediately."""
    with trio.socket.socket(dns.inet.af_for_address(server[0]), socket.SOCK_DGRAM) as sock:
        await sock.connect(server)
        await sock.send(query.to_wire())
        while True:
            data = await sock.recv(_DATAGRAM_BYTES_MAX)
            try:
                response = dns.message.from_wire(data, ignore_trailing=True, raise_on_truncation=True)
            except dns.message.Truncated as error:
                if query.is_response(error.message()):  # type: ignore[no-untyped-call] # dnspython
                    raise
            except dns.exception.DNSException:
                continue  # a forged datagram must not end the wait for the real one
            else:
                if query.is_response(response):
                    return response
