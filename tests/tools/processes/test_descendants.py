"""The search for the processes of `lock NAME COMMAND`, on a made-up /proc."""

import os
from pathlib import Path
from types import SimpleNamespace

import pytest

from trioetcd.tools.processes import descendants

CHILD, STEP = 5_000_001, 5_000_002  # above the kernel's limit


async def test_a_process_that_reuses_the_id_of_a_descendant_is_left_alone(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def start(pid: int, *, parent: int, ticks: int) -> None:
        (tmp_path / str(pid)).mkdir(exist_ok=True)
        fields = ["S", parent, *[1] * 17, ticks, *[0] * 11]
        (tmp_path / str(pid) / "stat").write_text(f"{pid} (sh) {' '.join(map(str, fields))}")

    async def search() -> list[int]:
        return [one.pid for one in await tree.running()]

    monkeypatch.setattr(descendants, "_PROC", tmp_path)
    monkeypatch.setattr(descendants, "_has_proc", lambda: True)
    tree = descendants.Descendants(SimpleNamespace(pid=CHILD, poll=lambda: None), None)
    start(CHILD, parent=os.getpid(), ticks=10)
    start(STEP, parent=CHILD, ticks=20)
    assert await search() == [CHILD, STEP]
    start(STEP, parent=1, ticks=20)  # an orphan
    assert sorted(await search()) == [CHILD, STEP]
    start(STEP, parent=1, ticks=360_000)  # another process, an hour later
    assert await search() == [CHILD]
