"""`backup restore` to a named pipe, whose reader stops when the pipe is first closed."""

import os
from pathlib import Path

import pytest
from click.testing import CliRunner
from trio.testing import MockClock

from tests.tools.backup.backups import Backups
from tests.tools.standby.rig import Pair
from trioetcd.cli.backup.commands import backup


async def test_a_fallback_to_another_generation_does_not_close_the_pipe(
    autojump_clock: MockClock, pair: Pair, monkeypatch: pytest.MonkeyPatch
) -> None:
    archive = Backups(pair)
    async with archive.recording(snapshot_seconds=2):
        await archive.write(25)
    revision = archive.generation(2).manifest.position.revision
    snapshot = max(archive.first.with_name("generation-000002").iterdir(), key=lambda one: one.stat().st_size)
    snapshot.write_bytes(bytes(snapshot.stat().st_size))
    os.mkfifo(archive.output)
    openings, open_path = [], Path.open

    def open_counted(path, *arguments, **options):
        """Write elsewhere, because the pipe has no reader."""
        if path == archive.output:
            openings.append(path := archive.output.with_name("received"))
        return open_path(path, *arguments, **options)

    monkeypatch.setattr(Path, "open", open_counted)
    result = CliRunner().invoke(backup, ["restore", str(archive.path), str(archive.output), f"--revision={revision}"])
    assert (result.exit_code, "trying generation-000001" in result.stderr, len(openings)) == (0, True, 1), result.output
