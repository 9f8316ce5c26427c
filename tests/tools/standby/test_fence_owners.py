"""A fence belongs to one standby and one attempt, and the alarm of a member is not a fence."""

from contextlib import nullcontext
from dataclasses import replace
from pathlib import Path

import pytest
import trio
from trio.testing import MockClock

from tests.harness.mistakes import copy_disk, set_disk
from tests.tools.standby.rig import (
    Pair,
    machine_of,
    open_pair,
    open_sibling,
    start_again,
    stop_all,
    without_identity,
    writable,
)
from trioetcd.api import messages as m
from trioetcd.client.blocks import background
from trioetcd.testing.member import MemoryMember
from trioetcd.tools.standby.fence import StillFenced, unfence
from trioetcd.tools.standby.promotion import PromotionFailed
from trioetcd.tools.standby.session import read_status


async def raise_alarm(pair: Pair, alarm_id: int) -> None:
    await pair.source_client.call(m.AlarmRequest(m.AlarmAction.ACTIVATE, alarm_id, m.AlarmType.CORRUPT))


async def test_the_replicator_of_a_twin_leaves_the_fence_in_place(autojump_clock: MockClock, pair: Pair) -> None:
    async with open_sibling(pair, is_twin=True) as twin, background() as nursery:
        ids = {(await read_status(one.standby_client)).header.cluster_id for one in (pair, twin)}
        assert len(ids) == 1
        nursery.start_soon(twin.follow)
        await trio.sleep(3)
        await pair.promote()
        await trio.sleep(10)
        assert await writable(pair) == ["standby"]
        assert "fenced for another standby" in (await read_status(twin.standby_client)).error


async def test_no_command_of_a_twin_takes_the_fence_for_its_own(autojump_clock: MockClock, pair: Pair) -> None:
    async with open_sibling(pair, is_twin=True) as twin:
        await pair.promote()
        with pytest.raises(StillFenced, match="still rejects writes"):
            await unfence(**twin.arguments)
        for command in (twin.promote, twin.force):
            with pytest.raises(PromotionFailed, match="another standby"):
                await command()
        assert await writable(twin) == []


async def test_a_twin_rejoins_the_promoted_standby(autojump_clock: MockClock, pair: Pair) -> None:
    async with open_sibling(pair, is_twin=True) as twin:
        async with twin.following():
            await trio.sleep(1)
        await pair.promote()
        successor = twin._replace(source=pair.standby, source_client=pair.standby_client)
        await successor.rejoin()
        await successor.promote()
        assert await writable(successor) == ["standby"]


async def test_only_unfence_lifts_a_fence_of_0_5_0(autojump_clock: MockClock, pair: Pair) -> None:
    cluster_id = (await read_status(pair.standby_client)).header.cluster_id
    async with pair.following():
        await trio.sleep(3)
        await raise_alarm(pair, cluster_id >> 32 << 32 | 1)
        await trio.sleep(10)
        assert await writable(pair) == []
    for command in (pair.promote, pair.force):
        with pytest.raises(PromotionFailed, match=r"does not identify its standby.*`trioetcd standby unfence`"):
            await command()
    assert await unfence(**pair.arguments) == 1
    await pair.promote()
    assert await writable(pair) == ["standby"]


async def force(pair: Pair, member: MemoryMember) -> None:
    """Recover the stopped standby from one member, and restart that without the flag."""
    pair.standby.members = (member,)
    for is_forced in (True, False):
        member.config = replace(member.config, force_new_cluster=is_forced)
        await stop_all(pair.standby)
        await start_again(pair.standby)


@pytest.mark.parametrize("forces", [1, 2])
async def test_a_standby_that_was_forced_lifts_its_earlier_fence(
    autojump_clock: MockClock, tmp_path: Path, forces: int
) -> None:
    async with open_pair(tmp_path, standby_size=3) as pair:
        with pytest.raises(PromotionFailed, match="stays fenced"):
            await pair.promote(switch=lambda: stop_all(pair.standby))
        for _ in range(forces):
            await force(pair, pair.standby.members[0])
        async with pair.following():
            await trio.sleep(10)
        with pytest.raises(PromotionFailed, match="`trioetcd standby unfence`"):
            await pair.promote()
        assert await writable(pair) == []
        assert await unfence(**pair.arguments) == 1
        assert await writable(pair) == ["source"]
        await pair.promote()
        assert await writable(pair) == ["standby"]


async def test_a_forced_copy_leaves_a_later_fence_of_its_original(autojump_clock: MockClock, pair: Pair) -> None:
    async with open_sibling(pair, is_twin=True) as copy:
        async with pair.following():
            await trio.sleep(3)
        await stop_all(copy.standby)
        set_disk(copy.standby.members[0], copy_disk(pair.standby.members[0]))
        await force(copy, copy.standby.members[0])
        await pair.promote()
        with pytest.raises(StillFenced, match="still rejects writes"):
            await unfence(**copy.arguments)
        assert await writable(pair) == ["standby"]


@pytest.mark.parametrize("is_corrupt", [False, True])
async def test_unfence_fails_while_another_alarm_stops_the_source(
    autojump_clock: MockClock, pair: Pair, is_corrupt: bool
) -> None:
    await raise_alarm(pair, pair.source.members[0].id if is_corrupt else 99)
    with pytest.raises(StillFenced, match=r"still rejects writes.*`trioetcd alarm disarm`"):
        await unfence(**pair.arguments)
    assert await writable(pair) == []


@pytest.mark.parametrize(
    ("kind", "evidence"), [("trioetcd", "the source"), ("etcd", "the snapshot"), ("etcd", "the replicator")]
)
async def test_the_alarm_of_a_removed_member_is_not_a_fence(
    autojump_clock: MockClock, tmp_path: Path, kind: str, evidence: str
) -> None:
    async with open_pair(tmp_path, 3, standby_size=1) as opened:
        with without_identity(opened) if kind == "etcd" else nullcontext(opened) as pair:
            corrupt = pair.source.members[2] if evidence == "the snapshot" else await pair.source.add_member()
            if evidence == "the replicator":
                async with pair.following():
                    await trio.sleep(3)
            await raise_alarm(pair, corrupt.id)
            await pair.source.remove_member(corrupt)
            async with pair.following():
                await trio.sleep(12)
            assert not machine_of(pair.standby).standby.status.error
            with pytest.raises(PromotionFailed, match="a member of the source is corrupt"):
                await pair.promote()
            await pair.force()
            assert await writable(pair) == ["standby"]


async def test_an_alarm_that_no_known_member_raised_stays_a_fence(autojump_clock: MockClock, tmp_path: Path) -> None:
    async with open_pair(tmp_path, 3, standby_size=1) as opened:
        with without_identity(opened) as pair:
            unseen = await pair.source.add_member()
            await raise_alarm(pair, unseen.id)
            await pair.source.remove_member(unseen)
            with pytest.raises(PromotionFailed, match="second writable cluster"):
                await pair.force()
