"""A cluster that an earlier release founded with a root password stays protected."""

from __future__ import annotations

import pytest

from tests.harness.earlier_members import running_releases
from tests.harness.mistakes import kill_all, start_together
from tests.harness.releases import releases_since
from tests.node.auth.founders import PASSWORD, SET_UP_REVISION, accepts, as_root, is_open, with_password
from trioetcd.testing.cluster import MemoryCluster


@pytest.mark.slow
@pytest.mark.parametrize("release", releases_since("1.1.0"))
async def test_the_setup_is_read_from_disk_and_from_the_log(autojump_clock, release):
    with running_releases(releases := {"m0": release, "m1": release}):
        async with MemoryCluster(3, start=False, **with_password()) as cluster:
            await start_together(*cluster.members[:2])
            async with as_root(cluster, cluster.members[0]) as root:
                await root.put("key", "value")
            await kill_all(cluster)
            releases.clear()
            await start_together(*cluster.members)  # the third member applies the earlier release's entries
            for member in cluster.members:
                assert not await is_open(member)
                assert await accepts(member, PASSWORD)
                assert member.parts.machine.auth.revision == SET_UP_REVISION
                async with as_root(cluster, member) as root:
                    assert await root.get_value("key") == b"value"
