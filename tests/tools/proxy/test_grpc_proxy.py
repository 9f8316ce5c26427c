"""The gRPC proxy on an in-memory cluster: coalescing, transparency to clients, and the command."""

import http.client
import json
import signal
import ssl
import subprocess
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

import pytest
import trio
import trustme
from click.testing import CliRunner
from trio.testing import MockClock

from tests.harness.methods import method_of
from tests.harness.servers import free_ports, lone_member, running
from tests.harness.wire import Connection
from tests.net.tls.authority import Authority
from tests.node.auth.auth_calls import log_in, set_up
from tests.tools.proxy.rig import create, drain, proxied, upstream_of, watchers
from trioetcd.api import messages as m
from trioetcd.api.errors import ApiError, Code
from trioetcd.api.services import RPCS
from trioetcd.cli.proxy.grpc_proxy_command import grpc_proxy
from trioetcd.log import null_logger
from trioetcd.node.calls import ANYONE, CallContext
from trioetcd.testing.cluster import MemoryCluster
from trioetcd.tools.proxy.registry import ProxyAddress, Registry
from trioetcd.tools.proxy.services import ProxyServices
from trioetcd.tools.proxy.watches import ProxiedWatch

BY_NAME = {rpc.name: rpc for rpc in RPCS}


@asynccontextmanager
async def proxy(cluster: MemoryCluster, *, namespace: bytes = b"") -> AsyncIterator[ProxyServices]:
    async with upstream_of(cluster, namespace=namespace) as upstream, trio.open_nursery() as nursery:
        yield ProxyServices(upstream=upstream, nursery=nursery)
        nursery.cancel_scope.cancel()


async def ask(services: ProxyServices, name: str, request: object, context: CallContext = ANYONE) -> Any:
    return await method_of(services, BY_NAME[name])(request, context)


async def put(services: ProxyServices, key: bytes, value: bytes = b"v") -> int:
    return (await ask(services, "Put", m.PutRequest(key=key, value=value))).header.revision


async def receive(session: ProxiedWatch) -> m.WatchResponse:
    header, delivery = await session.receive()
    return delivery.response(header)


async def values(session: ProxiedWatch, count: int) -> list[bytes]:
    """Return the values of the next events."""
    found: list[bytes] = []
    while len(found) < count:
        found += [event.kv.value for event in (await receive(session)).events]
    return found


async def test_identical_watches_are_coalesced(autojump_clock: MockClock) -> None:
    async with MemoryCluster(1) as cluster, proxy(cluster) as services:
        first = await put(services, b"a", b"0")
        async with services.watches.open(ANYONE) as one, services.watches.open(ANYONE) as other:
            one.handle(create())
            one.handle(create(prev_kv=True, filters=[int(m.FilterType.NODELETE)]))
            created = [await receive(one) for _ in range(2)]
            assert [(answer.watch_id, answer.created, answer.header.revision) for answer in created] == [
                (0, True, first),
                (1, True, first),
            ]
            other.handle(create(start_revision=first))
            assert (await receive(other)).created
            assert await values(other, 1) == [b"0"]
            await put(services, b"a", b"1")
            assert await values(one, 2) == [b"1", b"1"]
            assert await values(other, 1) == [b"1"]
            await trio.sleep(1)
            assert watchers(cluster) == 1, (
                "after catching up, the lagging watch must share one upstream watch with the other watches"
            )
            assert services.watches.watchers_coalesced == 2
            assert services.watches.responses_coalesced > 0
            await ask(services, "DeleteRange", m.DeleteRangeRequest(key=b"a"))
            await put(services, b"a", b"2")
            told = [await receive(one) for _ in range(3)]
            assert [(answer.watch_id, answer.events[0].prev_kv is None) for answer in told] == [
                (0, True),
                (0, True),
                (1, True),
            ]
            one.handle(m.WatchRequest(cancel_request=m.WatchCancelRequest(watch_id=1)))
            assert (await receive(one)).canceled
            assert await values(other, 2) == [b"", b"2"]
        await trio.sleep(1)
        assert watchers(cluster) == 0


