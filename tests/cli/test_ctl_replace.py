"""Running `member replace` again after an interruption."""

from __future__ import annotations

from dataclasses import replace
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest
import trio

from tests.harness.mistakes import at_address
from tests.node.remedies import assert_is_voter, peer_url, run_replace, write_witness
from trioetcd.cli.ctl import replace_member
from trioetcd.cli.ctl.exits import Refusal
from trioetcd.config import InitialMember, parse_url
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


@pytest.mark.parametrize("place", ["same address", "new address", "new address, old member down"])
async def test_member_replace_can_be_rerun_after_the_new_member_has_taken_the_old_name(autojump_clock, place):
    async with MemoryCluster(3) as cluster:
        await write_witness(cluster)
        leader = cluster.leader()
        old = new = cluster.others(leader)[0]
        old_id = old.id
        if place != "same address":
            new = cluster._make_member(replace(old.config, initial_cluster_state="existing"))
            at_address(new, "10.0.1.1")
        if place != "new address":
            await old.stop()
            old.wipe()
        async with trio.open_nursery() as interrupted:
            interrupted.start_soon(run_replace, cluster, leader, old.name, peer_url(new))
            await cluster.wait_for(lambda: leader.parts.machine.applied.conf_state.learners, "the learner")
            interrupted.cancel_scope.cancel()
        if new is not old:
            listed = [
                InitialMember(new.name if one.is_learner else f"{one.id:x}", tuple(map(parse_url, one.peer_urls)))
                for one in leader.parts.machine.members.members()
            ]
            new.config = replace(new.config, initial_cluster=tuple(listed))
            cluster.members = (*cluster.members, new)
        await new.start()
        await cluster.wait_for(lambda: leader.parts.machine.members.get(new.id).name == old.name, "the old name")

        await run_replace(cluster, leader, old.name, peer_url(new))

        assert leader.parts.machine.members.is_removed(old_id)
        await trio.sleep(5)
        await assert_is_voter(cluster, new)
