"""The in-memory disk loses data and fails as real disks do."""

import errno
from pathlib import Path
from random import Random

import pytest

from trioetcd.storage.disk.filesystem import DirectoryInUse
from trioetcd.testing.disk import CrashMode, MemoryFileSystem

FILE = Path("/d/file")


def disk() -> MemoryFileSystem:
    fs = MemoryFileSystem()
    fs.make_directory(FILE.parent)
    return fs


def synced_file(fs: MemoryFileSystem, content: bytes) -> None:
    file = fs.create(FILE)
    file.write(0, content)
    file.sync()
    fs.sync_directory(FILE.parent)


def outcomes(mode: CrashMode, *, seeds: int = 200) -> set[bytes]:
    """Return the possible contents after a synced "a" * 1024, and unsynced "b" * 1024 over its second half."""
    found = set()
    for seed in range(seeds):
        fs = disk()
        synced_file(fs, b"a" * 1024)
        fs.open(FILE).write(512, b"b" * 1024)
        fs.crash(Random(seed), mode)
        found.add(fs.content(FILE))
    return found


def test_the_crash_mode_decides_whether_unsynced_data_is_dropped_or_kept() -> None:
    assert outcomes(CrashMode.DROP) == {b"a" * 1024}
    assert outcomes(CrashMode.KEEP) == {b"a" * 512 + b"b" * 1024}


def test_a_crash_can_tear_a_write_at_any_byte() -> None:
    found = outcomes(CrashMode.TORN, seeds=400)
    assert len(found) > 100
    wanted = {b"a" * 512 + b"b" * size + b"a" * (512 - size) for size in range(1025)}
    assert found <= wanted


def test_sectors_may_be_persisted_in_any_order() -> None:
    old, new, last, nothing = b"a" * 512, b"b" * 512, b"b" * 512, bytes(512)
    assert outcomes(CrashMode.SUBSET) == {old + old, old + new, old + old + last, old + new + last}
    assert outcomes(CrashMode.ZEROED) == {old + middle + end for middle in (old, new) for end in (last, nothing)}


def test_a_directory_entry_is_durable_only_after_the_directory_is_synced() -> None:
    fs = disk()
    file = fs.create(FILE)
    file.write(0, b"x")
    file.sync()
    fs.crash(Random(0), CrashMode.DROP)
    assert not fs.exists(FILE)
    synced_file(fs, b"x")
    fs.rename(FILE, FILE.with_name("other"))
    fs.crash(Random(0), CrashMode.DROP)
    assert fs.list_directory(FILE.parent) == ["file"]
    fs.unlink(FILE)
    fs.sync_directory(FILE.parent)
    fs.crash(Random(0), CrashMode.DROP)
    assert fs.list_directory(FILE.parent) == []


def test_retrying_a_failed_fsync_does_not_make_the_data_durable() -> None:
    fs = disk()
    synced_file(fs, b"old")
    fs.fail_sync(after=2)
    file = fs.open(FILE)
    file.sync()
    file.write(0, b"new")
    with pytest.raises(OSError, match="error") as caught:
        file.sync()
    assert caught.value.errno == errno.EIO
    file.sync()
    assert fs.content(FILE) == b"new"
    fs.crash(Random(0), CrashMode.KEEP)
    assert fs.content(FILE) == b"old"


def test_writes_fail_on_a_full_disk_and_on_files_opened_before_a_crash() -> None:
    fs = disk()
    synced_file(fs, b"12345")
    fs.capacity_bytes = 8
    file = fs.open(FILE)
    for attempt in (lambda: file.write(5, b"6789"), lambda: file.preallocate(9)):
        with pytest.raises(OSError, match="space"):
            attempt()
    file.write(5, b"678")
    fs.crash(Random(0), CrashMode.DROP)
    with pytest.raises(OSError, match="descriptor"):
        file.write(0, b"x")


def test_injected_bit_flips_and_truncations_persist_across_a_crash() -> None:
    fs = disk()
    synced_file(fs, b"abc")
    fs.flip_bit(FILE, 1, bit=1)
    fs.truncate(FILE, 2)
    fs.crash(Random(0), CrashMode.DROP)
    assert fs.content(FILE) == b"a`"


def test_a_cloned_disk_is_independent_and_the_before_operation_hook_sees_each_operation() -> None:
    seen: list[str] = []
    fs = MemoryFileSystem(before_operation=seen.append)
    fs.make_directory(FILE.parent)
    synced_file(fs, b"abc")
    copy = fs.clone()
    copy.unlink(FILE)
    assert fs.exists(FILE)
    assert [words.split()[0] for words in seen] == ["make", "create", "write", "sync", "sync"]


def test_a_lock_is_exclusive_and_released_by_a_crash() -> None:
    fs = disk()
    with fs.lock(FILE.parent):
        with pytest.raises(DirectoryInUse), fs.lock(FILE.parent):
            pass
        fs.crash(Random(0), CrashMode.DROP)
        with fs.lock(FILE.parent):
            pass


def test_free_space_is_the_unused_part_of_the_capacity():
    fs = MemoryFileSystem()
    fs.create(Path("/file")).write(0, bytes(30))
    assert fs.free_bytes(Path("/")) is None
    for fs.capacity_bytes, expected in [(100, 70), (10, 0)]:
        assert fs.free_bytes(Path("/")) == expected
