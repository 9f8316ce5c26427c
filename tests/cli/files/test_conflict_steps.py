"""The order of the steps in docs/RECOVERY.md for a conflict, when members restart between them."""

from dataclasses import replace

import pytest
import trio

from tests.cli.files.recovering import remove_mark_as_documented
from tests.harness.mistakes import save_snapshot
from tests.node.remedies import error_of, write_witness
from tests.node.space.real_disks import Lines, cluster_on
from trioetcd.tools.standby.snapshots import read_position


async def split(cluster):
    """Return a forced member and the two former ones, which report a conflict."""
    await write_witness(cluster)
    forced, *former = cluster.members
    cluster.isolate(forced)
    await forced.stop()
    forced.config = replace(forced.config, force_new_cluster=True)
    await forced.start()
    await trio.sleep(10)
    await forced.client.put("side", "forced")
    await former[0].client.put("side", "former")
    cluster.heal()
    await trio.sleep(10)
    for member in cluster.members:
        assert "history conflict" in str((await member.client.status()).errors)
    return forced, former


async def assert_serves(side, value):
    await trio.sleep(10)
    for member in side:
        await member.client.put("later", "value")
        assert await member.client.get_value("side") == value


@pytest.mark.parametrize("name", ["forced", "former"])
async def test_the_kept_side_restarts_safely_once_the_other_has_stopped(autojump_clock, tmp_path, name):
    async with cluster_on(tmp_path, 3, Lines()) as cluster:
        forced, former = await split(cluster)
        kept, dropped = ([forced], former) if name == "forced" else (former, [forced])
        for member in dropped:
            await member.stop()
        for member in kept:
            await member.stop()
            await member.start()
            await assert_serves(kept, name.encode())


async def test_either_side_can_be_kept_after_a_restart_has_cost_one_its_quorum(autojump_clock, tmp_path):
    async with cluster_on(tmp_path, 3, Lines()) as cluster:
        forced, (restarted, other) = await split(cluster)
        await restarted.stop()
        await trio.sleep(10)
        assert "This member keeps its data, but does not serve it" in await error_of(restarted)
        assert "no leader" in str((await other.client.status()).errors)
        await assert_serves([forced], b"forced")
        assert read_position(await save_snapshot(other, tmp_path)).revision == 3

        await forced.stop()
        remove_mark_as_documented(restarted)
        await restarted.start()
        await assert_serves([restarted, other], b"former")
