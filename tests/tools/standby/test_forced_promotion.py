"""`promote --force` needs evidence that the source cannot accept writes."""

from collections.abc import AsyncIterator
from contextlib import nullcontext
from dataclasses import replace
from pathlib import Path
from random import Random

import pytest
import trio
from trio.testing import MockClock

from tests.tools.standby.rig import (
    Intercepted,
    Pair,
    enable_auth,
    machine_of,
    open_pair,
    start_again,
    stop_all,
    writable,
)
from trioetcd.api import messages as m
from trioetcd.api.errors import Code
from trioetcd.client import Compacted, EtcdError
from trioetcd.config import parse_urls
from trioetcd.testing.cluster import MemoryCluster
from trioetcd.testing.member import open_client
from trioetcd.tools.standby.promotion import PromotionFailed


@pytest.fixture
async def large_pair(tmp_path: Path) -> AsyncIterator[Pair]:
    async with open_pair(tmp_path, 3) as opened:
        yield opened


async def force_with(pair: Pair, *urls: str) -> None:
    async with open_client(pair.source.network, urls, Random(0)) as source:
        await pair.force(source=source, source_endpoints=urls)


@pytest.mark.parametrize("remedy", ["stop it", "use --fence-source"])
async def test_forced_promotion_is_refused_while_the_source_is_writable(
    autojump_clock: MockClock, pair: Pair, remedy: str
) -> None:
    with pytest.raises(PromotionFailed, match=f"running and not fenced.*{remedy}"):
        await pair.force()
    assert await writable(pair) == ["source"]
    if remedy == "stop it":
        await stop_all(pair.source)
    await (pair.force() if remedy == "stop it" else pair.promote())
    await pair.standby_client.put("k", "v")


async def test_forced_promotion_needs_only_a_quorum_of_standby_members_and_cancels_watches(
    autojump_clock: MockClock, tmp_path: Path
) -> None:
    async with open_pair(tmp_path, 3) as pair:
        async with pair.following():
            await pair.source_client.put("kept", "v")
        lost = (await pair.source_client.put("lost", "v")).header.revision
        for member in (*pair.source.members, *pair.standby.members):
            await member.kill()
        async with trio.open_nursery() as nursery:
            for member in pair.standby.members[:2]:
                nursery.start_soon(member.start)
        client = pair.standby_client
        async with client.watch("lost", start_revision=lost + 1) as watch:
            last = await pair.force()
            assert (await client.put("lost", "new")).header.revision == 1004
            with pytest.raises(Compacted):
                await anext(watch)
        assert last.header.revision == 3
        await pair.standby.start_all()
        await pair.standby.wait_converged()


async def test_a_failed_promotion_keeps_the_source_fenced_after_a_concurrent_forced_promotion(
    autojump_clock: MockClock, pair: Pair
) -> None:
    async def force_then_fail() -> None:
        await pair.force()
        raise PromotionFailed("the switch failed")

    with pytest.raises(PromotionFailed):
        await pair.promote(switch=force_then_fail)
    assert await writable(pair) == ["standby"]


@pytest.mark.parametrize("is_only_endpoint", [False, True])
async def test_forced_promotion_is_refused_if_only_one_source_member_is_isolated(
    autojump_clock: MockClock, large_pair: Pair, is_only_endpoint: bool
) -> None:
    first = large_pair.source.members[0]
    large_pair.source.isolate(first)
    await trio.sleep(10)
    options = {"source": first.client, "source_endpoints": [first.client_url]} if is_only_endpoint else {}
    with pytest.raises(PromotionFailed, match="may still have a quorum" if is_only_endpoint else "not fenced"):
        await large_pair.force(**options)
    assert machine_of(large_pair.standby).standby.active
    for member in large_pair.source.others(first):  # "Stop them, and list every member's client URL."
        await member.kill()
    await large_pair.force()


async def test_forced_promotion_is_refused_if_the_source_times_out(autojump_clock: MockClock, pair: Pair) -> None:
    pair.source.network.partition("client", "m0")
    with pytest.raises(PromotionFailed, match=r"cannot tell whether .*10.0.0.1:2379.*omit --source-endpoints"):
        await pair.force()
    assert machine_of(pair.standby).standby.active
    await pair.force(source=None)


@pytest.mark.parametrize("code", [Code.RESOURCE_EXHAUSTED, Code.UNAVAILABLE, Code.INTERNAL])
async def test_forced_promotion_is_refused_if_the_source_returns_an_error(
    autojump_clock: MockClock, pair: Pair, code: Code
) -> None:
    async def fail(_: object) -> None:
        raise EtcdError(code, "an error")

    with pytest.raises(PromotionFailed):
        await pair.force(source=Intercepted(pair.source_client, m.AlarmRequest, fail))
    assert await writable(pair) == ["source"]


async def test_forced_promotion_succeeds_if_a_majority_of_source_members_are_down(
    autojump_clock: MockClock, large_pair: Pair
) -> None:
    for member in large_pair.source.members[1:]:
        await member.kill()
    await large_pair.force()
    await large_pair.standby_client.put("k", "v")


