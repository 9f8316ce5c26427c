"""The WAL after a crash at every operation in every crash mode, and after flipping each byte.

One scenario runs on the in-memory disk. Before each modifying operation, the disk is copied together with the state
that had been synced. Each copy is crashed in every mode and opened. All synced data must be present, followed by at
most a prefix of the unsynced data. A crash by itself must never make the WAL fail to open.
"""

from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from random import Random
from typing import NamedTuple
from unittest.mock import patch

import pytest

from tests.storage.wal import wal_model
from trioetcd.raft.types import ConfState, Entry, EntryType, HardState
from trioetcd.storage.wal import WalContents, WalDamage, WalSnapshot, WriteAheadLog, read_markers, segment
from trioetcd.storage.wal.tail import SECTOR_BYTES
from trioetcd.testing.disk import CrashMode, MemoryFile, MemoryFileSystem

WAL = Path("/member/wal")
SEGMENT = 8 * SECTOR_BYTES
START = WalSnapshot()
RUNS = {CrashMode.DROP: 1, CrashMode.KEEP: 1, CrashMode.TORN: 6, CrashMode.SUBSET: 8, CrashMode.ZEROED: 3}


class State(NamedTuple):
    """The WAL's contents after an append: the hard state, and the entries by index."""

    hard_state: HardState
    entries: tuple[Entry, ...]


class Image(NamedTuple):
    """A copy of the disk before an operation, and the state that had been synced by then."""

    fs: MemoryFileSystem
    operation: str
    created: bool
    synced: int  # states[synced] is on the disk
    states: list[State]
    marker: int  # the index of the newest marker that was synced


class Scenario:
    """Runs a WAL and records which state must be durable."""

    def __init__(self, disk: type[MemoryFileSystem] = MemoryFileSystem, *, scale: int = 1) -> None:
        self._scale = scale
        self.images: list[Image] = []
        self.fs = disk(before_operation=self._take_image)
        self.created = False
        self.states = [State(HardState(), ())]
        self.synced = 0
        self.marker = 0

    def run(self) -> None:
        self.log = WriteAheadLog.create(fs=self.fs, directory=WAL, metadata=b"m", segment_bytes=SEGMENT * self._scale)
        self.created = True
        index = 0
        for step in range(30):
            sizes = (40, 600, 0, 90)  # less than half a segment, so that each append is one record
            index = self._append(index + 1, 1 + step % 3, sizes[step % 4], term=1)
            if step == 5:  # A new leader's entries replace the last ones.
                index = self._append(index - 1, 2, 100, term=2)
            if step % 3 != 1:
                self._sync()
            if step in (4, 8, 15, 22):
                self._snapshot(self.states[self.synced].hard_state.commit)
            if step == 18:
                index = self._receive_snapshot(index + 7)
        self._append(index + 1, 2, 1000, term=2)
        self._take_image("end")

    def _append(self, first: int, count: int, size: int, term: int) -> int:
        last = first + count - 1
        size *= self._scale
        added = tuple(Entry(term, i, EntryType.NORMAL, bytes([i]) * size) for i in range(first, last + 1))
        hard_state = HardState(term, 1, max(first - 2, self.states[-1].hard_state.commit))
        before = tuple(entry for entry in self.states[-1].entries if entry.index < first)
        self.states.append(State(hard_state, before + added))
        self.log.append(hard_state, added)
        return last

    def _sync(self) -> None:
        self.log.sync()
        self.synced = len(self.states) - 1

    def _snapshot(self, index: int) -> None:
        (term,) = (entry.term for entry in self.states[-1].entries if entry.index == index)
        self._save_snapshot(WalSnapshot(index, term, ConfState(voters=(1,))), None)

    def _receive_snapshot(self, index: int) -> int:
        """A leader's snapshot replaces the log."""
        hard_state = HardState(1, 0, index)
        self.states.append(State(hard_state, ()))
        self._save_snapshot(WalSnapshot(index, 1, ConfState(voters=(1, 2))), hard_state)
        return index

    def _save_snapshot(self, marker: WalSnapshot, hard_state: HardState | None) -> None:
        index = marker.index
        self.log.save_snapshot(marker, hard_state=hard_state)
        self.synced = len(self.states) - 1
        self.marker = index
        self.log.release_to(index)
        self.log.remove(self.log.untrack_oldest(1))

    def _take_image(self, operation: str) -> None:
        image = Image(self.fs.clone(), operation, self.created, self.synced, list(self.states), self.marker)
        self.images.append(image)


@pytest.fixture(autouse=True)
def _zeros_at_the_end_are_left_out(monkeypatch: pytest.MonkeyPatch) -> None:
    """Read these small segments like full-size ones, skipping most trailing zeros."""
    monkeypatch.setattr(segment, "_CHUNK_BYTES", 64)
    monkeypatch.setattr(segment, "_ZEROS", bytes(64))


@pytest.fixture(scope="module")
def images() -> list[Image]:
    scenario = Scenario()
    scenario.run()
    operations = " ".join(image.operation for image in scenario.images)
    assert all(word in operations for word in ("rename", "unlink", "preallocate", "sync directory"))
    return scenario.images


