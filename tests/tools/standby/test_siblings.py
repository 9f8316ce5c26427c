"""A source has two standbys. After one is promoted, the other must not become a second writable cluster."""

from collections.abc import AsyncIterator
from contextlib import nullcontext
from typing import NamedTuple

import pytest
import trio
from trio.testing import MockClock

from tests.tools.standby.rig import (
    Intercepted,
    Pair,
    machine_of,
    open_sibling,
    stop_all,
    wipe,
    without_identity,
    writable,
    write_and_compact,
)
from trioetcd.api import messages as m
from trioetcd.client.blocks import background
from trioetcd.storage.changes import Diverged
from trioetcd.testing.cluster import MemoryCluster
from trioetcd.tools.standby.fence import unfence
from trioetcd.tools.standby.promotion import PromotionFailed
from trioetcd.tools.standby.replication import ReplicationLoop
from trioetcd.tools.standby.session import read_status


class Family(NamedTuple):
    first: Pair
    second: Pair

    @property
    def successor(self) -> Pair:
        """The second standby, with the first as its source."""
        return self.second._replace(source=self.first.standby, source_client=self.first.standby_client)


@pytest.fixture(params=["trioetcd", "etcd"])
async def family(request: pytest.FixtureRequest, pair: Pair) -> AsyncIterator[Family]:
    with without_identity(pair) if request.param == "etcd" else nullcontext(pair) as first:
        async with open_sibling(first) as second:
            await pair.source_client.put("shared", "v")
            yield Family(first, second)


async def test_a_standby_reports_its_siblings_fence_and_then_follows_the_sibling(
    autojump_clock: MockClock, family: Family
) -> None:
    follower = ReplicationLoop(hash_seconds=5, **family.second.arguments)
    async with background() as nursery:
        nursery.start_soon(follower.run)
        await trio.sleep(2)
        await family.first.promote()
        await family.first.standby_client.put("later", "v")
        await trio.sleep(20)
        assert "fenced for another standby" in follower.problem
        assert follower.lag_seconds > 15
    assert "`trioetcd standby follow`" in (await read_status(family.second.standby_client)).error
    async with family.successor.standby_client.watch("later") as watch, family.successor.following():
        assert (await anext(watch)).kv.key == b"later"  # a resync would have cancelled it
    assert not (await read_status(family.second.standby_client)).error
    await family.successor.promote()
    assert await writable(family.successor) == ["standby"]


@pytest.mark.parametrize("source", ["fenced", "stopped", "unchecked", "wiped and stopped"])
async def test_the_second_standby_is_promoted_only_if_the_operator_ignores_the_fence(
    autojump_clock: MockClock, family: Family, source: str
) -> None:
    second = family.second
    await family.first.promote()
    with pytest.raises(PromotionFailed, match="another standby"):
        await second.promote()
    if source != "fenced":
        async with second.following():
            await trio.sleep(10)
        if source.startswith("wiped"):
            await wipe(second.source)
            with pytest.raises(Diverged):
                await second.follow()
        await stop_all(second.source)
    options = {"source": None} if source == "unchecked" else {}
    with pytest.raises(PromotionFailed, match=r"second writable cluster.*--ignore-fence"):
        await second.force(**options)
    assert machine_of(second.standby).standby.active
    await second.force(ignores_fence=True, **options)
    await second.standby_client.put("k", "v")


@pytest.mark.parametrize("is_following", [False, True])
async def test_a_source_that_has_rejoined_as_a_standby_counts_as_fenced(
    autojump_clock: MockClock, pair: Pair, is_following: bool
) -> None:
    async with open_sibling(pair) as second:
        async with second.following():
            await trio.sleep(1)
        await pair.promote()
        await pair.reversed().rejoin()
        if is_following:
            with trio.move_on_after(30):
                await second.follow()
            await stop_all(pair.source)
        with pytest.raises(PromotionFailed, match="second writable cluster"):
            await second.force()
        await second.force(ignores_fence=True)


