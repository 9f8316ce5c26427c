"""A barrier writes back the engine's log in steps, and still reports every error."""

import ctypes
import errno
from contextlib import closing
from pathlib import Path

import pytest

from tests.storage.descriptors import names_of, replace_syncs
from trioetcd.storage.disk import write_back
from trioetcd.storage.disk.write_back import STEP_BYTES
from trioetcd.storage.engine import EngineDamage, LevelEngine


def run_barrier(path: Path, monkeypatch: pytest.MonkeyPatch, error: int = 0) -> list[object]:
    """Record the log's writeback steps and syncs in order. Each step fails with `error`."""
    calls: list[object] = []

    def step(_descriptor: int, offset: int, size: int, _flags: int) -> int:
        calls.append((offset, size))
        ctypes.set_errno(error)
        return -1 if error else 0

    def sync(descriptor: int) -> None:
        if any(name.endswith(".log") for name in names_of(descriptor, path)):
            calls.append("sync")

    with closing(LevelEngine.open(path / "db", create=True)) as engine:
        engine.write([(b"a", bytes(2 * STEP_BYTES))])
        monkeypatch.setattr(write_back, "_HINT", step)
        replace_syncs(monkeypatch, sync)
        engine.barrier()()
    return calls


def test_the_durability_barrier_runs_writeback_before_fsync(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    assert run_barrier(tmp_path, monkeypatch) == [(0, STEP_BYTES), (STEP_BYTES, STEP_BYTES), "sync"]


def test_the_durability_barrier_still_fsyncs_if_writeback_is_unsupported(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert run_barrier(tmp_path, monkeypatch, errno.ENOSYS) == [(0, STEP_BYTES), "sync"]


def test_the_durability_barrier_raises_if_writeback_fails(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with pytest.raises(EngineDamage, match="Input/output error"):
        run_barrier(tmp_path, monkeypatch, errno.EIO)
