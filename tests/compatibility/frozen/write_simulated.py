"""Writes the disks of simulated members, for states that need faults or a long time."""

from dataclasses import astuple
from functools import partial

import trio
from trio.testing import MockClock

from tests.compatibility.frozen import simulated
from tests.harness.earlier_members import running_releases
from tests.harness.mistakes import copy_disk, kill_all, restore_member, save_snapshot, set_disk, start_together
from tests.node.auth.founders import as_root, with_password
from tests.node.identity import twins
from tests.node.remedies import error_of, peer_url, write_witness
from tests.startup.observing import follower_of, write
from trioetcd.api import messages as m
from trioetcd.config.auto_compaction import PeriodicCompaction
from trioetcd.peer.calls.replacement import ReplacementClient
from trioetcd.peer.timeouts import DEFAULT_TIMEOUTS
from trioetcd.testing.cluster import MemoryCluster


def _simulate(scenario, release, folder, *, size=3, **settings):
    async def run():
        async with MemoryCluster(size, seed=simulated.WRITING_SEED, **settings) as cluster:
            expected = await scenario(cluster, release.version, folder)
            await kill_all(cluster)
            simulated.save_disks(cluster, folder)
        return expected

    with running_releases({f"m{number}": release.version for number in range(size)}):
        return trio.run(run, clock=MockClock(autojump_threshold=0))


async def _mark(mistake, cluster, version, folder):
    """Return the names of the marked member, and of the members that serve without it."""
    await write_witness(cluster)
    member, leader = await follower_of(cluster)
    older, snapshot, serving = copy_disk(member), await save_snapshot(leader, folder), cluster.others(member)
    await write(leader)
    await trio.sleep(5)
    if mistake == "rolled back":
        await member.kill()
        set_disk(member, older)
        await error_of(member)
    elif mistake == "lost directory":
        await kill_all(cluster)
        member.wipe()
        await twins.start_together([member])
        await twins.start_together(serving)
        await member.wait_ended()
    else:
        await kill_all(cluster)
        simulated.configure_survivor(leader, mistake)
        if mistake == "left out of a restore":
            restore_member(leader, snapshot, release=version)
        await leader.start()
        await write(leader)
        await error_of(member)
        serving = [leader]
    assert twins.is_marked(member)
    snapshot.unlink()
    return {"marked": member.name, "serving": [one.name for one in serving]}


async def _directory_ids(cluster, *_):
    await write_witness(cluster)
    return simulated.directory_ids(cluster.members[0])


async def _vacancy(cluster, *_):
    """Return the name of the member whose replacement has begun."""
    await write_witness(cluster)
    await trio.sleep(6)
    empty, leader = await follower_of(cluster)
    former_id, urls = empty.id, [peer_url(empty)]
    await empty.kill()
    empty.wipe()
    await trio.sleep(6)
    cluster_id = (await leader.client.status()).header.cluster_id
    dialer = cluster.network.host(empty.name)
    client = ReplacementClient(dialer=dialer, cluster_id=cluster_id, peer_urls=urls, timeouts=DEFAULT_TIMEOUTS)
    await client.call(peer_url(leader), m.MemberRemoveRequest(ID=former_id))
    await cluster.wait_converged()
    for member in cluster.running:
        await member.stop()
    return empty.name


async def _revision_samples(cluster, *_):
    (member,) = cluster.members
    for _ in range(2):
        await write(member)
        await trio.sleep(30)
    await member.stop()


async def _limits(cluster, _, folder):
    """Return the limits that the release reads from each file."""
    (member,), found = cluster.members, {}
    for name, content in simulated.LIMITS_FILES.items():
        (file := folder / f"{name}.yaml").write_bytes(content)
        twins.configure(member, client_limits_file=file)
        await member.start()
        assert not member.parts.clients.limits_error
        found[name] = repr(astuple(member.parts.clients._limits))
        await member.stop()
    member.wipe()
    return found


async def _root_setup(cluster, *_):
    """The third member has not run yet."""
    await start_together(*cluster.members[:2])
    async with as_root(cluster, cluster.members[0]) as root:
        await root.put("key", "value")


WRITERS = {
    **{simulated.mark_set(one): partial(_simulate, partial(_mark, one)) for one in simulated.MISTAKES},
    "directory_ids": partial(_simulate, _directory_ids),
    "vacancy": partial(_simulate, _vacancy, auto_replace=True),
    "revision_samples": partial(_simulate, _revision_samples, size=1, auto_compaction=PeriodicCompaction(100.0)),
    "limits": partial(_simulate, _limits, size=1, start=False),
    "root_setup": partial(_simulate, _root_setup, start=False, **with_password()),
}