async def test_forced_promotion_is_refused_while_a_running_member_cannot_list_the_others(
    autojump_clock: MockClock, tmp_path: Path
) -> None:
    """Its login needs a quorum. The standby's record lacks two members, with which it can regain one."""
    async with open_pair(tmp_path, 3, standby_size=1) as pair:

        async def force() -> None:
            urls, login = [one.client_url for one in pair.source.members], ("root", "secret")
            async with open_client(pair.source.network, urls, Random(0), credentials=login, retry_seconds=0) as new:
                await pair.force(source=new)

        first, second, third = pair.source.members
        for _ in range(2):
            await pair.source.add_member()
        await enable_auth(pair.source_client)
        await pair.source.wait_converged()
        await first.kill()
        await second.kill()
        pair.source.isolate(third)
        with pytest.raises(PromotionFailed, match="cannot tell whether the source is down"):
            await force()
        await stop_all(pair.source)
        await force()
        await pair.standby_client.put("k", "v")


async def test_a_standby_over_its_quota_is_not_promoted(autojump_clock: MockClock, tmp_path: Path) -> None:
    async with open_pair(tmp_path, standby_settings={"quota_backend_bytes": 100_000}) as pair:
        async with pair.following():
            await pair.source_client.put("large", pair.runtime.random.randbytes(200_000))
        await pair.source.members[0].kill()
        with pytest.raises(PromotionFailed, match="quota-backend-bytes"):
            await pair.force()
        assert machine_of(pair.standby).standby.active
        (member,) = pair.standby.members
        await member.stop()
        member.config = replace(member.config, quota_backend_bytes=1_000_000)
        await start_again(pair.standby)
        await pair.force()
        await pair.standby_client.put("k", "v")


async def test_an_added_but_unstarted_standby_member_does_not_block_a_forced_promotion(
    autojump_clock: MockClock, pair: Pair
) -> None:
    """This is the state while `member replace` waits for the new host."""
    await pair.standby.call_member_add(is_learner=True)
    async with pair.following():
        await pair.source_client.put("k", "v")
    await pair.source.members[0].kill()
    await pair.force()
    assert await pair.standby_client.get_value("k") == b"v"


@pytest.mark.parametrize("replicator", ["running", "stopped", "never started"])
async def test_forced_promotion_is_refused_if_only_the_named_source_member_has_died(
    autojump_clock: MockClock, large_pair: Pair, replicator: str
) -> None:
    dead, second, _ = large_pair.source.members
    if replicator == "stopped":
        async with large_pair.following():
            await trio.sleep(2)
    async with large_pair.following() if replicator == "running" else nullcontext():
        await dead.kill()
        await trio.sleep(10)
        with pytest.raises(PromotionFailed, match=r"may still have a quorum.*Stop them, and list every member"):
            await large_pair.force(source_endpoints=[dead.client_url])
    assert await writable(large_pair) == ["source"]
    await second.kill()
    await large_pair.force()


async def test_forced_promotion_is_refused_if_the_endpoints_belong_to_no_member(
    autojump_clock: MockClock, pair: Pair
) -> None:
    with pytest.raises(PromotionFailed, match=r"not known to be down: m0 \(http://10.0.0.1:2379\)"):
        await force_with(pair, "http://10.0.0.1:2479")
    assert await writable(pair) == ["source"]


async def test_forced_promotion_counts_members_that_were_added_later(autojump_clock: MockClock, pair: Pair) -> None:
    async with pair.following():
        added = [await pair.source.add_member() for _ in range(2)]
        await trio.sleep(5)
    await pair.source.members[0].kill()
    with pytest.raises(PromotionFailed, match="may still have a quorum"):
        await pair.force(source_endpoints=[pair.source.members[0].client_url])
    await added[0].kill()
    await force_with(pair, *(member.client_url for member in pair.source.members))


async def test_forced_promotion_recognizes_an_endpoint_that_only_the_replicator_has_used(
    autojump_clock: MockClock, tmp_path: Path
) -> None:
    async with open_pair(tmp_path, advertise_client_urls=parse_urls("http://behind-nat:2379")) as pair:
        async with pair.following(source_endpoints=[pair.source.members[0].client_url]):
            await trio.sleep(2)
        await stop_all(pair.source)
        await pair.force()
        await pair.standby_client.put("k", "v")


async def test_forced_promotion_is_refused_while_changes_arrive_by_another_route(
    autojump_clock: MockClock, pair: Pair
) -> None:
    """The operator's host is rejected, as by a firewall, but the replicator's is not."""
    async with pair.following(), MemoryCluster(1, start=False) as unreachable:
        await trio.sleep(2)
        with pytest.raises(PromotionFailed, match="still receives its changes"):
            await pair.force(source=unreachable.client)
    assert await writable(pair) == ["source"]


async def test_a_running_learner_does_not_keep_the_source_from_counting_as_lost(
    autojump_clock: MockClock, pair: Pair
) -> None:
    (voter,) = pair.source.members
    learner = await pair.source.add_member(is_learner=True)
    async with pair.following():
        await trio.sleep(5)
    with pytest.raises(PromotionFailed, match="may still have a quorum"):
        await force_with(pair, learner.client_url)
    await voter.kill()
    await force_with(pair, voter.client_url, learner.client_url)
    await pair.standby_client.put("k", "v")
