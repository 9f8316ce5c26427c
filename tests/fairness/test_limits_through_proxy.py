"""Limits and blocks reach the users of a gRPC proxy, who share its connection to the member."""

from __future__ import annotations

import pytest

from tests.fairness.limited import REFUSED, limited
from tests.node.auth.auth_calls import ask, log_in, set_up
from tests.proxy.rig import create, drain, proxied, values
from trioetcd.api import messages as m
from trioetcd.client import EtcdError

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