def crashed(image: Image) -> Iterator[tuple[str, MemoryFileSystem]]:
    for mode, runs in RUNS.items():
        for seed in range(runs):
            fs = image.fs.clone()
            fs.crash(Random(f"{image.operation}/{mode}/{seed}"), mode)
            yield f"crash before {image.operation!r}, {mode.name}, seed {seed}", fs


def check(image: Image, fs: MemoryFileSystem, case: str) -> WriteAheadLog | None:
    if not WriteAheadLog.exists(fs, WAL):
        assert not image.created, case
        return None
    marker = read_markers(fs, WAL)[-1]
    assert marker.index >= image.marker, case
    log, contents = WriteAheadLog.open(fs=fs, directory=WAL, start=marker)
    possible = [as_read(state, marker.index) for state in image.states[image.synced :]]
    assert (contents.hard_state, contents.entries) in possible, case
    return log


def as_read(state: State, start: int) -> tuple[HardState, list[Entry]]:
    return state.hard_state, [entry for entry in state.entries if entry.index > start]


def test_a_crash_at_any_operation_is_recoverable_and_loses_no_synced_entry(images: list[Image]) -> None:
    assert len(images) > 80
    opens = 0
    for image in images:
        for case, fs in crashed(image):
            try:
                log = check(image, fs, case)
            except WalDamage as damage:
                pytest.fail(f"{case}: {damage}")
            opens += log is not None
    assert opens > 1000


def test_a_crash_during_appends_that_zero_fill_blocks_loses_no_synced_entry() -> None:
    scenario = Scenario(scale=40)
    scenario.run()
    for image in scenario.images:
        for mode in CrashMode:
            fs = image.fs.clone()
            fs.crash(Random(f"{image.operation}/{mode}"), mode)
            check(image, fs, f"crash before {image.operation!r}, {mode.name}")


class ForgetsNames(MemoryFileSystem):
    def sync_directory(self, path: Path, /) -> None:
        pass


class ForgetsBytes(MemoryFileSystem):
    def next_sync_fails(self) -> bool:
        for inode in self._names.values():
            inode.changes.clear()  # The sync that follows has nothing left to do.
        return False


@pytest.mark.parametrize("disk", [ForgetsNames, ForgetsBytes])
def test_the_crash_test_harness_detects_a_skipped_fsync(disk: type[MemoryFileSystem]) -> None:
    scenario = Scenario(disk)
    scenario.run()
    image = scenario.images[-1]
    case, fs = next(crashed(image))
    with pytest.raises((AssertionError, WalDamage)):
        check(image, fs, case)


def test_the_log_survives_a_second_crash_during_recovery(images: list[Image]) -> None:
    for image in images[8::7]:
        for case, fs in crashed(image):
            recovering: list[MemoryFileSystem] = []
            fs.before_operation = lambda _, fs=fs, recovering=recovering: recovering.append(fs.clone())
            log = check(image, fs, case)
            fs.before_operation = None
            for n, again in enumerate(recovering):
                again.crash(Random(n), CrashMode.SUBSET)
                check(image, again, f"{case}, and again in recovery at operation {n}")
            if log is not None:
                go_on(log, fs, case)


def go_on(log: WriteAheadLog, fs: MemoryFileSystem, case: str) -> None:
    index = log.status().last_index + 1
    log.append(HardState(9, 1, index), [Entry(9, index, EntryType.NORMAL, b"later" * 100)])
    log.sync()
    fs.crash(Random(case), CrashMode.DROP)
    _, contents = WriteAheadLog.open(fs=fs, directory=WAL, start=read_markers(fs, WAL)[-1])
    assert contents.hard_state == HardState(9, 1, index), case
    assert contents.entries[-1].data == b"later" * 100, case
    assert contents.torn is None, case


def small_log() -> tuple[MemoryFileSystem, Path, list[State], list[int]]:
    """Write five synced records. Return the disk, its segment, the states and each record's end offset."""
    fs = MemoryFileSystem()
    log = WriteAheadLog.create(fs=fs, directory=WAL, metadata=b"m", segment_bytes=4 * SECTOR_BYTES)
    states, ends = [State(HardState(), ())], [log.status().written_bytes]
    for index in range(1, 6):
        hard_state = HardState(1, 1, index - 1)
        added = Entry(1, index, EntryType.NORMAL, bytes([index]) * 60 + bytes(index))
        states.append(State(hard_state, (*states[-1].entries, added)))
        log.append(hard_state, [added])
        log.sync()
        ends.append(log.status().written_bytes)
    (name,) = fs.list_directory(WAL)
    return fs, WAL / name, states, ends


def opened(fs: MemoryFileSystem) -> WalContents:
    return WriteAheadLog.open(fs=fs, directory=WAL, start=START)[1]


def opened_or_damaged(fs: MemoryFileSystem) -> WalContents | WalDamage:
    try:
        return opened(fs)
    except WalDamage as damage:
        return damage


