"""Serializable reads at a revision that the client learned from another member, as Go's STM sends them."""

import pytest
import trio

from tests.node.auth.auth_calls import ask
from tests.node.service.two_steps import Heard, begin
from trioetcd.api import messages as m
from trioetcd.api.errors import ApiError, ErrorKind
from trioetcd.node.calls import WouldBlock
from trioetcd.testing.cluster import MemoryCluster

PUT = m.PutRequest(key=b"a", value=b"1")


def range_at(revision):
    return m.RangeRequest(key=b"a", revision=revision, serializable=True)


def txn_at(revision):
    return m.TxnRequest(success=[m.RequestOp(request_range=range_at(0)), m.RequestOp(request_range=range_at(revision))])


def else_at(revision):
    never = m.Compare(key=b"none", target=m.CompareTarget.VERSION, result=m.CompareResult.GREATER, version=0)
    return m.TxnRequest(compare=[never], failure=[m.RequestOp(request_range=range_at(revision))])


@pytest.fixture(params=[range_at, txn_at, else_at])
def read_at(request):
    return request.param


async def test_a_lagging_follower_waits_for_the_requested_revision_before_serving_a_read(autojump_clock, read_at):
    async with MemoryCluster(3) as cluster:
        leader = await cluster.wait_leader()
        follower = cluster.others(leader)[0]
        cluster.network.pause(follower.name)
        revision = (await ask(leader, PUT)).header.revision
        cluster.network.resume(follower.name)

        with pytest.raises(WouldBlock):
            begin(follower, read_at(revision), Heard())
        response = await ask(follower, read_at(revision))

        found = response if isinstance(response, m.RangeResponse) else response.responses[-1].response_range
        assert [kv.value for kv in found.kvs] == [b"1"]


@pytest.mark.parametrize(("isolated_seconds", "seconds_max"), [(None, 0.01), (0, 1.01), (5, 1.01)])
async def test_a_read_at_a_future_revision_is_rejected_within_a_second(
    autojump_clock, read_at, isolated_seconds, seconds_max
):
    async with MemoryCluster(3) as cluster:
        follower = cluster.others(await cluster.wait_leader())[0]
        if isolated_seconds is not None:
            cluster.isolate(follower)
            await trio.sleep(isolated_seconds)

        with trio.fail_after(seconds_max), pytest.raises(ApiError) as caught:
            await ask(follower, read_at(100))

        assert caught.value == ApiError.of(ErrorKind.FUTURE_REV)


async def test_a_read_at_an_applied_revision_does_not_wait(autojump_clock, read_at):
    async with MemoryCluster(3) as cluster:
        follower = cluster.others(await cluster.wait_leader())[0]
        revision = (await ask(follower, PUT)).header.revision
        cluster.isolate(follower)

        assert not begin(follower, read_at(revision), Heard())
        with trio.fail_after(0.01):
            assert (await ask(follower, read_at(revision))).header.revision == revision
