"""Space is reclaimed earlier as the database approaches its quota."""

from __future__ import annotations

from itertools import pairwise
from pathlib import Path

import pytest
import trio
from trio.testing import MockClock

from tests.storage.damage import member_on
from trioetcd.node.maintenance import defragment


@pytest.mark.parametrize(("used_percent", "peak_percent"), [(30, 65), (60, 85), (80, 94)])
async def test_steady_data_stays_below_the_quota_alert(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, autojump_clock: MockClock, used_percent: int, peak_percent: int
) -> None:
    monkeypatch.setattr(defragment, "OBSOLETE_BYTES_MIN", 1)
    percent_bytes, sizes = 50_000, []
    async with member_on(tmp_path / "data", segment_bytes=4 << 20, quota_backend_bytes=100 * percent_bytes) as member:
        await member.start()
        for number in range(used_percent + 65):
            await member.client.put(f"key{number % used_percent}", bytes(percent_bytes))
            await member.client.compact(member.parts.machine.store.revision)
            sizes.append((await member.client.status()).dbSize // percent_bytes)
            await trio.sleep(defragment.CHECK_SECONDS)
        await member.stop()
    assert peak_percent - 6 <= max(sizes) <= peak_percent
    passes = sum(after < before for before, after in pairwise(sizes))
    assert passes * used_percent <= defragment.AMPLIFICATION_MAX * 65
