"""`HTTPS_PROXY` and `NO_PROXY` apply under the name `etcdctl`, and otherwise only on request."""

from base64 import b64encode
from contextlib import suppress
from functools import partial

import pytest
import trio
from click.testing import CliRunner

from trioetcd.cli import main
from trioetcd.client import Unavailable, connect
from trioetcd.client.blocks import background
from trioetcd.client.transport.addresses import Addresses
from trioetcd.client.transport.http_proxy import HttpProxy
from trioetcd.testing.server import MemoryServer

NAME = "member.test"


class Proxy:
    """Tunnels to one port on loopback, whatever the request names."""

    def __init__(self, member_port):
        self.member_port, self.requests, self.status = member_port, [], b"200 Connection established"

    async def serve(self, client):
        async def copy(source, target):
            with suppress(trio.BrokenResourceError):
                async for data in source:
                    await target.send_all(data)
            nursery.cancel_scope.cancel()

        self.requests.append((await client.receive_some()).decode())
        await client.send_all(b"HTTP/1.1 %s\r\n\r\n" % self.status)
        if self.status.startswith(b"200"):
            async with await trio.open_tcp_stream("127.0.0.1", self.member_port) as member, background() as nursery:
                nursery.start_soon(copy, client, member)
                await copy(member, client)


@pytest.fixture(scope="module")
def port():
    with MemoryServer() as server:
        yield int(server.endpoints[0].rpartition(":")[2])


@pytest.fixture
async def proxy(nursery, port, monkeypatch):
    def connect_locally(addresses, host, port, connect=Addresses.connect):
        assert host in (NAME, "127.0.0.1")
        return connect(addresses, "127.0.0.1", port)

    proxy = Proxy(port)
    (listener,) = await nursery.start(partial(trio.serve_tcp, proxy.serve, 0, host="127.0.0.1"))
    for name in ("https_proxy", "no_proxy", "NO_PROXY"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setenv("HTTPS_PROXY", f"ada:p%40ss@127.0.0.1:{listener.socket.getsockname()[1]}")
    monkeypatch.setattr(Addresses, "connect", connect_locally)
    return proxy


@pytest.mark.parametrize(
    ("line", "variables", "is_proxied"),
    [
        ("etcdctl get k", {}, True),
        ("etcdctl endpoint health --http", {}, True),
        ("etcdctl get k", {"NO_PROXY": ".test"}, False),
        ("etcdctl get k --use-proxy=false", {}, False),
        ("trioetcd get k", {}, False),
        ("trioetcd --use-proxy get k", {}, True),
        ("trioetcd get k", {"ETCDCTL_USE_PROXY": "true"}, True),
    ],
)
async def test_a_command_uses_the_proxy_as_etcdctl_or_on_request(proxy, port, line, variables, is_proxied):
    program, *words = f"{line} --endpoints={NAME}:{port} --command-timeout=1m --dial-timeout=1m".split()
    result = await trio.to_thread.run_sync(partial(CliRunner().invoke, main, words, prog_name=program, env=variables))
    assert (result.exit_code, bool(proxy.requests)) == (0, is_proxied), result.output
    for request in proxy.requests:
        assert request.startswith(f"CONNECT {NAME}:{port} HTTP/1.1\r\n")
        assert f"Proxy-Authorization: Basic {b64encode(b'ada:p@ss').decode()}\r\n" in request


@pytest.mark.parametrize("transport", ["grpc", "json"])
async def test_a_program_uses_the_proxy_only_on_request(proxy, port, transport):
    for options, count in (({}, 0), ({"use_proxy": True}, 1)):
        async with connect(f"{NAME}:{port}", transport=transport, dial_seconds=60, **options) as client:
            await client.get("k")
        assert len(proxy.requests) == count


async def test_a_refusal_names_the_proxy_without_its_password(proxy, port):
    proxy.status = b"407 Proxy Authentication Required"
    async with connect(f"{NAME}:{port}", use_proxy=True, retry_seconds=0, dial_seconds=60) as client:
        with pytest.raises(Unavailable, match=r"the proxy 127.0.0.1:\d+ \(HTTPS_PROXY\) .* 407 Proxy Auth") as caught:
            await client.get("k")
    assert "p%40ss" not in str(caught.value)


@pytest.mark.parametrize(
    ("no_proxy", "host", "is_proxied"),
    [
        *(("", host, False) for host in ("localhost", "127.0.0.9", "::1", "::ffff:127.0.0.1")),
        ("", "a.test", True),
        ("x, *", "192.0.2.1", False),
        *(("A.test", host, False) for host in ("a.test", "b.a.test")),
        ("a.test", "ba.test", True),
        *((entry, "a.test", True) for entry in (".a.test", "*.a.test", "a.test:1", ":2379", "192.0.2.0/24")),
        *((entry, "b.a.test", False) for entry in (".a.test", "*.a.test", "a.test:2379")),
        *((entry, "192.0.2.1", False) for entry in ("192.0.2.1", "192.0.2.1:2379", "192.0.2.7/24")),
        *((entry, "192.0.2.1", True) for entry in ("192.0.2.1:1", "2.1", "2001:db8::/32")),
        *((entry, "2001:db8::1", False) for entry in ("2001:db8:0::1", "[2001:db8::1]:2379", "2001:db8::/32")),
    ],
)
def test_no_proxy_follows_the_rules_of_go(no_proxy, host, is_proxied):
    assert HttpProxy("proxy.test:3128", no_proxy).applies_to(host, 2379) == is_proxied
