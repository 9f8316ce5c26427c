"""A name server and member configurations for tests of discovery."""

from __future__ import annotations

import socketserver
import threading
from collections.abc import Iterator

import dns.asyncresolver
import dns.message
import dns.name
import dns.rrset
import pytest

from trioetcd.config import MemberConfig
from trioetcd.config.build import member_config
from trioetcd.config.sources import gather

DOMAIN = "example.test"
SRV = f"_etcd-server._tcp.{DOMAIN}."


class Nameserver:
    """A DNS server on loopback that answers from `records`."""

    def __init__(self) -> None:
        self.records: dict[str, list[str]] = {}
        records = self.records

        class Handler(socketserver.BaseRequestHandler):
            def handle(self) -> None:
                data, sock = self.request
                query = dns.message.from_wire(data)
                name = query.question[0].name.to_text()
                response = dns.message.make_response(query)
                if records.get(name):
                    response.answer.append(
                        dns.rrset.from_text(name, 60, "IN", query.question[0].rdtype, *records[name])
                    )
                elif name not in records:
                    response.set_rcode(dns.rcode.NXDOMAIN)
                sock.sendto(response.to_wire(), self.client_address)

        self.server = socketserver.UDPServer(("127.0.0.1", 0), Handler)
        self.address = f"127.0.0.1:{self.server.server_address[1]}"


@pytest.fixture
def nameserver() -> Iterator[Nameserver]:
    server = Nameserver()
    thread = threading.Thread(target=server.server.serve_forever, kwargs={"poll_interval": 0.01})
    thread.start()
    yield server
    server.server.shutdown()
    thread.join()
    server.server.server_close()


@pytest.fixture
def system_dns(nameserver: Nameserver, monkeypatch: pytest.MonkeyPatch) -> Nameserver:
    """Replaces /etc/resolv.conf with the test's server and the search domain `DOMAIN`."""

    def configure(resolver: dns.asyncresolver.Resolver, _file: str) -> None:
        resolver.port = nameserver.server.server_address[1]
        resolver.nameservers = ["127.0.0.1"]
        resolver.search = [dns.name.from_text(DOMAIN)]

    monkeypatch.setattr(dns.asyncresolver.Resolver, "read_resolv_conf", configure)
    monkeypatch.setattr(dns.asyncresolver, "default_resolver", None)
    return nameserver


def config_of(**flags: str) -> MemberConfig:
    return member_config(gather({name.replace("_", "-"): text for name, text in flags.items()}, {}))
