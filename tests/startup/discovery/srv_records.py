"""A name server and member configurations for tests of discovery."""

import socketserver
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import NamedTuple, Self

import dns.message
import dns.rcode
import dns.rrset
import pytest

from trioetcd.config import MemberConfig
from trioetcd.config.build import member_config
from trioetcd.config.sources import gather

DOMAIN = "example.test"
SRV = f"_etcd-server._tcp.{DOMAIN}."


class Query(NamedTuple):
    name: str
    is_tcp: bool


class Nameserver:
    """A DNS server on loopback that answers from `records`, over UDP and, if its `port` is given, over TCP.

    Responses take `delay_seconds`. Names without an entry get `rcode`, after `rcode_delay_seconds` more. `alter` may
    change a response, and drops it by returning None.
    """

    def __init__(self, host: str = "127.0.0.1", port: int = 0) -> None:
        self.records: dict[str, list[str]] = {}
        self.rcode = dns.rcode.NXDOMAIN
        self.delay_seconds = self.rcode_delay_seconds = 0.0
        self.alter: Callable[[dns.message.Message], dns.message.Message | None] = lambda response: response
        self.queries: list[Query] = []
        self.server = socketserver.ThreadingUDPServer((host, port), self._serve_udp)
        self._servers = [
            self.server,
            *([socketserver.ThreadingTCPServer((host, port), self._serve_tcp)] if port else []),
        ]
        self.port = self.server.server_address[1]
        self.address = f"{host}:{self.port}"
        self._stack = ExitStack()

    def __enter__(self) -> Self:
        for server in self._servers:
            self._stack.enter_context(server)
            threading.Thread(target=server.serve_forever, kwargs={"poll_interval": 0.01}).start()
            self._stack.callback(server.shutdown)
        return self

    def __exit__(self, *_: object) -> None:
        self._stack.close()

    def _serve_udp(self, request, client, _server) -> None:
        data, sock = request
        if (response := self._respond(data, is_tcp=False)) is not None:
            sock.sendto(response.to_wire(max_size=response.request_payload or 512, prefer_truncation=True), client)

    def _serve_tcp(self, sock, _client, _server) -> None:
        with sock.makefile("rb") as stream:
            data = stream.read(int.from_bytes(stream.read(2)))
        if (response := self._respond(data, is_tcp=True)) is not None:
            sock.sendall(response.to_wire(max_size=65535, prepend_length=True))

    def _respond(self, data: bytes, *, is_tcp: bool) -> dns.message.Message | None:
        query = dns.message.from_wire(data)
        name = query.question[0].name.to_text()
        self.queries.append(Query(name, is_tcp))
        response = dns.message.make_response(query, recursion_available=True)
        if self.records.get(name):
            response.answer.append(dns.rrset.from_text(name, 60, "IN", query.question[0].rdtype, *self.records[name]))
        elif name not in self.records:
            response.set_rcode(self.rcode)
            time.sleep(self.rcode_delay_seconds)
        time.sleep(self.delay_seconds)
        return self.alter(response)


@pytest.fixture
def nameserver() -> Iterator[Nameserver]:
    with Nameserver() as server:
        yield server


def use_resolv_conf(path: Path, nameserver: Nameserver, monkeypatch: pytest.MonkeyPatch) -> None:
    """Read `path` instead of /etc/resolv.conf, and make `nameserver` the server on 127.0.0.1 and the only default."""
    monkeypatch.setattr("trioetcd.net.sockets.resolv_conf.RESOLV_CONF", path)
    monkeypatch.setattr("trioetcd.net.sockets.resolv_conf.PORT", nameserver.port)
    monkeypatch.setattr("trioetcd.net.sockets.resolv_conf.FALLBACK_ADDRESSES", ("127.0.0.1",))


@pytest.fixture
def system_dns(nameserver: Nameserver, monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Nameserver:
    """Replaces /etc/resolv.conf with the test's server and the search domain `DOMAIN`."""
    (path := tmp_path / "resolv.conf").write_text(f"nameserver 127.0.0.1\nsearch {DOMAIN}\n")
    use_resolv_conf(path, nameserver, monkeypatch)
    return nameserver


def config_of(**flags: str) -> MemberConfig:
    return member_config(gather({name.replace("_", "-"): text for name, text in flags.items()}, {}))
