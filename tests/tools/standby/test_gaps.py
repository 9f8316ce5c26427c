"""Standbys beside the revisions that a forced start skips."""

import pytest
from trio.testing import MockClock

from tests.harness.mistakes import configure
from tests.tools.standby.rig import Pair, machine_of, start_again, stop_all
from trioetcd.testing.cluster import MemoryCluster


async def force(cluster: MemoryCluster) -> None:
    await stop_all(cluster)
    configure(cluster.members[0], force_new_cluster=True)
    await start_again(cluster)


@pytest.mark.parametrize("writes_before", [0, 2])
@pytest.mark.parametrize("writes_after", [0, 2])
async def test_a_standby_resyncs_at_a_gap_and_can_be_promoted(
    autojump_clock: MockClock, pair: Pair, writes_before: int, writes_after: int
) -> None:
    for _ in range(writes_before):
        await pair.source_client.put("before", "")
    await force(pair.source)
    for _ in range(writes_after):
        await pair.source_client.put("after", "")
    async with pair.following():
        pass
    assert (await pair.promote()).verified_revision == 1_000_000_002 + writes_before + writes_after


async def test_a_forced_standby_keeps_the_revisions_of_its_source(autojump_clock: MockClock, pair: Pair) -> None:
    await force(pair.standby)
    async with pair.following():
        await pair.source_client.put("later", "")
    assert machine_of(pair.standby).store.revision == 3
