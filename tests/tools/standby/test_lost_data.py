"""Members of a cluster that was created from a snapshot may not start with empty disks as if they were new."""

from collections.abc import AsyncIterator
from dataclasses import replace
from pathlib import Path

import pytest
import trio
from trio.testing import MockClock

from tests.tools.standby.rig import open_pair
from trioetcd.api import messages as m
from trioetcd.config import StartRefused
from trioetcd.testing.cluster import MemoryCluster


@pytest.fixture
async def promoted(tmp_path: Path) -> AsyncIterator[MemoryCluster]:
    """As after `standby init`, the members' IDs are not derived from the token in their start commands."""
    async with open_pair(tmp_path, 3) as pair:
        await pair.promote()
        await pair.standby.wait_converged()
        for member in pair.standby.members:
            member.config = replace(member.config, initial_cluster_token="as in the start command")
        yield pair.standby


async def test_wiped_members_refuse_to_start_as_a_new_cluster(
    autojump_clock: MockClock, promoted: MemoryCluster
) -> None:
    for member in promoted.members[1:]:
        await member.kill()
        member.wipe()
    for member in promoted.members[1:]:
        with pytest.raises(StartRefused, match="has run before"), trio.fail_after(60):
            await member.start()


async def test_a_replaced_member_joins_with_its_old_start_command(
    autojump_clock: MockClock, promoted: MemoryCluster
) -> None:
    member, client = promoted.members[2], promoted.members[0].client
    await trio.sleep(10)
    await promoted.remove_member(member)
    member.wipe()
    with pytest.raises(StartRefused, match="was removed"), trio.fail_after(60):
        await member.start()
    await trio.sleep(10)
    urls = [str(url) for url in member.config.initial_advertise_peer_urls]
    added = await client.call(m.MemberAddRequest(peerURLs=urls, isLearner=True))
    with trio.fail_after(60):
        await member.start()
    assert member.id == added.member.ID
    await promoted.wait_for(lambda: member.parts.machine.store.get(b"first"), "the data to arrive")