def test_a_record_torn_at_any_byte_is_truncated() -> None:
    fs, path, states, ends = small_log()
    whole = fs.content(path)
    for torn_at in range(ends[-2], ends[-1]):
        image = fs.clone()
        image.overwrite(path, torn_at, bytes(len(whole) - torn_at))
        contents = opened(image)
        # The padding after the end mark is already zero.
        kept = 5 if image.content(path) == whole else 4
        assert (contents.hard_state, contents.entries) == as_read(states[kept], 0), torn_at
        if kept == 4:
            assert image.content(path)[ends[-2] :] == bytes(len(whole) - ends[-2])
            expected = None if torn_at == ends[-2] else ends[-2]
            assert expected == (contents.torn.offset if contents.torn else None)


@pytest.mark.parametrize("lost_sector", [0, 1, 2])
@pytest.mark.parametrize("offset", [304, 496], ids=["header in one sector", "header in two sectors"])
def test_erasing_a_torn_record_can_itself_be_torn_at_any_byte(offset: int, lost_sector: int) -> None:
    def tear(fs: MemoryFileSystem, position: int, data: bytes) -> None:
        for size in range(len(data)):
            torn = fs.clone()
            del torn.open  # the copy uses ordinary files
            torn.overwrite(path, position, data[:size])
            assert opened(torn).entries == [synced], f"{size} of {len(data)} bytes were written at {position}"
        torn_writes.append(position)

    class TearingFile(MemoryFile):
        def write(self, position: int, data: bytes, /) -> None:
            tear(self._fs, position, data)
            super().write(position, data)

    for size in range(offset):  # find the entry after which the next record starts at `offset`
        fs, synced = MemoryFileSystem(), Entry(1, 1, EntryType.NORMAL, b"s" * size)
        log = WriteAheadLog.create(fs=fs, directory=WAL, metadata=b"m", segment_bytes=SEGMENT)
        log.append(None, [synced])
        if log.status().written_bytes == offset:
            break
    assert log.status().written_bytes == offset
    log.sync()
    log.append(None, [Entry(1, 2, EntryType.NORMAL, b"t" * 900)])
    fs.crash(Random(0), CrashMode.KEEP)
    path, torn_writes = WAL / log.status().segments[-1], []
    start = max(offset, lost_sector * SECTOR_BYTES)
    fs.overwrite(path, start, bytes((lost_sector + 1) * SECTOR_BYTES - start))
    with patch.object(fs, "open", lambda name: TearingFile(fs, fs._find(name), name)):
        assert WriteAheadLog.open(fs=fs, directory=WAL, start=START)[1].torn is not None
    assert torn_writes
    assert not any(fs.content(path)[offset:])


def test_every_bit_flip_is_reported_as_corruption_unless_it_is_past_the_last_record() -> None:
    fs, path, states, ends = small_log()
    last = as_read(states[-1], 0)
    cut = 0
    for offset in range(ends[-1] + 64):
        for bit in (0, 5, 7):
            fs.flip_bit(path, offset, bit)
            image = fs.clone()
            fs.flip_bit(path, offset, bit)
            contents = opened_or_damaged(image)
            if isinstance(contents, WalDamage):
                assert (contents.file, contents.offset) <= (path, offset)
                continue
            assert offset >= ends[-1], "a flipped bit in a synced record was not detected"
            assert (contents.hard_state, contents.entries) == last
            cut += contents.torn is not None
    assert cut


def test_a_zeroed_sector_in_synced_data_is_reported_as_corruption() -> None:
    fs, path, _, _ = small_log()
    fs.overwrite(path, 256, bytes(100))
    with pytest.raises(WalDamage, match=r"the record at offset \d+ shows that this record had been synced"):
        opened(fs)


def test_unsynced_records_after_a_lost_sector_are_truncated() -> None:
    fs, path, states, ends = small_log()
    log, _ = WriteAheadLog.open(fs=fs, directory=WAL, start=START)
    for index in range(6, 10):
        log.append(None, [Entry(1, index, EntryType.NORMAL, b"x" * 300)])
    first_sector = (ends[-1] // SECTOR_BYTES + 1) * SECTOR_BYTES
    fs.overwrite(path, first_sector, bytes(SECTOR_BYTES))
    contents = opened(fs)
    assert tuple(contents.entries[:5]) == states[-1].entries
    assert len(contents.entries) < 9
    assert contents.torn is not None
    assert contents.torn.size_bytes > 900


def test_a_huge_record_length_is_rejected_by_the_header_checksum() -> None:
    fs, path, _, _ = small_log()
    fs.overwrite(path, 0, b"\xff\xff\xff\x7f")
    with pytest.raises(WalDamage, match="header's checksum"):
        opened(fs)


def test_the_wal_matches_its_model_through_random_writes_and_faults() -> None:
    steps = sum(map(wal_model.run_seed, range(20)), Counter())
    outcomes = {"page served", "gap refused", "purged refused", "damage refused"}
    assert steps.keys() == wal_model.WEIGHTS.keys() | outcomes


@pytest.mark.parametrize("seed", range(20, 28))
def test_a_quick_sample_of_other_seeds_matches_the_model(seed: int) -> None:
    assert wal_model.run_seed(seed)
