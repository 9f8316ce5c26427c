"""Between this release and the previous one, a forwarded write that is delayed is repeated, and applied only once."""

import pytest
import trio

from tests.harness.earlier_members import running_releases
from tests.harness.releases import PREVIOUS
from trioetcd.api import messages as m
from trioetcd.testing.cluster import MemoryCluster


@pytest.mark.parametrize("is_leader_old", [False, True])
async def test_a_delayed_proposal_is_repeated_and_applied_only_once(autojump_clock, monkeypatch, is_leader_old):
    def step_all_but_the_first_proposal(messages):
        for message in messages:
            if message.type.name == "PROP" and not withheld:  # each release has an enumeration of its own
                withheld.append(message)
            else:
                step([message])

    with running_releases({"m0": PREVIOUS}):
        async with MemoryCluster(3) as cluster:
            old, new, _ = cluster.members
            leader, follower = (old, new) if is_leader_old else (new, old)
            if (elected := await cluster.wait_leader()) is not leader:
                await elected.client.call(m.MoveLeaderRequest(targetID=leader.id))
            await trio.sleep(6)
            assert cluster.leader() is leader
            step, withheld = leader.parts.driver.step, []
            monkeypatch.setattr(leader.parts.driver, "step", step_all_but_the_first_proposal)

            await follower.client.put("key", "value")
            assert withheld
            step(withheld)
            await follower.client.put("other", "value")
            assert [pair.version for pair in (await follower.client.get("key")).kvs] == [1]
