"""Downloaded snapshots are not encrypted, so they have no name under which a killed process could leave them."""

import os
import tempfile
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from trio.testing import MockClock

from tests.tools.standby.rig import Pair
from trioetcd.api import messages as m
from trioetcd.tools.standby.source import Source


@pytest.fixture
def shared_offsets(monkeypatch: pytest.MonkeyPatch) -> None:
    """On macOS, opening `/dev/fd/N` duplicates the descriptor, so a reader starts where the previous one stopped."""
    original = Path.open

    def duplicate(path: Path, *args: Any, **options: Any) -> Any:
        if path.parent == Path("/dev/fd"):
            return os.fdopen(os.dup(int(path.name)), *args, **options)
        return original(path, *args, **options)

    monkeypatch.setattr(Path, "open", duplicate)


@pytest.mark.usefixtures("shared_offsets")
@pytest.mark.parametrize("purpose", ["auth", "resync"])
async def test_a_downloaded_snapshot_never_appears_in_tmpdir(
    autojump_clock: MockClock, pair: Pair, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, purpose: str
) -> None:
    folder, seen = tmp_path / "tmp", set()
    folder.mkdir()
    monkeypatch.setattr(tempfile, "tempdir", str(folder))

    async def run_blocking(work: Callable[[], Any]) -> Any:
        seen.update(folder.rglob("*"))
        return await pair.runtime.run_blocking(work)

    runtime, client = pair.runtime._replace(run_blocking=run_blocking), pair.source_client
    await client.call(m.AuthRoleAddRequest(name="reader"))
    if purpose == "auth":
        assert len((await Source(client, runtime).read_auth()).roles) == 1
    else:
        await client.put("k", "old")
        await client.compact((await client.put("k", "new")).header.revision)
        assert (await pair._replace(runtime=runtime).rejoin()).has_resynced
        await pair.wait_equal()
    assert seen == set()