async def test_a_watch_misses_no_events_when_upstream_members_restart(autojump_clock: MockClock) -> None:
    async with MemoryCluster(3) as cluster, proxy(cluster) as services, services.watches.open(ANYONE) as session:
        session.handle(create())
        await receive(session)
        for number in range(9):
            await (await cluster.wait_leader()).client.put("a", f"{number}")
            if number % 3 == 1:
                member = cluster.members[number // 3]
                await member.kill()
                await member.start()
        assert await values(session, 9) == [b"%d" % number for number in range(9)]


async def test_the_proxy_discovers_added_members_and_fails_over_to_them(autojump_clock: MockClock) -> None:
    async with MemoryCluster(1) as cluster, upstream_of(cluster) as upstream, trio.open_nursery() as nursery:
        nursery.start_soon(partial(upstream.follow_members, interval_seconds=1, log=null_logger()))
        services = ProxyServices(upstream=upstream, nursery=nursery)
        async with services.watches.open(ANYONE) as session:
            session.handle(create())
            await receive(session)
            [first] = cluster.members
            for _ in range(2):
                await cluster.add_member()
            await trio.sleep(2)
            await first.kill()
            await cluster.wait_leader()
            await put(services, b"a", b"1")
            assert await values(session, 1) == [b"1"]
        nursery.cancel_scope.cancel()


async def test_a_watch_from_a_compacted_revision_is_cancelled_with_the_compact_revision(
    autojump_clock: MockClock,
) -> None:
    async with MemoryCluster(1) as cluster, proxy(cluster) as services, services.watches.open(ANYONE) as session:
        for _ in range(5):
            newest = await put(services, b"a")
        await ask(services, "Compact", m.CompactionRequest(revision=newest))
        session.handle(create(start_revision=2))
        created, canceled = await receive(session), await receive(session)
        assert (created.created, canceled.canceled, canceled.compact_revision) == (True, True, newest)


async def test_a_watch_with_an_expired_auth_token_fails_when_the_proxy_reconnects(autojump_clock: MockClock) -> None:
    async with MemoryCluster(1, auth_token_ttl_seconds=2, bcrypt_cost=4) as cluster, proxy(cluster) as services:
        [member] = cluster.members
        await set_up(member)
        alice = CallContext(token=await log_in(member, "alice", "apw"))
        async with services.watches.open(alice) as session:
            session.handle(create())
            assert (await receive(session)).created
            await trio.sleep(5)  # an established watch needs no token
            await member.kill()
            await member.start()
            with pytest.raises(ApiError, match="invalid auth token") as ended, trio.fail_after(20):
                await receive(session)
            assert ended.value.code is Code.UNAVAILABLE
        async with services.watches.open(alice) as session:
            session.handle(create())
            refused = await receive(session)
            assert (refused.watch_id, refused.created, refused.canceled) == (-1, True, True)
            assert refused.cancel_reason == "rpc error: code = Unauthenticated desc = etcdserver: invalid auth token"


async def test_concurrent_keep_alives_for_one_lease_are_coalesced(autojump_clock: MockClock) -> None:
    async with MemoryCluster(1) as cluster, proxy(cluster) as services:
        await ask(services, "LeaseGrant", m.LeaseGrantRequest(ID=7, TTL=60))
        answers: list[Any] = []

        async def renew(lease: int) -> None:
            answers.append(await ask(services, "LeaseKeepAlive", m.LeaseKeepAliveRequest(ID=lease)))

        async with trio.open_nursery() as nursery:
            for lease in (7, 7, 7, 8):
                nursery.start_soon(renew, lease)
        assert sorted(answer.TTL for answer in answers) == [0, 60, 60, 60]
        assert cluster.members[0].parts.lessor.status().renewed == 1


async def test_serializable_reads_are_cached_for_a_second(autojump_clock: MockClock) -> None:
    async with MemoryCluster(1) as cluster, proxy(cluster) as services:

        async def read(*, serializable: bool = True) -> bytes:
            request = m.RangeRequest(key=b"a", range_end=b"b", serializable=serializable)
            found = (await ask(services, "Range", request)).kvs
            return b"".join(kv.value for kv in found)

        await put(services, b"a", b"1")
        assert await read() == b"1"
        await cluster.client.put("a", "2")
        assert (await read(), await read(serializable=False)) == (b"1", b"2")
        await trio.sleep(1.1)
        assert await read() == b"2"
        await put(services, b"a1", b"3")
        assert await read() == b"23", "a write through the proxy must be visible immediately"
        assert (services.cache.hits, services.cache.misses, len(services.cache)) == (1, 3, 1)


class LaggingCluster:
    """A fake upstream whose preferred member lags. `asked` records whether each read was serializable."""

    def __init__(self) -> None:
        self.header = m.ResponseHeader(revision=9)
        self.asked: list[bool] = []

    async def call(self, _: object, request: m.RangeRequest, __: CallContext) -> m.RangeResponse:
        self.asked.append(request.serializable)
        return m.RangeResponse(header=m.ResponseHeader(revision=5 if request.serializable else 9))


@pytest.mark.parametrize(("is_ordered", "revision", "asked"), [(False, 5, [True]), (True, 9, [True, False])])
async def test_the_serializable_ordering_flag_prevents_reads_from_returning_an_older_revision(
    is_ordered: bool, revision: int, asked: list[bool]
) -> None:
    cluster: Any = LaggingCluster()
    async with trio.open_nursery() as nursery:
        services = ProxyServices(upstream=cluster, nursery=nursery, is_ordered=is_ordered)
        for _ in range(2):  # the second read is served from the cache
            found = await ask(services, "Range", m.RangeRequest(key=b"a", serializable=True))
            assert (found.header.revision, cluster.asked) == (revision, asked)


async def test_member_list_returns_the_registered_proxies_instead_of_the_members(autojump_clock: MockClock) -> None:
    async with MemoryCluster(1) as cluster, upstream_of(cluster) as upstream, trio.open_nursery() as nursery:

        def registry(number: int, prefix: str = "proxies") -> Registry:
            own = ProxyAddress(f"host{number}", f"10.0.0.{number}:23790")
            return Registry(upstream=upstream, own=own, prefix=prefix, lease_seconds=5, log=null_logger())

        async def told(one: Registry) -> dict[str, list[str]]:
            services = ProxyServices(upstream=upstream, nursery=nursery, registry=one)
            members = (await ask(services, "MemberList", m.MemberListRequest())).members
            return {member.name: member.clientURLs for member in members}

        assert await told(registry(1, prefix="")) == {"host1": ["10.0.0.1:23790"]}
        assert await told(registry(1)) == {"host1": ["10.0.0.1:23790"]}, (
            "MemberList must return only this proxy while no proxies are registered"
        )
        await cluster.client.put("proxies/10.0.0.9:1", "written by hand")
        second = trio.CancelScope()

        async def run_second() -> None:
            with second:
                await registry(2).run()

        nursery.start_soon(registry(1).run)
        nursery.start_soon(run_second)
        await trio.sleep(1)
        assert await told(registry(3)) == {"host1": ["10.0.0.1:23790"], "host2": ["10.0.0.2:23790"]}
        assert json.loads((await cluster.client.get("proxies/10.0.0.1:23790")).kvs[0].value) == {
            "Op": 0,
            "Addr": "10.0.0.1:23790",
            "Metadata": '{"name": "host1"}',
        }
        second.cancel()
        await trio.sleep(1)
        assert await told(registry(3)) == {"host1": ["10.0.0.1:23790"]}
        nursery.cancel_scope.cancel()


async def test_proxy_registration_is_retried_after_a_failure(autojump_clock: MockClock) -> None:
    async with MemoryCluster(1) as cluster, upstream_of(cluster) as upstream, trio.open_nursery() as nursery:
        alarm = m.AlarmRequest(memberID=cluster.members[0].id, alarm=m.AlarmType.NOSPACE)
        await cluster.client.call(replace(alarm, action=m.AlarmAction.ACTIVATE))
        own = ProxyAddress("host", "10.0.0.1:23790")
        registry = Registry(upstream=upstream, own=own, prefix="proxies", lease_seconds=5, log=null_logger())
        nursery.start_soon(registry.run)
        await trio.sleep(5)
        await cluster.client.call(replace(alarm, action=m.AlarmAction.DEACTIVATE))
        await trio.sleep(5)
        assert (await cluster.client.get("proxies/", prefix=True)).count == 1
        nursery.cancel_scope.cancel()


async def test_the_namespace_option_confines_clients_to_a_key_prefix(autojump_clock: MockClock) -> None:
    async with MemoryCluster(1) as cluster, proxy(cluster, namespace=b"ns/") as services:
        async with services.watches.open(ANYONE) as session:
            session.handle(create(b"\0", range_end=b"\0"))
            await receive(session)
            await cluster.client.put("outside", "x")
            await put(services, b"a")
            [event] = (await receive(session)).events
            assert event.kv.key == b"a"
        assert (await cluster.client.get("ns/a")).count == 1
        everything = await ask(services, "Range", m.RangeRequest(key=b"\0", range_end=b"\0"))
        assert [kv.key for kv in everything.kvs] == [b"a"]


async def test_cluster_errors_are_relayed(autojump_clock: MockClock) -> None:
    async with MemoryCluster(1) as cluster, proxy(cluster) as services:
        with pytest.raises(ApiError, match="etcdserver: requested lease not found"):
            await ask(services, "LeaseRevoke", m.LeaseRevokeRequest(ID=9))


@pytest.mark.parametrize(
    "flag",
    [
        "--trusted-ca-file=ca.pem",
        "--client-crl-file=crl.pem",
        "--metrics-addr=https://127.0.0.1:0",
        "--listen-addr=https://127.0.0.1:0",
    ],
)
def test_flags_that_need_tls_are_rejected_if_no_cert_file_is_given(flag: str) -> None:
    (unused,) = free_ports(1)
    result = CliRunner().invoke(
        grpc_proxy, ["start", "--listen-addr=127.0.0.1:0", f"--endpoints=127.0.0.1:{unused}", flag]
    )
    assert result.exit_code == 1
    assert "requires TLS; add --cert-file" in result.output


def test_a_revocation_list_without_a_ca_is_rejected(tmp_path: Path) -> None:
    flags = ["--auto-tls", f"--data-dir={tmp_path}", "--client-crl-file=crl.pem"]
    result = CliRunner().invoke(grpc_proxy, ["start", "--listen-addr=127.0.0.1:0", *flags])
    assert (result.exit_code, list(tmp_path.iterdir())) == (1, [])
    assert "sends no certificate; add --trusted-ca-file" in result.output


def test_the_common_name_check_reads_a_certificate_with_a_harmless_encoding_flaw(tmp_path: Path) -> None:
    """Go and OpenSSL accept an explicit `critical: FALSE`, which DER omits."""
    pair = Authority(trustme.CA(), tmp_path).issue("proxy", name="root")
    der = ssl.PEM_cert_to_DER_cert(pair.certificate.path.read_text())
    flawed = der.replace(bytes.fromhex("551d130101ff"), bytes.fromhex("551d13010100"))
    assert flawed != der
    pair.certificate.path.write_text(ssl.DER_cert_to_PEM_cert(flawed))
    (unused,) = free_ports(1)
    flags = [f"--endpoints=127.0.0.1:{unused}", f"--cert={pair.certificate.path}", f"--key={pair.key.path}"]
    result = CliRunner().invoke(grpc_proxy, ["start", "--listen-addr=127.0.0.1:0", *flags])
    assert "has the common name 'root'" in result.output


@pytest.mark.process
def test_the_proxy_refuses_to_start_if_its_client_certificate_has_a_common_name(tmp_path: Path) -> None:
    authority = Authority(trustme.CA(), tmp_path)
    port, nobody = free_ports(2)
    command = [sys.executable, "-m", "trioetcd", "grpc-proxy", "start", f"--listen-addr=127.0.0.1:{port}"]
    command += [f"--endpoints=https://127.0.0.1:{nobody}", f"--cacert={authority.file.path}"]
    for name, first_line, status in (("root", "has the common name 'root'", 1), (None, "not reachable yet", 0)):
        pair = authority.issue("proxy", name=name)
        own = [f"--cert={pair.certificate.path}", f"--key={pair.key.path}"]
        with subprocess.Popen([*command, *own], stderr=subprocess.PIPE) as process:
            assert process.stderr is not None
            assert first_line in process.stderr.readline().decode()
            if status == 0:
                process.terminate()
            assert process.wait(60) == status


@pytest.mark.process
def test_the_proxy_can_skip_verifying_member_certificates(tmp_path: Path) -> None:
    port, secure = free_ports(2)
    member = lone_member("trioetcd", tmp_path)
    urls = f"{member.client_url},https://127.0.0.1:{secure}"
    member.command = [*member.command, "--auto-tls", f"--listen-client-urls={urls}"]
    command = [sys.executable, "-m", "trioetcd", "grpc-proxy", "start", f"--listen-addr=127.0.0.1:{port}"]
    command += [f"--endpoints=https://127.0.0.1:{secure}", "--insecure-skip-tls-verify"]
    with running(member), subprocess.Popen(command, stderr=subprocess.PIPE) as process:
        try:
            assert process.stderr is not None
            assert b"ready to proxy client requests" in process.stderr.readline()
            with Connection(("127.0.0.1", port)) as connection:
                assert b'"revision":"2"' in connection.request("POST", "/v3/kv/put", b'{"key":"YQ=="}').body
                assert b"etcd_server_has_leader" in connection.request("GET", "/metrics").body
        finally:
            process.kill()


@pytest.mark.process
def test_the_proxy_command_serves_clients(tmp_path: Path) -> None:
    (port,) = free_ports(1)
    member = lone_member("trioetcd", tmp_path)
    command = [sys.executable, "-m", "trioetcd", "grpc-proxy", "start", f"--listen-addr=127.0.0.1:{port}"]
    wrong = ["--experimental-leasing-prefix=x", "--resolver-prefix=x"]
    refused = subprocess.run([*command, *wrong], capture_output=True, text=True, check=False)
    assert refused.returncode == 2
    assert "--experimental-leasing-prefix is not supported" in refused.stderr
    assert "--resolver-ttl (1 or more)" in refused.stderr
    with running(member):
        command += [f"--endpoints=127.0.0.1:{member.client_port}", "--endpoints-auto-sync-interval=50ms"]
        command += ["--auto-tls", f"--data-dir={tmp_path}/proxy"]
        with subprocess.Popen(command, stderr=subprocess.PIPE) as process:
            assert process.stderr is not None
            assert b"automatically generate certificates" in process.stderr.readline()
            assert b"ready to proxy client requests" in process.stderr.readline()
            context = ssl.create_default_context(cafile=tmp_path / "proxy" / "fixtures" / "proxy" / "cert.pem")
            through = http.client.HTTPSConnection("127.0.0.1", port, timeout=60, context=context)
            for method, path, body, told in (
                ("GET", "/proxy/health", None, b'"health":"true"'),
                ("GET", "/proxy/metrics", None, b"\netcd_grpc_proxy_watchers_coalescing_total 0\n"),
                ("POST", "/v3/kv/put", '{"key":"YQ=="}', b'"revision":"2"'),
            ):
                through.request(method, path, body)
                answer = through.getresponse()
                assert (answer.status, told in answer.read()) == (200, True)
            through.close()
            with Connection(member.address) as connection:
                assert b'"count":"1"' in connection.request("POST", "/v3/kv/range", b'{"key":"YQ=="}').body
            process.send_signal(signal.SIGTERM)
            assert process.wait(60) == 0


async def test_the_end_of_a_watch_is_no_reason_to_replace_the_connection_to_a_member(autojump_clock: MockClock) -> None:
    async with MemoryCluster(1) as cluster, proxied(cluster) as client:
        await client.call(m.PutRequest(key=b"a"))
        dials, dial = [], cluster.network.dial

        async def count(*args: Any) -> Any:
            dials.append(args)
            return await dial(*args)

        cluster.network.dial = count
        for _ in range(3):
            async with client.stream(create()) as stream:
                await drain(stream, 2)
            await trio.sleep(20)
            await client.call(m.PutRequest(key=b"a"))
        assert not dials
