"""The WAL returns what was written, and rejects corruption."""

import errno
import re
import stat
from pathlib import Path
from random import Random

import pytest

from trioetcd.raft.types import ConfState, Entry, EntryType, HardState
from trioetcd.storage.disk.filesystem import DiskFailure, OsFileSystem
from trioetcd.storage.wal import WalDamage, WalSnapshot, WriteAheadLog, read_markers
from trioetcd.storage.wal.record import pack
from trioetcd.storage.wal.segment import SegmentName, SegmentReader
from trioetcd.testing.disk import CrashMode, MemoryFileSystem

WAL = Path("/member/wal")
START = WalSnapshot()
SEGMENT = 4096


def entry(index: int, term: int = 1, size: int = 20) -> Entry:
    return Entry(term, index, EntryType.NORMAL, index.to_bytes(4, "big") + bytes([term]) * size)


def entries(first: int, last: int, term: int = 1, size: int = 20) -> list[Entry]:
    return [entry(index, term, size) for index in range(first, last + 1)]


def created(fs: MemoryFileSystem | OsFileSystem, directory: Path = WAL, segment_bytes: int = SEGMENT) -> WriteAheadLog:
    return WriteAheadLog.create(fs=fs, directory=directory, metadata=b"member 1", segment_bytes=segment_bytes)


def segments(fs: MemoryFileSystem) -> list[Path]:
    return [WAL / name for name in fs.list_directory(WAL) if name.endswith(".wal")]


def test_appended_entries_are_read_back_from_real_files(tmp_path: Path) -> None:
    fs, wal_directory = OsFileSystem(), tmp_path / "member" / "wal"
    log = created(fs, wal_directory, segment_bytes=200_000)
    conf_change = Entry(1, 3, EntryType.CONF_CHANGE_V2, b"change")
    log.append(HardState(1, 7, 0), [*entries(1, 2), conf_change])
    log.append(HardState(1, 7, 3), [])
    log.append(None, [Entry(2**63, 4, EntryType.NORMAL, b"")])
    log.sync()
    log.close()
    again, contents = WriteAheadLog.open(fs=fs, directory=wal_directory, start=START)
    assert contents.metadata == b"member 1"
    assert contents.hard_state == HardState(1, 7, 3)
    assert contents.entries == [*entries(1, 2), conf_change, Entry(2**63, 4, EntryType.NORMAL, b"")]
    assert type(contents.entries[2].type) is EntryType
    assert contents.torn is None
    again.close()
    (file,) = wal_directory.iterdir()
    assert file.name == "0000000000000000-0000000000000000.wal"
    assert stat.S_IMODE(file.stat().st_mode) == 0o600
    assert stat.S_IMODE(wal_directory.stat().st_mode) == stat.S_IMODE(wal_directory.parent.stat().st_mode) == 0o700


def test_entries_are_read_back_across_several_segments_and_restarts() -> None:
    fs = MemoryFileSystem()
    log = created(fs)
    for index in range(1, 200):
        log.append(HardState(1, 1, index - 1), [entry(index)])
        if index % 50 == 0:
            log.sync()
            log.close()
            log, _ = WriteAheadLog.open(fs=fs, directory=WAL, start=START)
    log.sync()
    assert len(log.status().segments) > 3
    _, contents = WriteAheadLog.open(fs=fs, directory=WAL, start=START)
    assert contents.entries == entries(1, 199)
    assert contents.hard_state == HardState(1, 1, 198)


