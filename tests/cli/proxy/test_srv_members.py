"""A proxy uses a member from SRV records that was down at its start, but never itself or an untrusted one."""

import ssl
from contextlib import suppress
from functools import partial

import pytest
import trio
import trustme

from tests.harness.servers import free_ports
from tests.net.sockets.name_server import NameServer
from tests.net.tls.authority import Authority
from tests.startup.discovery.srv_records import DOMAIN, nameserver, system_dns
from trioetcd.cli.proxy import gateway, grpc_proxy
from trioetcd.cli.proxy.members import leads_to_listener
from trioetcd.config import Url
from trioetcd.log import null_logger

__all__ = ["nameserver", "system_dns"]  # fixtures


@pytest.fixture
def authority(tmp_path):
    return Authority(trustme.CA(key_type=trustme.KeyType.ECDSA), tmp_path)


async def serve(authority, host, port, *, task_status):
    """Send the certificate's host name to each client."""
    pair = authority.issue(host)
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    context.load_cert_chain(pair.certificate.path, pair.key.path)

    async def greet(stream):
        with suppress(trio.BrokenResourceError):
            await stream.send_all(f"{host}:{port}".encode())
            await stream.receive_some(1)

    await trio.serve_ssl_over_tcp(greet, port, context, host="127.0.0.1", task_status=task_status)


async def greeting(port):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    async with await trio.open_tcp_stream("127.0.0.1", port) as stream:
        return (await trio.SSLStream(stream, context).receive_some(100)).decode()


async def test_the_gateway_verifies_a_member_that_starts_later(system_dns, authority, monkeypatch):
    own, early, late, untrusted = free_ports(4)
    system_dns.records[f"_etcd-client-ssl._tcp.{DOMAIN}."] = [
        f"0 0 {one} localhost." for one in (early, late, untrusted, own)
    ]
    options = gateway.GatewayOptions(
        endpoints="",
        listen_addr=f"127.0.0.1:{own}",
        retry_delay=60,
        discovery_srv=DOMAIN,
        discovery_srv_name="",
        insecure_discovery=False,
        trusted_ca_file=str(authority.file.path),
    )
    ready = trio.Event()
    monkeypatch.setattr(gateway.ServiceManager, "notify", lambda *_: ready.set())
    async with trio.open_nursery() as nursery:
        await nursery.start(serve, authority, "localhost", early)
        nursery.start_soon(partial(gateway._run, options, log=null_logger()))
        await ready.wait()
        await nursery.start(serve, authority, "localhost", late)
        await nursery.start(serve, authority, "other.test", untrusted)
        assert {await greeting(own) for _ in range(8)} == {f"localhost:{early}", f"localhost:{late}"}
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize("skips_verification", [False, True])
async def test_the_grpc_proxy_keeps_a_member_that_is_down_if_it_verifies_each_connection(
    system_dns, authority, skips_verification
):
    up, down, untrusted, own = ports = free_ports(4)
    system_dns.records[f"_etcd-client-ssl._tcp.{DOMAIN}."] = [f"0 0 {one} localhost." for one in ports]
    options = {"discovery_srv": DOMAIN, "discovery_srv_name": "", "cacert": str(authority.file.path)}
    options |= {"insecure_discovery": False, "insecure_skip_tls_verify": skips_verification}
    async with trio.open_nursery() as nursery:
        await nursery.start(serve, authority, "localhost", up)
        await nursery.start(serve, authority, "other.test", untrusted)
        found = await grpc_proxy._endpoints(options, ("127.0.0.1", own), null_logger())
        assert {*found} == {f"https://localhost:{one}" for one in ([up] if skips_verification else [up, down])}
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize("listen", ["127.0.0.1", "0.0.0.0", "proxy.test"])
async def test_a_record_that_names_the_proxys_host_is_skipped(system_dns, authority, listen):
    NameServer({"member.test": ["127.0.0.1"], "proxy.test": ["127.0.0.1"]})
    up, own = free_ports(2)
    system_dns.records[f"_etcd-client-ssl._tcp.{DOMAIN}."] = [f"0 0 {up} member.test.", f"0 0 {own} proxy.test."]
    options = {"discovery_srv": DOMAIN, "discovery_srv_name": "", "cacert": str(authority.file.path)}
    options |= {"insecure_discovery": False, "insecure_skip_tls_verify": False}
    async with trio.open_nursery() as nursery:
        await nursery.start(serve, authority, "member.test", up)
        assert await grpc_proxy._endpoints(options, (listen, own), null_logger()) == [f"https://member.test:{up}"]
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize("listen", ["127.0.0.1", "0.0.0.0", ""])
@pytest.mark.parametrize("host", ["distant.test", "unknown.test"])
@pytest.mark.parametrize("seconds", [0, 3600])
async def test_a_member_on_another_host_may_have_the_proxys_port(autojump_clock, listen, host, seconds):
    NameServer({"distant.test": ["192.0.2.1", "2001:db8::1"]}, seconds=seconds)
    with trio.fail_after(10):
        assert not await leads_to_listener((listen, 2379), Url("https", host, 2379))
