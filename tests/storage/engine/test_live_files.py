"""Writeback starts while a table grows, and files that LevelDB deletes are released in another thread."""

import errno
import os
import shutil
import sys
from contextlib import closing, suppress
from pathlib import Path
from random import Random
from types import SimpleNamespace
from typing import Never

import pytest

from tests.storage.descriptors import names_of
from trioetcd.cli.backup.restoring import scratch_engine
from trioetcd.storage.engine import LevelEngine, MemoryEngine, leveldb, live_files
from trioetcd.storage.engine.live_files import CHECK_INTERVAL_BYTES, LiveFiles
from trioetcd.storage.engine.transfer import EngineReceiver, write_engine

MAPPED: dict[int, Path] = {}
"""The file that is mapped at each address. Only Linux lists a process's mappings, so they are recorded elsewhere."""


@pytest.fixture(autouse=sys.platform != "linux")
def _record_mappings(monkeypatch: pytest.MonkeyPatch) -> None:
    hold, library = live_files._hold, live_files._c_library()

    def map_file(path: Path) -> int:
        address = hold(path)
        MAPPED[address] = path
        return address

    def unmap(address: int, size: int) -> None:
        MAPPED.pop(address, None)
        assert library.munmap(address, size) == 0

    monkeypatch.setattr(live_files, "_hold", map_file)
    monkeypatch.setattr(live_files, "_c_library", lambda: SimpleNamespace(mmap=library.mmap, munmap=unmap))