def test_an_append_zero_fills_the_segment_up_to_the_next_64_kib_boundary() -> None:
    slice_bytes, segment_bytes = 64 << 10, 160_000
    written: list[tuple[int, int]] = []

    def note(operation: str) -> None:
        if match := re.match(r"write (\d+) bytes at (\d+)", operation):
            written.append((int(match[2]), int(match[2]) + int(match[1])))

    fs = MemoryFileSystem(before_operation=note)
    log = created(fs, segment_bytes=segment_bytes)
    ends: list[int] = []
    for index, size in enumerate((100, 1000, 70_000, 100, 20_000, 100), 1):
        log.append(None, [entry(index, size=size)])
        ends.append(log.status().written_bytes)
    records = written[1:]  # the first write was the segment header
    assert [start for start, _ in records[1:]] == ends[:-1]
    assert records[0][1] == slice_bytes
    assert records[1][1] == ends[1], "an append must not zero-fill blocks that an earlier append already zero-filled"
    assert records[2][1] == ends[2], (
        "appending a record larger than 64 KiB must not zero-fill the space after the record"
    )
    assert records[3][1] == 2 * slice_bytes
    assert records[4][1] == ends[4]
    assert records[5][1] == ends[5]
    log, contents = WriteAheadLog.open(fs=fs, directory=WAL, start=START)
    assert contents.entries == [entry(n, size=size) for n, size in enumerate((100, 1000, 70_000, 100, 20_000, 100), 1)]
    log.append(None, [entry(7)])
    assert written[-1] == (ends[-1], 2 * slice_bytes), (
        "after a restart, the space past the last record must be zero-filled again"
    )
    log.append(None, [entry(8, size=50_000)])
    assert written[-1][1] == segment_bytes, "zero fill must stop at the end of the segment"
    log.append(None, [entry(9, size=30_000)])
    log.sync()
    log.append(None, [entry(10)])
    assert len(log.status().segments) == 2
    assert written[-1][1] == slice_bytes, "the first append to a new segment must zero-fill the first 64 KiB"


def test_appending_at_an_existing_index_replaces_the_log_from_that_index() -> None:
    fs = MemoryFileSystem()
    log = created(fs)
    log.append(None, entries(1, 8))
    log.append(None, entries(4, 5, term=2))
    _, contents = WriteAheadLog.open(fs=fs, directory=WAL, start=START)
    assert contents.entries == [*entries(1, 3), *entries(4, 5, term=2)]


def overwritten() -> tuple[MemoryFileSystem, WriteAheadLog]:
    """Write the log of a leader whose entries 6 to 20 were never committed. The next leader overwrote 6 to 10."""
    fs = MemoryFileSystem()
    log = created(fs)
    log.append(HardState(1, 1, 5), entries(1, 5))
    log.append(HardState(2, 1, 5), entries(6, 20, term=2))
    log.append(HardState(3, 3, 5), entries(6, 8, term=3))
    log.append(HardState(3, 3, 10), entries(9, 10, term=3))
    log.save_snapshot(WalSnapshot(10, 3))
    return fs, log


def test_overwritten_entries_do_not_reappear_after_a_snapshot() -> None:
    fs, log = overwritten()
    again, contents = WriteAheadLog.open(fs=fs, directory=WAL, start=WalSnapshot(10, 3))
    assert contents.entries == []
    assert again.status().last_index == 10
    log.append(None, entries(11, 12, term=3))
    _, contents = WriteAheadLog.open(fs=fs, directory=WAL, start=WalSnapshot(10, 3))
    assert contents.entries == entries(11, 12, term=3)
    _, contents = WriteAheadLog.open(fs=fs, directory=WAL, start=START)
    assert contents.entries == [*entries(1, 5), *entries(6, 12, term=3)]


def test_open_reads_all_entries_that_an_earlier_release_appended_after_overwritten_entries() -> None:
    """Earlier versions wrote such logs after restarting from a snapshot that followed overwritten entries."""
    fs, log = overwritten()
    log.append(HardState(4, 1, 20), [])
    _, contents = WriteAheadLog.open(fs=fs, directory=WAL, start=WalSnapshot(10, 3))
    assert contents.entries == entries(11, 20, term=2)
    log.append(HardState(4, 1, 21), entries(21, 22, term=4))
    _, contents = WriteAheadLog.open(fs=fs, directory=WAL, start=WalSnapshot(10, 3))
    assert contents.entries == [*entries(11, 20, term=2), *entries(21, 22, term=4)]
    log.save_snapshot(WalSnapshot(15, 2))
    _, contents = WriteAheadLog.open(fs=fs, directory=WAL, start=WalSnapshot(15, 2))
    assert contents.entries == [*entries(16, 20, term=2), *entries(21, 22, term=4)]


