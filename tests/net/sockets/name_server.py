"""A replacement for the system resolver, with controllable records and latency."""

import socket

import pytest
import trio


class NameServer(trio.abc.HostnameResolver):
    """Serves all lookups of the current Trio run. `records` maps names to addresses."""

    def __init__(self, records, *, seconds=0.0):
        self.records = records
        self.seconds = seconds
        self.is_down = False
        self.queries = []
        trio.socket.set_custom_hostname_resolver(self)

    async def getaddrinfo(self, host, port, *_):
        self.queries.append(host.decode())
        await trio.sleep(self.seconds)
        if self.is_down:
            raise socket.gaierror(socket.EAI_AGAIN, "Temporary failure in name resolution")
        if host.decode() not in self.records:
            raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
        return [(socket.AF_INET, socket.SOCK_STREAM, 6, "", (one, port or 0)) for one in self.records[host.decode()]]

    async def getnameinfo(self, *_):
        await trio.sleep(self.seconds)
        raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")


def route_to_loopback(monkeypatch: pytest.MonkeyPatch, ports: dict[str, int]) -> None:
    """Connect to a port of 127.0.0.1 instead of each address. macOS has no other loopback address for IPv4."""
    open_tcp_stream = trio.open_tcp_stream
    monkeypatch.setattr(trio, "open_tcp_stream", lambda address, _port: open_tcp_stream("127.0.0.1", ports[address]))