@pytest.fixture
def begun(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> list[tuple[str, int, int]]:
    """Record the file, offset and size of each writeback request."""
    told: list[tuple[str, int, int]] = []

    def begin(descriptor: int, offset: int, size: int) -> None:
        told.extend((name, offset, size) for name in names_of(descriptor, tmp_path))

    monkeypatch.setattr(live_files, "begin_writing", begin)
    return told


def make(path: Path, data: bytes = b"x") -> None:
    """Create a file."""
    path.write_bytes(data)
    let_time_pass(path.parent)


def let_time_pass(directory: Path) -> None:
    """Make the directory appear to have changed after it was last listed."""
    later_ns = directory.stat().st_mtime_ns + 8_000_000
    os.utime(directory, ns=(later_ns, later_ns))


def descriptors(directory: Path) -> list[str]:
    """Return the files in a directory that this process has open."""
    if sys.platform != "linux":
        names = []
        for link in list(os.scandir("/dev/fd")):  # Some tests replace `os.listdir`.
            with suppress(OSError):  # the listing's own descriptor
                names += names_of(int(link.name), directory)
        return sorted(names)
    targets = []  # Linux also names deleted files
    for link in Path("/proc/self/fd").iterdir():
        with suppress(FileNotFoundError):  # the listing's own descriptor
            targets.append(link.readlink())
    return sorted(target.name for target in targets if target.parent == directory)


def held(directory: Path) -> list[str]:
    """Return the files in a directory that this process has open, or mapped without access rights."""
    if sys.platform == "linux":
        mappings = [line.split(maxsplit=5) for line in Path("/proc/self/maps").read_text().splitlines()]
        paths = [Path(fields[5]) for fields in mappings if len(fields) == 6 and fields[1].startswith("---")]
    else:
        paths = [path if path.exists() else Path(f"{path} (deleted)") for path in list(MAPPED.values())]
    return sorted(descriptors(directory) + [path.name for path in paths if path.parent == directory])


def test_writeback_starts_once_for_each_byte_range_of_a_table_file(
    tmp_path: Path, begun: list[tuple[str, int, int]]
) -> None:
    files = LiveFiles(tmp_path)
    files.note_written(CHECK_INTERVAL_BYTES)
    make(tmp_path / "000007.ldb", b"x" * 100)
    make(tmp_path / "000009.log", b"x" * 100)
    files.note_written(CHECK_INTERVAL_BYTES)
    files.note_written(CHECK_INTERVAL_BYTES)
    with (tmp_path / "000007.ldb").open("ab") as file:
        file.write(b"x" * 50)
    files.note_written(CHECK_INTERVAL_BYTES)
    make(tmp_path / "000010.ldb", b"x" * 10)
    files.note_written(CHECK_INTERVAL_BYTES)
    make(tmp_path / "1000000.ldb", b"x" * 20)
    files.note_written(CHECK_INTERVAL_BYTES)
    assert begun == [
        ("000007.ldb", 0, 100),
        ("000007.ldb", 100, 50),
        ("000010.ldb", 0, 10),
        ("1000000.ldb", 0, 20),
    ]
    files.close()


def test_the_leveldb_directory_is_rescanned_once_enough_bytes_are_written(
    tmp_path: Path, begun: list[tuple[str, int, int]]
) -> None:
    make(tmp_path / "000007.ldb")
    files = LiveFiles(tmp_path)
    files.note_written(CHECK_INTERVAL_BYTES - 1)
    assert begun == []
    files.note_written(1)
    assert begun == [("000007.ldb", 0, 1)]
    files.close()


def test_the_directory_scan_skips_an_sstable_that_is_removed_concurrently(
    tmp_path: Path, begun: list[tuple[str, int, int]], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(live_files.os, "listdir", lambda _: ["000007.ldb"])
    files = LiveFiles(tmp_path)
    files.note_written(CHECK_INTERVAL_BYTES)
    assert begun == []
    assert held(tmp_path) == []


def test_files_deleted_by_leveldb_stay_open_until_explicitly_released(tmp_path: Path) -> None:
    for name in ("000003.log", "000004.ldb", "CURRENT"):
        make(tmp_path / name)
    files = LiveFiles(tmp_path)
    files.note_written(CHECK_INTERVAL_BYTES)
    assert held(tmp_path) == ["000003.log", "000004.ldb"]
    assert files.release_removed() is None
    (tmp_path / "000003.log").unlink()
    let_time_pass(tmp_path)
    assert held(tmp_path) == ["000003.log (deleted)", "000004.ldb"]
    close = files.release_removed()
    assert close is not None
    close()
    assert held(tmp_path) == ["000004.ldb"]
    files.close()
    assert held(tmp_path) == []


def test_a_file_created_in_the_same_mtime_tick_is_found(tmp_path: Path) -> None:
    make(tmp_path / "000003.log")
    changed_ns = tmp_path.stat().st_mtime_ns
    files = LiveFiles(tmp_path)
    files.note_written(CHECK_INTERVAL_BYTES)
    (tmp_path / "000004.ldb").write_bytes(b"x")
    os.utime(tmp_path, ns=(changed_ns, changed_ns))
    files.note_written(CHECK_INTERVAL_BYTES)
    assert held(tmp_path) == ["000003.log", "000004.ldb"]
    files.close()


def test_shutdown_closes_the_remaining_file_descriptors_of_deleted_files(tmp_path: Path) -> None:
    make(tmp_path / "000003.log")
    files = LiveFiles(tmp_path)
    files.note_written(CHECK_INTERVAL_BYTES)
    (tmp_path / "000003.log").unlink()
    let_time_pass(tmp_path)
    close = files.release_removed()
    assert close is not None
    files.close()
    assert held(tmp_path) == []
    close()  # finds nothing to do


def test_writes_succeed_when_the_directory_scan_runs_out_of_file_descriptors(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(*_: object) -> Never:
        raise OSError(errno.EMFILE, "Too many open files")

    with closing(LevelEngine.open(tmp_path / "db", create=True)) as level:
        level.write([(b"k", b"v" * CHECK_INTERVAL_BYTES)])
        assert held(tmp_path / "db")
        monkeypatch.setattr(live_files.os, "listdir", refuse)
        monkeypatch.setattr(live_files.os, "open", refuse)
        let_time_pass(tmp_path / "db")
        level.write([(b"k", b"w" * CHECK_INTERVAL_BYTES)])
        close = level.release_removed()
        assert close is not None
        close()
        assert level.get(b"k") == b"w" * CHECK_INTERVAL_BYTES


def test_sstables_created_by_compaction_are_held_open_even_if_no_write_follows(tmp_path: Path) -> None:
    with closing(LevelEngine.open(tmp_path / "db", create=True)) as level:
        level.write([(b"k", b"v" * 1_000)])
        level.compact()
        let_time_pass(tmp_path / "db")
        level.release_removed()
        names = {path.name for path in (tmp_path / "db").iterdir() if path.suffix in (".ldb", ".log")}
        assert names <= set(held(tmp_path / "db"))


def test_obsolete_sstables_are_held_open_while_leveldb_deletes_them(tmp_path: Path) -> None:
    """Otherwise LevelDB frees their blocks while it holds the mutex that every read needs."""
    directory = tmp_path / "db"
    with closing(LevelEngine.open(directory, create=True)) as level:
        for number in range(50):
            level.load([(b"r%06d/%d" % (number, end), b"v") for end in (0, 1)])
            level.flush()
        level.write([])
    with closing(LevelEngine.open(directory, create=False)) as level:
        tables = {path.name for path in directory.glob("*.ldb")}
        assert len(tables) >= 50
        assert tables.isdisjoint(descriptors(directory))
        level.compact()
        assert {f"{name} (deleted)" for name in tables} <= set(held(directory))
    assert held(directory) == []


def test_only_the_newest_files_are_held_open(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(live_files, "HELD_MAX", 32)
    files = LiveFiles(tmp_path)
    for number in range(999_990, 999_990 + 37):
        make(tmp_path / f"{number:06d}.ldb")
        files.note_written(CHECK_INTERVAL_BYTES)
    assert len(held(tmp_path)) == 37  # until they are released
    close = files.release_removed()
    assert close is not None
    close()
    names = held(tmp_path)
    assert len(names) == 32
    assert "999995.ldb" in names
    assert "999994.ldb" not in names
    files.close()


def test_no_files_stay_open_after_their_directory_is_removed(tmp_path: Path) -> None:
    directory = tmp_path / "db"
    directory.mkdir()
    make(directory / "000003.log")
    files = LiveFiles(directory)
    files.note_written(CHECK_INTERVAL_BYTES)
    shutil.rmtree(directory)
    close = files.release_removed()
    assert close is not None
    close()
    assert held(directory) == []


def test_sustained_writes_start_kernel_writeback_for_sstables_only(
    tmp_path: Path, begun: list[tuple[str, int, int]], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(leveldb, "WRITE_BUFFER_BYTES", 1 << 20)
    random = Random(1)
    with closing(LevelEngine.open(tmp_path / "db", create=True)) as level:
        for number in range(200):
            level.write([(b"r%06d" % number, random.randbytes(32 << 10))])
            if (close := level.release_removed()) is not None:
                close()
    assert {Path(name).suffix for name, _, _ in begun} == {".ldb"}
    assert all(size > 0 for _, _, size in begun)
    assert held(tmp_path / "db") == []


def test_receiving_a_snapshot_leaves_no_deleted_files_open(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    random = Random(1)
    source = MemoryEngine()
    source.write([(b"r%06d" % number, random.randbytes(32 << 10)) for number in range(1_500)])
    monkeypatch.setattr(leveldb, "WRITE_BUFFER_BYTES", 1 << 20)
    receiver = EngineReceiver(path=tmp_path / "db")
    with source.view() as view:
        for piece in write_engine(view):
            receiver.feed(piece)
            assert sum(name.endswith("(deleted)") for name in held(tmp_path / "db")) <= 20
    receiver.finish()
    assert held(tmp_path / "db") == []


def test_the_scratch_database_of_a_restore_keeps_no_deleted_files(tmp_path: Path) -> None:
    with scratch_engine(tmp_path) as engine:
        engine.write([(b"k", b"v" * CHECK_INTERVAL_BYTES)])
        engine.compact()
        (directory,) = tmp_path.glob("*/db")
        assert [name for name in held(directory) if name.endswith("(deleted)")] == []