async def test_the_report_ends_when_the_siblings_promotion_is_rolled_back(
    autojump_clock: MockClock, family: Family
) -> None:
    first, second = family
    async with second.following():
        with pytest.raises(PromotionFailed, match="stays fenced"):
            await first.promote(switch=first.standby.members[0].kill)
        assert "another standby" in (await read_status(second.standby_client)).error
        await first.standby.start_all()
        await unfence(**first.arguments)
        await trio.sleep(5)
        assert not (await read_status(second.standby_client)).error


async def test_only_one_of_two_concurrent_forced_promotions_from_a_corrupt_source_succeeds(
    autojump_clock: MockClock, family: Family
) -> None:
    first, second = family
    await first.source_client.call(
        m.AlarmRequest(m.AlarmAction.ACTIVATE, first.source.members[0].id, m.AlarmType.CORRUPT)
    )
    with pytest.raises(PromotionFailed, match="a member of the source is corrupt"):
        await first.promote()

    async def let_first_win(request: object) -> object:
        await first.force()
        return await second.source_client.call(request)

    with pytest.raises(PromotionFailed, match="second writable cluster"):
        await second.force(source=Intercepted(second.source_client, m.AlarmAction.ACTIVATE, let_first_win))
    assert await writable(first) == ["standby"]


@pytest.mark.parametrize("command", ["follow", "rejoin"])
@pytest.mark.parametrize("is_forced", [False, True])
async def test_a_standby_that_is_behind_its_promoted_sibling_needs_no_confirmation(
    autojump_clock: MockClock, family: Family, command: str, is_forced: bool
) -> None:
    first, second = family
    async with second.following():
        pass
    await first.source_client.put("missed", "v")
    async with first.following():
        pass
    await (first.force(source=None) if is_forced else first.promote())
    if command == "rejoin":
        assert (await family.successor.rejoin()).has_resynced == is_forced
    async with family.successor.following():
        await first.standby_client.put("later", "v")


async def test_a_standby_that_is_ahead_of_its_promoted_sibling_needs_confirmation(
    autojump_clock: MockClock, family: Family
) -> None:
    first, second = family
    async with first.following():
        pass
    async with second.following():
        await first.source_client.put("only here", "v")
    await first.force(source=None)
    await write_and_compact(first.standby_client)
    for command in (family.successor.follow, family.successor.rejoin):
        with pytest.raises(Diverged, match=r"revisions 4 to 4 exist only on this cluster.*--discard-local-data"):
            await command()
    assert machine_of(second.standby).store.get(b"only here")
    await family.successor.rejoin(may_discard=True)
    async with family.successor.following():
        pass


async def test_a_sibling_that_was_promoted_from_etcd_and_has_compacted_is_followed_if_it_is_trusted(
    autojump_clock: MockClock, pair: Pair
) -> None:
    with without_identity(pair) as first:
        async with open_sibling(first) as second:
            async with second.following():
                await first.source_client.put("later", "overwritten")
            await first.promote()
            await write_and_compact(first.standby_client)
            successor = Family(first, second).successor
            with pytest.raises(Diverged, match="--trust-source"):
                await successor.follow()
            async with successor.following(trusts_source=True):
                pass


async def test_a_standby_resyncs_after_wrong_endpoints_are_corrected(autojump_clock: MockClock, pair: Pair) -> None:
    async with pair.following():
        await pair.source_client.put("k", "v")
    async with MemoryCluster(1, seed=9, initial_cluster_token="unrelated") as unrelated:
        with pytest.raises(Diverged, match="the endpoints are wrong"):
            await pair.follow(source=unrelated.client)
    await write_and_compact(pair.source_client)
    async with pair.following():
        pass


@pytest.mark.parametrize("is_compacted", [False, True])
async def test_a_standby_that_is_created_from_a_standbys_snapshot_follows_the_source(
    autojump_clock: MockClock, pair: Pair, is_compacted: bool
) -> None:
    async with pair.following():
        await pair.source_client.put("later", "copied")
    async with pair.standby_client.snapshot() as blobs:
        pair.snapshot.write_bytes(b"".join([blob async for blob in blobs]))
    await (write_and_compact(pair.source_client) if is_compacted else pair.source_client.put("later", "newer"))
    async with open_sibling(pair) as second:
        async with second.following():
            await trio.sleep(1)
        await second.promote()
        assert await writable(second) == ["standby"]