def test_open_fails_if_it_starts_at_an_index_before_an_installed_snapshot() -> None:
    fs = MemoryFileSystem()
    log = created(fs)
    log.append(HardState(1, 1, 3), entries(1, 20))
    log.save_snapshot(WalSnapshot(10, 5), hard_state=HardState(5, 0, 10))
    log.append(None, entries(11, 12, term=5))
    with pytest.raises(WalDamage, match="before entry 10 was replaced by a snapshot"):
        WriteAheadLog.open(fs=fs, directory=WAL, start=START)


def test_a_batch_over_the_record_size_limit_is_split_and_an_entry_over_the_limit_is_rejected() -> None:
    fs = MemoryFileSystem()
    log = created(fs)
    log.append(HardState(1, 1, 5), entries(1, 60, size=100))
    with pytest.raises(ValueError, match="does not fit in a WAL record"):
        log.append(None, [entry(61, size=3000)])
    log.sync()
    _, contents = WriteAheadLog.open(fs=fs, directory=WAL, start=START)
    assert contents.entries == entries(1, 60, size=100)
    assert contents.hard_state == HardState(1, 1, 5)


def test_each_part_of_a_split_batch_survives_a_power_cut_with_its_term_and_commit_index() -> None:
    """Otherwise a member could hold entries of a term that it does not remember, or lose a change's commit."""
    kept_counts = set()
    for seed in range(60):
        fs = MemoryFileSystem()
        log = created(fs)
        log.append(HardState(1, 1, 1), entries(1, 1))
        log.sync()
        log.append(HardState(2, 3, 50), entries(2, 61, term=2, size=100))
        fs.crash(Random(seed), Random(seed).choice(list(CrashMode)))
        _, contents = WriteAheadLog.open(fs=fs, directory=WAL, start=START)
        last = contents.entries[-1].index
        assert contents.hard_state == (HardState(1, 1, 1) if last == 1 else HardState(2, 3, min(last, 50))), seed
        kept_counts.add(last)
    assert kept_counts - {1, 61}, "no power cut kept only a part"


def test_open_reads_from_a_snapshot_marker_and_older_segments_can_be_purged() -> None:
    fs = MemoryFileSystem()
    log = created(fs)
    voters = ConfState(voters=(1, 2), auto_leave=True)
    for index in range(1, 250):
        log.append(HardState(1, 1, index), [entry(index)])
        if index in (90, 180):
            log.save_snapshot(WalSnapshot(index, 1, voters))
    log.sync()
    assert read_markers(fs, WAL) == [START, WalSnapshot(90, 1, voters), WalSnapshot(180, 1, voters)]
    assert log.untrack_oldest(1) == []
    log.release_to(90)
    before = len(segments(fs))
    removed = log.untrack_oldest(1)
    assert removed
    assert len(segments(fs)) == before
    log.remove(removed)
    assert len(segments(fs)) == before - len(removed)
    assert read_markers(fs, WAL) == [WalSnapshot(90, 1, voters), WalSnapshot(180, 1, voters)]
    for start in (90, 180):
        _, contents = WriteAheadLog.open(fs=fs, directory=WAL, start=WalSnapshot(start, 1))
        assert contents.entries == entries(start + 1, 249)
        assert contents.metadata == b"member 1"
    with pytest.raises(WalDamage, match="needs an earlier segment"):
        WriteAheadLog.open(fs=fs, directory=WAL, start=START)
    log.release_to(180)
    assert log.untrack_oldest(1000) == []
    assert log.untrack_oldest(1)


def test_a_new_segment_is_created_by_sync_not_by_append() -> None:
    operations: list[str] = []
    fs = MemoryFileSystem(before_operation=operations.append)
    log = created(fs)
    index = 0
    for _ in range(3):
        made = len(segments(fs))
        while len(log.status().segments) == made:
            log.sync()
            operations.clear()
            index += 1
            log.append(None, [entry(index, size=500)])
        assert operations == [], "append must not create or sync files, because it runs on the event loop"
        log.append(None, [entry(index + 1)])
        index += 1
        assert operations == []
        log.sync()
        assert len(segments(fs)) == made + 1
    fs.crash(Random(1), CrashMode.DROP)
    _, contents = WriteAheadLog.open(fs=fs, directory=WAL, start=START)
    assert [one.index for one in contents.entries] == list(range(1, index + 1))


