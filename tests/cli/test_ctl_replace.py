"""Running `member replace` again after an interruption."""

from __future__ import annotations

from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from trioetcd.cli.ctl import replace_member
from trioetcd.cli.ctl.exits import Refusal
from trioetcd.testing.cluster import MemoryCluster


@pytest.mark.parametrize("is_promoted", [False, True])
@pytest.mark.parametrize("is_removed", [False, True])
async def test_member_replace_can_be_rerun_after_the_new_member_has_started(
    autojump_clock: object, monkeypatch: pytest.MonkeyPatch, is_promoted: bool, is_removed: bool
) -> None:
    monkeypatch.setattr(replace_member, "_is_reachable", AsyncMock(return_value=True))
    async with MemoryCluster(3) as cluster:
        leader = await cluster.wait_leader()
        old, other = cluster.others(leader)
        new = await cluster.add_member(is_learner=True)
        await cluster.wait_for(
            lambda: all(one.name for one in leader.parts.machine.members.members()),
            "the new member to publish its name",
        )
        if is_promoted:
            await cluster.promote_member(new)
        if is_removed:
            await cluster.remove_member(old, through=leader.client)
        call = SimpleNamespace(client=leader.client)
        [urls] = [one.peerURLs for one in (await call.client.member_list()).members if one.name == new.name]
        voters = [leader.name, other.name, new.name]
        if is_promoted and not is_removed:
            with pytest.raises(Refusal, match="trioetcd member remove"):
                await replace_member.replace(call, old.name, urls)
            voters.append(old.name)
        else:
            await replace_member.replace(call, old.name, urls)
        members = (await call.client.member_list()).members
        assert {one.name: one.isLearner for one in members} == dict.fromkeys(voters, False)
