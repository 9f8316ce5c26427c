"""Limits and blocks reach the users of a gRPC proxy, who share its connection to the member."""

from __future__ import annotations

from random import Random

import pytest
import trio

from tests.fairness.limited import REFUSED, limited
from tests.node.auth.auth_calls import ask, log_in, set_up
from tests.proxy.rig import PROXY_URL, create, drain, proxied, values
from trioetcd.api import messages as m
from trioetcd.client import EtcdError, connect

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