def test_older_segments_can_be_purged_only_after_the_snapshot_marker_is_synced() -> None:
    fs = filled()
    log, _ = WriteAheadLog.open(fs=fs, directory=WAL, start=START)
    log.append_marker(WalSnapshot(240, 1))
    log.release_to(240)
    assert (log.marker, log.untrack_oldest(1)) == (START, [])
    image = fs.clone()
    image.crash(Random(1), CrashMode.DROP)
    assert read_markers(image, WAL) == [START]
    log.sync()
    assert log.marker == WalSnapshot(240, 1)
    log.remove(log.untrack_oldest(1))
    _, contents = WriteAheadLog.open(fs=fs, directory=WAL, start=WalSnapshot(240, 1))
    assert contents.entries == entries(241, 249)


def test_open_fails_if_the_snapshot_marker_is_missing_or_has_the_wrong_term() -> None:
    fs = MemoryFileSystem()
    log = created(fs)
    log.append(HardState(1, 1, 5), entries(1, 5))
    log.save_snapshot(WalSnapshot(5, 1))
    with pytest.raises(WalDamage, match="no marker for the snapshot at index 4"):
        WriteAheadLog.open(fs=fs, directory=WAL, start=WalSnapshot(4, 1))
    with pytest.raises(WalDamage, match="term 1, not 2"):
        WriteAheadLog.open(fs=fs, directory=WAL, start=WalSnapshot(5, 2))


def test_a_snapshot_marker_raises_the_commit_index_unless_a_later_hard_state_lowers_it() -> None:
    fs = MemoryFileSystem()
    log = created(fs)
    log.append(HardState(1, 1, 3), entries(1, 5))
    log.save_snapshot(WalSnapshot(5, 1))
    assert read_markers(fs, WAL) == [START, WalSnapshot(5, 1)]
    _, contents = WriteAheadLog.open(fs=fs, directory=WAL, start=WalSnapshot(5, 1))
    assert contents.hard_state == HardState(1, 1, 5)
    log.append(HardState(1, 1, 4), [])
    assert read_markers(fs, WAL) == [START]


def test_a_snapshot_from_the_leader_replaces_the_existing_log() -> None:
    fs = MemoryFileSystem()
    log = created(fs)
    log.append(HardState(1, 1, 3), entries(1, 20))
    log.save_snapshot(WalSnapshot(10, 5))
    log.append(HardState(5, 0, 10), [])
    _, contents = WriteAheadLog.open(fs=fs, directory=WAL, start=WalSnapshot(10, 5))
    assert contents.entries == []
    log.append(None, entries(11, 12, term=5))
    _, contents = WriteAheadLog.open(fs=fs, directory=WAL, start=WalSnapshot(10, 5))
    assert contents.entries == entries(11, 12, term=5)


def test_a_snapshot_from_the_leader_is_saved_together_with_the_hard_state() -> None:
    fs = MemoryFileSystem()
    log = created(fs)
    log.append(HardState(1, 1, 3), entries(1, 5))
    log.save_snapshot(WalSnapshot(9, 2), hard_state=HardState(2, 0, 9))
    assert read_markers(fs, WAL) == [START, WalSnapshot(9, 2)]
    _, contents = WriteAheadLog.open(fs=fs, directory=WAL, start=WalSnapshot(9, 2))
    assert (contents.hard_state, contents.entries) == (HardState(2, 0, 9), [])


def test_open_fails_on_a_gap_in_the_entry_indexes() -> None:
    fs = MemoryFileSystem()
    log = created(fs)
    log.append(None, entries(1, 5))
    log.append(None, entries(7, 8))
    with pytest.raises(WalDamage, match="expected entry 6, found entry 7"):
        WriteAheadLog.open(fs=fs, directory=WAL, start=START)
    fs = MemoryFileSystem()
    created(fs).append(None, [entry(1), entry(3)])
    with pytest.raises(WalDamage, match="expected entry 2,"):
        WriteAheadLog.open(fs=fs, directory=WAL, start=START)


