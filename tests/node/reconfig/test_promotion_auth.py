"""With auth enabled, only root can promote a learner, whichever member or port receives the request."""

import pytest
import trio
from trio.testing import MockClock

from tests.node.auth.auth_calls import ask, log_in, set_up
from trioetcd.api import messages as m
from trioetcd.api.errors import ApiError
from trioetcd.net.http11 import ClientConnection
from trioetcd.node.calls import CallContext
from trioetcd.testing.cluster import MemoryCluster


async def test_the_peer_port_refuses_promotion_when_auth_is_enabled(autojump_clock: MockClock) -> None:
    async with MemoryCluster(1, bcrypt_cost=4) as cluster:
        [leader] = cluster.members
        learner = await cluster.add_member(is_learner=True)
        await set_up(leader)
        await cluster.wait_converged()
        stream = await cluster.network.host("client").dial(str(leader.config.listen_peer_urls[0]))
        connection = ClientConnection(stream, host="m0")
        response = await connection.request("POST", f"/members/promote/{learner.id}")
        await connection.aclose()
        await trio.sleep(1)
        assert learner.parts.membership.is_learner
        # A follower running 0.2.0 relays this code and message to its client.
        assert (response.status, response.headers.get(b"x-error-code")) == (400, b"7")
        assert b"send the request to the leader" in response.body


@pytest.mark.parametrize("credential", ["token", "certificate"])
async def test_root_can_promote_a_learner_through_a_follower(autojump_clock: MockClock, credential: str) -> None:
    async with MemoryCluster(2, bcrypt_cost=4) as cluster:
        [follower] = cluster.others(await cluster.wait_leader())
        learner = cluster.new_member(added := await cluster.call_member_add(is_learner=True))
        await set_up(follower)
        token = await log_in(follower, "root", "rpw")
        root = CallContext(token=token) if credential == "token" else CallContext(certificate_user="root")
        request = m.MemberPromoteRequest(ID=added.member.ID)
        with pytest.raises(ApiError, match="in sync with leader"):
            await ask(follower, request, context=root)
        await learner.start()
        await cluster.wait_converged()
        with pytest.raises(ApiError, match="permission denied"):
            await ask(follower, request, await log_in(follower, "alice", "apw"))
        promoted = await ask(follower, request, context=root)
        assert [member.isLearner for member in promoted.members] == [False] * 3
