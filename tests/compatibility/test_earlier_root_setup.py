"""A cluster that an earlier release founded with a root password stays protected."""

import pytest

from tests.compatibility.frozen.archive import HOLDERS
from tests.compatibility.frozen.simulated import thawed_cluster
from tests.harness.mistakes import start_together
from tests.node.auth.founders import PASSWORD, SET_UP_REVISION, accepts, as_root, is_open, with_password


@pytest.mark.parametrize("release", HOLDERS["root_setup"])
async def test_the_setup_is_read_from_disk_and_from_the_log(autojump_clock, tmp_path, release):
    async with thawed_cluster(release, "root_setup", tmp_path, **with_password()) as (cluster, _):
        await start_together(*cluster.members)  # the third member applies the earlier release's entries
        for member in cluster.members:
            assert not await is_open(member)
            assert await accepts(member, PASSWORD)
            assert member.parts.machine.auth.revision == SET_UP_REVISION
            async with as_root(cluster, member) as root:
                assert await root.get_value("key") == b"value"