def test_a_commit_index_beyond_the_log_is_rejected() -> None:
    fs = MemoryFileSystem()
    created(fs).append(HardState(1, 1, 6), entries(1, 5))
    with pytest.raises(WalDamage, match="entries up to 6 were committed, but the log ends at 5"):
        WriteAheadLog.open(fs=fs, directory=WAL, start=START)


def test_create_does_not_overwrite_an_existing_log() -> None:
    fs = MemoryFileSystem()
    assert not WriteAheadLog.exists(fs, WAL)
    created(fs)
    assert WriteAheadLog.exists(fs, WAL)
    with pytest.raises(FileExistsError, match="already"):
        created(fs)
    with pytest.raises(WalDamage, match="there is no segment"):
        WriteAheadLog.open(fs=fs, directory=Path("/elsewhere"), start=START)
    WriteAheadLog.open(fs=fs, directory=WAL, start=START)
    WriteAheadLog.create(fs=fs, directory=WAL.with_name("other"), metadata=b"", segment_bytes=10_000)
    assert WriteAheadLog.exists(fs, WAL.with_name("other"))


def filled() -> MemoryFileSystem:
    fs = MemoryFileSystem()
    log = created(fs)
    for index in range(1, 250):
        log.append(HardState(1, 1, index), [entry(index)])
        log.sync()
    assert len(segments(fs)) > 3
    return fs


def refused(fs: MemoryFileSystem, match: str) -> WalDamage:
    with pytest.raises(WalDamage, match=match) as caught:
        WriteAheadLog.open(fs=fs, directory=WAL, start=START)
    return caught.value


def test_open_fails_if_the_last_segment_is_missing() -> None:
    """A follower may have acknowledged the entries in the segment without applying any of them."""
    fs = MemoryFileSystem()
    log = created(fs)
    for index in range(1, 200):
        log.append(None, [entry(index)])
    log.sync()
    log.close()
    *_, before, last = segments(fs)
    note = WAL / "newest"
    intact = fs.content(note)
    fs.flip_bit(note, 3)
    WriteAheadLog.open(fs=fs, directory=WAL, start=START)[0].close()
    fs.overwrite(note, 0, intact)
    fs.unlink(last)
    assert refused(fs, f"this segment is missing .the last is {before.name}").file.name.startswith(last.name[:16])


def test_open_fails_if_a_middle_segment_is_missing() -> None:
    fs = filled()
    fs.unlink(segments(fs)[1])
    assert refused(fs, "the segment before it is missing").file == segments(fs)[1]


@pytest.mark.parametrize("marked", [False, True])
def test_open_fails_on_a_missing_segment_even_if_the_snapshot_marker_comes_after_it(marked: bool) -> None:
    """A member that is slow to apply writes the marker long after the entry."""
    fs = filled()
    log, _ = WriteAheadLog.open(fs=fs, directory=WAL, start=START)
    log.save_snapshot(WalSnapshot(10, 1))
    fs.unlink(segments(fs)[1])
    assert read_markers(fs, WAL) == [WalSnapshot(10, 1)]
    with pytest.raises(WalDamage, match="the segment before it is missing"):
        WriteAheadLog.open(fs=fs, directory=WAL, start=WalSnapshot(10, 1) if marked else START)


def test_a_purged_segment_that_reappears_after_a_power_loss_is_ignored_and_purged_again() -> None:
    fs, snapshot = filled(), WalSnapshot(240, 1)
    oldest = segments(fs)[0]
    log, contents = WriteAheadLog.open(fs=fs, directory=WAL, start=START)
    log.save_snapshot(snapshot)
    log.release_to(240)
    fs.fail_sync()
    with pytest.raises(DiskFailure, match="purging"):
        log.remove(log.untrack_oldest(1))

    def restart_and_purge() -> None:
        assert read_markers(fs, WAL) == [snapshot]
        log, recovered = WriteAheadLog.open(fs=fs, directory=WAL, start=snapshot)
        assert recovered.entries == contents.entries[240:]
        log.release_to(240)
        log.remove(log.untrack_oldest(1))

    restart_and_purge()
    remaining = segments(fs)
    fs.crash(Random(0), CrashMode.DROP)
    assert segments(fs) == [oldest, *remaining]
    restart_and_purge()
    assert segments(fs) == remaining


