"""1.6.0 can serve data with a gap in its revisions, but cannot apply the entry with which a force leaves one."""

from __future__ import annotations

import pytest
import trio

from tests.harness.earlier_members import running_releases
from tests.harness.mistakes import configure, kill_all, listing, restore_member, save_snapshot, start_together
from tests.node.identity.twins import is_marked
from tests.node.remedies import WITNESS, assert_is_voter, join, peer_url, write_witness
from tests.node.startup.observing import Logs, is_serving, write
from trioetcd.api import messages as m

pytestmark = pytest.mark.slow

OLD = "1.6.0"
REFUSAL = "runs trioetcd 1.6.0, which is too old to apply this cluster's log: upgrade it to 2.0.0"


async def force_first(cluster):
    first = cluster.members[0]
    await write_witness(cluster)
    await kill_all(cluster)
    configure(first, force_new_cluster=True)
    await first.start()
    configure(first, force_new_cluster=False)
    return first


@pytest.mark.parametrize("can_be_dialed", [True, False])
async def test_a_new_member_is_refused_after_a_force_until_it_is_upgraded(autojump_clock, can_be_dialed):
    logs = Logs()
    with running_releases(releases := {}):
        async with logs.cluster() as cluster:
            forced, new = await force_first(cluster), cluster.members[1]
            await forced.client.call(m.MemberAddRequest([peer_url(new)], isLearner=True))
            new.wipe()
            configure(new, initial_cluster_state="existing", initial_cluster=listing(forced, new))
            releases[new.name] = OLD
            if not can_be_dialed:
                cluster.network.block_dials(forced.name, new.name)
            async with trio.open_nursery() as nursery:
                nursery.start_soon(start_together, new)
                await trio.sleep(15)
                assert (new.is_running, new.failure, is_marked(new)) == (True, None, False)
                assert logs.of(forced, REFUSAL)
                assert logs.of(new, REFUSAL)
                await new.kill()
            cluster.network.block_dials(forced.name, new.name, is_blocked=False)
            releases.clear()
            await new.start()
            await cluster.wait_converged()
            await forced.client.call(m.MemberPromoteRequest(new.id))
            await assert_is_voter(cluster, new)


async def test_a_member_that_is_rolled_back_after_a_force_is_refused_and_can_return(autojump_clock):
    logs = Logs()
    with running_releases(releases := {}):
        async with logs.cluster() as cluster:
            forced, *added = await force_first(cluster), *cluster.members[1:]
            for member in added:
                await trio.sleep(6)
                await join(cluster, member, forced)
            await forced.stop()
            releases[forced.name] = OLD
            await start_together(forced)
            assert not await is_serving(forced)
            assert all(logs.of(member, REFUSAL) for member in cluster.members)
            await write(added[0])
            await forced.kill()
            releases.clear()
            await forced.start()
            await assert_is_voter(cluster, forced)


async def test_a_forced_member_that_is_alone_can_be_rolled_back_after_a_clean_stop(autojump_clock):
    with running_releases(releases := {}):
        async with Logs().cluster() as cluster:
            forced = await force_first(cluster)
            await forced.stop()
            releases[forced.name] = OLD
            await forced.start()
            assert await forced.client.get_value(WITNESS) == b"intact"
            assert (await forced.client.put("a", "")).header.revision == 1_000_000_003


async def test_a_forced_member_that_has_not_stored_its_gap_stops_on_the_old_release_and_keeps_its_data(autojump_clock):
    with running_releases(releases := {}):
        async with Logs().cluster() as cluster:
            forced = await force_first(cluster)
            await forced.kill()
            releases[forced.name] = OLD
            forced.may_fail = True
            with pytest.raises(ExceptionGroup) as raised:
                await forced.start()
            assert raised.group_contains(Exception, match="a newer version of this program wrote it")
            releases.clear()
            await forced.start()
            await assert_is_voter(cluster, forced)


async def test_a_restore_lets_a_forced_cluster_run_the_old_release_again(autojump_clock, tmp_path):
    with running_releases(releases := {}):
        async with Logs().cluster() as cluster:
            snapshot = await save_snapshot(await force_first(cluster), tmp_path)
            await kill_all(cluster)
            for member in cluster.members:
                restore_member(member, snapshot, bump=None)
            releases |= {"m1": OLD, "m2": OLD}
            await start_together(*cluster.members)
            hashes = set()
            for member in cluster.members:
                await write(member)
            for member in cluster.members:
                assert await member.client.get_value(WITNESS) == b"intact"
                hashes.add((await member.client.call(m.HashKVRequest())).hash)
            assert len(hashes) == 1
