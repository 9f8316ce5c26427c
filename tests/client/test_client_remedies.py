"""A program that is changed as a client's or a fixture's error suggests gets its response."""

import asyncio
import gc
import re
import warnings
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from http.server import BaseHTTPRequestHandler, HTTPServer
from typing import Any

import pytest

from tests.harness.servers import free_ports
from trioetcd.client import EtcdError, Tls, Unavailable, aio, blocking, connect
from trioetcd.config import ConfigError
from trioetcd.testing.server import MemoryServer


@pytest.fixture(scope="module")
def plain() -> Iterator[MemoryServer]:
    with MemoryServer() as server:
        yield server


@pytest.fixture(scope="module")
def secure() -> Iterator[MemoryServer]:
    with MemoryServer(tls=True) as server:
        yield server


def put(url: str, **options: Any) -> None:
    with blocking.connect([url], retry_seconds=0, **options) as client:
        client.put("k", "v")


@pytest.mark.parametrize("transport", ["auto", "grpc", "json"])
@pytest.mark.parametrize(("name", "wrong"), [("plain", "https"), ("secure", "http")])
def test_the_suggested_scheme_connects(
    request: pytest.FixtureRequest, secure: MemoryServer, name: str, wrong: str, transport: str
) -> None:
    port, tls = request.getfixturevalue(name).port, {"https": secure.tls, "http": None}
    with pytest.raises(Unavailable) as refused:
        put(f"{wrong}://127.0.0.1:{port}", tls=tls[wrong], transport=transport)
    (scheme,) = set(re.findall("use (https?)://", str(refused.value)))
    put(f"{scheme}://127.0.0.1:{port}", tls=tls[scheme], transport=transport)


def test_the_client_url_replaces_the_url_of_another_server(plain: MemoryServer) -> None:
    class Page(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            self.rfile.read(int(self.headers["Content-Length"]))
            self.send_error(404)

    with HTTPServer(("127.0.0.1", 0), Page) as other, ThreadPoolExecutor(1) as pool:
        pool.submit(other.serve_forever, 0.01)
        try:
            with pytest.raises(EtcdError, match="check that this is a member's client URL"):
                put(f"http://127.0.0.1:{other.server_port}", transport="json")
        finally:
            other.shutdown()
    put(plain.endpoints[0], transport="json")


def test_a_key_is_accepted_with_its_certificate() -> None:
    with MemoryServer(tls="mutual") as server:
        with pytest.raises(ValueError, match="requires cert, the matching certificate"):
            put(server.endpoints[0], tls=Tls(ca=server.tls.ca, key=server.tls.key))
        put(server.endpoints[0], tls=server.tls)


def test_a_program_without_trio_uses_the_suggested_clients(plain: MemoryServer) -> None:
    async def use(connect: Any) -> None:
        async with connect(plain.endpoints) as client:
            await client.put("k", "v")

    with pytest.raises(RuntimeError, match=r"client\.aio is for asyncio, .*client\.blocking for programs without"):
        asyncio.run(use(connect))
    asyncio.run(use(aio.connect))
    put(plain.endpoints[0])


def test_a_closed_client_causes_no_warning(plain: MemoryServer) -> None:
    with warnings.catch_warnings(record=True, action="always") as caught:
        put(plain.endpoints[0])
        blocking.connect(plain.endpoints).close()
        gc.collect()
        assert caught == []
        blocking.connect(plain.endpoints)
        gc.collect()
    assert ["use it as a context manager, or call close()" in str(one.message) for one in caught] == [True]


def test_the_fixtures_take_the_suggested_arguments() -> None:
    for wrong, advice in {
        "listen_client_urls": "pass port= instead",
        "initial_cluster": "pass size= instead",
        "cert_file": "pass tls= instead",
        "log_outputs": "read logs() instead",
        "config_file": "pass its settings as keyword arguments instead",
        "max_txn_opz": "did you mean 'max_txn_ops'?",
    }.items():
        with pytest.raises((ConfigError, TypeError), match=re.escape(advice)):
            MemoryServer(**{wrong: "x"})
    (port,) = free_ports(1)
    with MemoryServer(size=1, port=port, tls=True, max_txn_ops=1) as server:
        put(f"https://127.0.0.1:{port}", tls=server.tls)
        assert "leader" in str(server.logs())


BLOCKS = {
    "watch": lambda client: client.watch("k"),
    "lease": lambda client: client.lease(10),
    "mirror": lambda client: client.mirror("k"),
    "snapshot": lambda client: client.snapshot(),
    "register": lambda client: client.register("r", "v"),
    "campaign": lambda client: client.election("e").campaign(),
    "observe": lambda client: client.election("e").observe(),
}
USES = [iter, next, len, dict, lambda one: one.id, lambda one: one["k"], lambda one: "k" in one]


@pytest.mark.parametrize("method", BLOCKS)
def test_a_block_that_is_used_without_with_says_what_to_write(plain: MemoryServer, method: str) -> None:
    with plain.connect() as client:
        block = BLOCKS[method](client)
        for use in (*USES, lambda one: client.put("k", lease=one)) if method == "lease" else USES:
            with pytest.raises((TypeError, AttributeError), match=rf"write `with \w+\.{method}\(\.\.\.\) as \w+:`"):
                use(block)
        assert (bool(block), hasattr(block, "id")) == (True, False)
        with block as value:
            assert value is not None
