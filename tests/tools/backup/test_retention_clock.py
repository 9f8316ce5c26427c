"""Retention survives a clock that jumps, and still deletes generations after a pause."""

import errno

import pytest
import trio
from trio.testing import MockClock

from tests.tools.backup.backups import Backups
from tests.tools.standby.rig import Pair
from trioetcd.tools.standby.source import Source

YEAR_SECONDS = 365 * 86400
SCHEDULE = {"snapshot_seconds": 1, "retention_seconds": 4.8}


@pytest.fixture
async def archive(pair: Pair) -> Backups:
    return Backups(pair)


@pytest.mark.parametrize("is_encrypted", [False, True])
@pytest.mark.parametrize("years", [[1], [-1], [1, 0], [-1, 0], [-2, -1]], ids=str)
async def test_a_start_with_a_wrong_clock_neither_shortens_nor_ends_retention(
    autojump_clock: MockClock, archive: Backups, years: list[int], *, is_encrypted: bool
) -> None:
    """To the backup, a clock that stays a year ahead is the same as a pause of a year."""
    if is_encrypted:
        archive.use_encryption()
    async with archive.recording(**SCHEDULE):
        await archive.write(31)
    before = archive.numbers()
    for error in years:
        archive.clock_error_seconds = error * YEAR_SECONDS
        async with archive.recording(**SCHEDULE):
            await archive.write(1)
    assert archive.numbers()[: len(before)] == before == [1, 2, 3, 4]
    archive.restore("--revision=3")
    async with archive.recording(**SCHEDULE):
        await trio.sleep(7)
    assert (archive.numbers()[0] > before[-1], len(archive.numbers())) == (True, 6)


async def test_a_jump_while_the_backup_runs_deletes_nothing(autojump_clock: MockClock, archive: Backups) -> None:
    async with archive.recording(snapshot_seconds=1):
        await archive.write(21)
    async with archive.recording(snapshot_seconds=70, retention_seconds=70):
        archive.clock_error_seconds = YEAR_SECONDS
        await trio.sleep(75)  # the backup accepts a jump after a minute
    assert archive.numbers() == [1, 2, 3, 4]


async def test_a_backup_that_always_pauses_for_long_keeps_a_bounded_number_of_generations(
    autojump_clock: MockClock, archive: Backups
) -> None:
    for days in range(12):
        archive.clock_error_seconds = days * 86400
        async with archive.recording(**SCHEDULE):
            await archive.write(1)
    assert archive.numbers() == [6, 7, 8, 9, 10, 11, 12]


async def test_generations_keep_expiring_while_no_snapshot_fits_on_the_disk(
    autojump_clock: MockClock, archive: Backups, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def fill_the_disk(*_: object) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr("trioetcd.tools.backup.job._EXPIRE_SECONDS", 1)
    async with archive.recording(**SCHEDULE):
        await archive.write(31)
        monkeypatch.setattr(Source, "download", fill_the_disk)
        await trio.sleep(7)
    assert archive.numbers() == [4]
