"""Space is reclaimed earlier as the database approaches its quota."""

from itertools import pairwise
from pathlib import Path

import pytest
import trio
from trio.testing import MockClock

from tests.storage.damage import member_on
from trioetcd.node.space import defragment


@pytest.mark.parametrize(("used_percent", "peak_percent"), [(60, 85), (80, 94)])
async def test_overwriting_a_fixed_set_of_keys_keeps_the_database_below_95_percent_of_the_quota(
    tmp_path: Path, autojump_clock: MockClock, used_percent: int, peak_percent: int
) -> None:
    percent_bytes, sizes = 50_000, []
    async with member_on(tmp_path / "data", segment_bytes=4 << 20, quota_backend_bytes=100 * percent_bytes) as member:
        await member.start()
        for number in range(used_percent + 65):
            await member.client.put(f"key{number % used_percent}", bytes(percent_bytes))
            await member.client.compact(member.parts.machine.store.revision)
            await trio.sleep(defragment.CHECK_SECONDS)
            member.parts.machine.engine.settle()  # a merge in LevelDB's thread briefly holds tables twice
            sizes.append((await member.client.status()).dbSize // percent_bytes)
        await member.stop()
    assert peak_percent - 8 <= max(sizes) <= peak_percent
    passes = sum(after < before for before, after in pairwise(sizes))
    assert passes * used_percent <= defragment.AMPLIFICATION_MAX * 65
