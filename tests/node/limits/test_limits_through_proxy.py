"""Limits and blocks reach the users of a gRPC proxy, who share its connection to the member."""

from random import Random

import pytest
import trio

from tests.node.auth.auth_calls import ask, log_in, set_up
from tests.node.limits.limited import PROTOCOLS, REFUSED, limited
from tests.tools.proxy.rig import PROXY_URL, create, drain, proxied, values
from trioetcd.api import messages as m
from trioetcd.api.services import PROBE_READ
from trioetcd.client import EtcdError, connect
from trioetcd.net.http11 import ClientConnection

PUT = m.PutRequest(key=b"a", value=b"v")
RENEW = m.LeaseKeepAliveRequest(ID=1)


async def test_blocking_a_user_ends_its_streams_and_spares_the_others(autojump_clock, tmp_path):
    async with limited(tmp_path) as world, proxied(world.cluster) as proxy:
        await ask(world.member, m.LeaseGrantRequest(TTL=600, ID=1))
        await set_up(world.member)
        alice, root = await log_in(world.member, "alice", "apw"), await log_in(world.member, "root", "rpw")
        async with proxy.stream(create(), alice) as of_alice, proxy.stream(create(), root) as of_root:
            assert [(await one.receive()).created for one in (of_alice, of_root)] == [True, True]
            await world.limit("users: {alice: {blocked: true}}")
            for request in (PUT, RENEW):
                with pytest.raises(EtcdError, match=REFUSED):
                    await proxy.call(request, alice)
                await proxy.call(request, root)
            assert values(await drain(of_root)) == [b"v"]
            with pytest.raises(EtcdError, match=REFUSED):
                await drain(of_alice, 60)
        async with proxy.stream(create(), alice) as again:
            with pytest.raises(EtcdError, match=REFUSED):
                await drain(again, 60)


@pytest.mark.parametrize("transport", ["grpc", "json"])
async def test_watches_that_resume_together_outlast_a_rate_limit(autojump_clock, tmp_path, transport):
    async with (
        limited(tmp_path, "default: {calls-per-second: 2}") as world,
        proxied(world.cluster),
        connect(
            PROXY_URL,
            open_stream=lambda _: world.cluster.network.host("client").dial(PROXY_URL),
            transport=transport,
            random=Random(0),
        ) as client,
        trio.open_nursery() as nursery,
    ):
        keys, seen = [b"%d" % number for number in range(6)], []

        async def follow(key: bytes) -> None:
            async with client.watch(key) as watch:
                seen.append((await anext(watch)).kv.key)

        for key in keys:
            nursery.start_soon(follow, key)
            await trio.sleep(1)
        await world.member.stop()
        await world.member.start()
        await trio.sleep(10)
        for key in keys:
            await ask(world.member, m.PutRequest(key=key))
        await trio.sleep(30)
        assert sorted(seen) == keys


async def dial_proxy(world):
    return await world.cluster.network.host("client").dial(PROXY_URL)


async def probe(world, path: str) -> int:
    return (await ClientConnection(await dial_proxy(world), host="a").request("GET", path)).status


@pytest.mark.parametrize("protocol", ["grpc", "json"])
async def test_the_proxy_forwards_its_clients_deadline(autojump_clock, tmp_path, protocol):
    async with limited(tmp_path, "default: {calls-per-second: 0.01}") as world, proxied(world.cluster):
        caller = await PROTOCOLS[protocol]().open(world, await dial_proxy(world), None)
        caller.timeout, began_at = "2S", trio.current_time()
        assert await caller.put() == REFUSED  # the proxy's check at startup took the only turn
        assert trio.current_time() - began_at == pytest.approx(1, abs=0.1)


@pytest.mark.parametrize("protocol", ["grpc", "json"])
async def test_a_waiting_write_is_not_applied_once_its_client_has_left_the_proxy(autojump_clock, tmp_path, protocol):
    async with limited(tmp_path, "default: {calls-per-second: 0.5}") as world, proxied(world.cluster):
        caller = await PROTOCOLS[protocol]().open(world, await dial_proxy(world), None)
        with trio.move_on_after(1) as scope:
            await caller.put()
        await caller.close()
        await trio.sleep(10)
        assert (scope.cancelled_caught, world.writes) == (True, 0)


@pytest.mark.parametrize("entry", ["calls-per-second: 0.01", "blocked: true"])
async def test_a_limited_proxy_passes_its_probes_within_the_kubelets_timeout(autojump_clock, tmp_path, entry):
    async with limited(tmp_path, f"default: {{{entry}}}") as world, proxied(world.cluster):
        for path in ("/livez", "/health", "/readyz"):
            with trio.fail_after(1):
                assert await probe(world, path) == 200


async def test_a_limited_proxy_still_reports_a_lost_quorum(autojump_clock, tmp_path):
    async with limited(tmp_path, "default: {calls-per-second: 0.01}", size=3) as world, proxied(world.cluster):
        _, *others = world.cluster.members
        for member in others:
            await member.stop()
        await trio.sleep(10)
        assert [await probe(world, path) for path in ("/livez", "/health", "/readyz")] == [200, 503, 503]


@pytest.mark.parametrize("namespace", [b"", b"tenant/"])
async def test_a_probe_takes_no_turn_unlike_other_reads_of_its_key(autojump_clock, tmp_path, namespace):
    async with (
        limited(tmp_path, "default: {calls-per-second: 1}") as world,
        proxied(world.cluster, namespace=namespace) as proxy,
    ):
        for request, is_free in [(PROBE_READ, True), (m.RangeRequest(key=PROBE_READ.key), False)]:
            started_at = trio.current_time()
            for _ in range(10):
                await proxy.call(request)
            assert (trio.current_time() - started_at < 1) == is_free
