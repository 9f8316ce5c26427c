"""A backup continues in a directory that another program has copied, and has not synced."""

from tests.harness.syncs import Syncs
from tests.tools.backup.backups import Backups


async def test_the_generation_that_continues_is_synced(autojump_clock, pair, monkeypatch):
    archive = Backups(pair)
    async with archive.recording():
        await archive.write(2)
    syncs = Syncs(monkeypatch)
    async with archive.recording():
        assert archive.numbers() == [1]
        assert syncs.missed(archive.path, archive.first, *archive.first.iterdir()) == []