def test_open_fails_on_a_truncated_segment() -> None:
    for position in (0, -1):
        fs = filled()
        fs.truncate(segments(fs)[position], 3000)
        assert refused(fs, "it was truncated").offset == 3000


def test_open_fails_if_a_segment_was_renamed_or_comes_from_another_wal() -> None:
    fs = filled()
    fs.rename(segments(fs)[-1], segments(fs)[-1].with_name(f"{len(segments(fs)) - 1:016x}-{1:016x}.wal"))
    refused(fs, "it was renamed")
    fs, other = filled(), MemoryFileSystem()
    created(other)
    fs.overwrite(segments(fs)[0], 0, other.content(segments(other)[0]))
    refused(fs, "chain is broken")


def test_open_fails_on_a_zeroed_sector_and_reports_the_file_and_offset() -> None:
    fs = filled()
    for path in segments(fs):
        image = fs.clone()
        image.overwrite(path, 1024, bytes(512))
        damage = refused(image, "damaged at offset")
        assert damage.file == path
        assert 900 < damage.offset <= 1024


def test_the_log_is_unusable_after_a_failed_fsync() -> None:
    fs = MemoryFileSystem()
    log = created(fs)
    fs.fail_sync()
    log.append(None, [entry(1)])
    with pytest.raises(DiskFailure, match=r"syncing .*wal failed: Input/output error") as caught:
        log.sync()
    for again in (log.sync, lambda: log.append(None, [entry(2)]), lambda: log.save_snapshot(WalSnapshot(1, 1))):
        with pytest.raises(DiskFailure) as later:
            again()
        assert later.value is caught.value
    assert log.status().failure == str(caught.value)


@pytest.mark.parametrize(("after", "action", "segment"), [(1, "syncing", 0), (2, "creating", 1)])
def test_a_failure_to_create_a_segment_is_reported_with_the_file_name(after: int, action: str, segment: int) -> None:
    fs = MemoryFileSystem()
    log = created(fs)
    log.append(None, [entry(1, size=1900)])
    log.append(None, [entry(2, size=1900)])
    log.append(None, [entry(3, size=1900)])
    name = log.status().segments[segment]
    fs.fail_sync(after=after)
    with pytest.raises(DiskFailure, match=f"{action} .*{name} failed"):
        log.sync()


def test_data_from_a_failed_fsync_is_rewritten_at_the_next_start() -> None:
    fs = MemoryFileSystem()
    log = created(fs)
    log.append(None, entries(1, 3))
    log.sync()
    log.append(None, entries(4, 6))
    fs.fail_sync()
    with pytest.raises(DiskFailure):
        log.sync()
    _, contents = WriteAheadLog.open(fs=fs, directory=WAL, start=START)
    assert contents.entries == entries(1, 6)
    fs.crash(Random(0), CrashMode.DROP)
    _, contents = WriteAheadLog.open(fs=fs, directory=WAL, start=START)
    assert contents.entries == entries(1, 6)


@pytest.mark.parametrize("after", range(1, 8))  # every sync in the creation of the first two segments
def test_entries_written_after_a_failed_fsync_and_a_restart_are_durable(after: int) -> None:
    fs = MemoryFileSystem()
    fs.fail_sync(after=after)

    def fill_a_segment() -> None:
        log = created(fs)
        for index in (1, 2, 3):
            log.append(None, [entry(index, size=1900)])
        log.sync()

    with pytest.raises(DiskFailure):
        fill_a_segment()
    if not WriteAheadLog.exists(fs, WAL):
        created(fs)
    log, contents = WriteAheadLog.open(fs=fs, directory=WAL, start=START)
    last = entry(len(contents.entries) + 1)
    log.append(None, [last])
    log.sync()
    fs.crash(Random(0), CrashMode.DROP)
    assert WriteAheadLog.open(fs=fs, directory=WAL, start=START)[1].entries == [*contents.entries, last]


def test_io_errors_in_create_open_and_purge_raise_a_disk_failure_error() -> None:
    with pytest.raises(DiskFailure, match="creating"):
        created(MemoryFileSystem(capacity_bytes=SEGMENT - 1))
    fs = filled()
    fs.fail_sync()
    with pytest.raises(DiskFailure, match="preparing"):
        WriteAheadLog.open(fs=fs, directory=WAL, start=START)
    log, _ = WriteAheadLog.open(fs=fs, directory=WAL, start=START)
    log.save_snapshot(WalSnapshot(240, 1))
    log.release_to(240)
    fs.fail_sync()
    with pytest.raises(DiskFailure, match="purging"):
        log.remove(log.untrack_oldest(1))


def test_a_full_disk_stops_the_log_and_a_restart_recovers_synced_entries() -> None:
    fs = MemoryFileSystem()
    log = created(fs)
    fs.capacity_bytes = SEGMENT
    appended = 0

    def append_on_and_on() -> None:
        nonlocal appended
        while True:
            log.append(None, [entry(appended + 1)])
            log.sync()
            appended += 1

    with pytest.raises(DiskFailure, match="free some space") as caught:
        append_on_and_on()
    assert caught.value.cause.errno == errno.ENOSPC
    fs.capacity_bytes = None
    fs.crash(Random(0), CrashMode.SUBSET)
    log, contents = WriteAheadLog.open(fs=fs, directory=WAL, start=START)
    assert contents.entries == entries(1, appended)
    log.append(None, [entry(appended + 1)])
    log.sync()
    assert len(segments(fs)) == 2


def test_metadata_too_large_for_a_segment_header_is_rejected() -> None:
    with pytest.raises(ValueError, match="metadata of 5000 bytes"):
        WriteAheadLog.create(fs=MemoryFileSystem(), directory=WAL, metadata=bytes(5000))


def test_syncing_a_closed_log_raises() -> None:
    log = created(MemoryFileSystem())
    log.close()
    log.close()
    with pytest.raises(ValueError, match="is closed"):
        log.sync()


def test_record_encoding_is_reentrant() -> None:
    """A garbage collection can release the GIL at any point, while the event loop encodes a snapshot."""

    class Interrupted(list):
        def __iter__(self):
            pack([b"key", b"value"])
            return super().__iter__()

    entries = [Entry(1, 1), Entry(1, 2)]
    assert pack((HardState(1, 2, 3), Interrupted(entries))) == pack((HardState(1, 2, 3), entries))


@pytest.mark.parametrize("is_purged", [False, True])
@pytest.mark.parametrize("kind", ["header", "record", "zeroed end"])
def test_damage_is_skipped_exactly_if_it_precedes_the_segment_of_the_snapshots_entry(
    kind: str, is_purged: bool
) -> None:
    intact = MemoryFileSystem()
    log = created(intact)
    snapshot = WalSnapshot(200, 1)
    for index in range(1, 400):
        log.append(HardState(1, 1, index), [entry(index)])
        if index in (60, 290):  # the second marker is in a later segment than its entry
            log.save_snapshot(WalSnapshot(60, 1) if index == 60 else snapshot)
    log.sync()
    if is_purged:
        intact.unlink(segments(intact)[0])
    first_needed = max(path for path in segments(intact) if int(path.stem[17:], 16) <= snapshot.index)
    assert segments(intact)[1] < first_needed < segments(intact)[-2]
    for path in segments(intact)[:-1]:
        fs, skipped = intact.clone(), []
        if kind == "zeroed end":
            name = SegmentName(*(int(part, 16) for part in path.stem.split("-")))
            end = list(SegmentReader(fs, WAL, name, previous=None, is_last=False))[5].end
            fs.overwrite(path, end, bytes(SEGMENT - end))
        else:
            fs.flip_bit(path, 30 if kind == "header" else 1000)
        if path < first_needed:
            assert read_markers(fs, WAL, skipped.append)[-1] == snapshot
            assert len(skipped) == 1
            assert WriteAheadLog.open(fs=fs, directory=WAL, start=snapshot)[1].entries == entries(201, 399)
        else:
            with pytest.raises(WalDamage) as refusal:
                read_markers(fs, WAL, skipped.append)
            assert not skipped
            assert refusal.value.file == path
