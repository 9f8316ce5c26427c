"""Compare the WAL, its index and the snapshot files with a model, through writes, crashes, failed syncs and damage."""

from collections import Counter
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from random import Random
from typing import NamedTuple
from unittest.mock import patch

from trioetcd.raft.types import ConfState, Entry, EntryType, HardState, SnapshotMetadata
from trioetcd.storage.disk.filesystem import DiskFailure
from trioetcd.storage.snapshots import SnapshotFiles
from trioetcd.storage.wal import WalDamage, WalIndex, WalSnapshot, WriteAheadLog, log, read_markers, segment
from trioetcd.storage.wal import index as wal_index
from trioetcd.storage.wal.tail import SECTOR_BYTES
from trioetcd.testing.disk import CrashMode, MemoryFileSystem

WAL, SNAPSHOTS = Path("/member/wal"), Path("/member/snap")
STEPS = 120
_BITS = (8, 16, 31, 32, 40)
WEIGHTS = {
    "append": 20,
    "overwrite": 4,
    "restore_overwritten": 2,
    "sync": 10,
    "serve": 15,
    "take_snapshot": 4,
    "receive_snapshot": 2,
    "purge": 3,
    "exit": 1,
    "crash_soon": 3,
    "fail_a_sync": 1,
    "damage_a_copy": 1.5,
}


class Exit(Exception):
    """Ends the process. The page cache survives, unless the disk has been crashed."""


class State(NamedTuple):
    """What recovery returns. `entries` also holds those before the snapshot, back to the last one that was received."""

    hard_state: HardState = HardState()
    snapshot: WalSnapshot = WalSnapshot()
    entries: tuple[Entry, ...] = ()

    @property
    def last_index(self) -> int:
        return self.entries[-1].index if self.entries else self.snapshot.index

    def as_recovered(self) -> State:
        return self._replace(entries=tuple(entry for entry in self.entries if entry.index > self.snapshot.index))


def recover(fs: MemoryFileSystem) -> tuple[WriteAheadLog, SnapshotFiles, State]:
    """Open the files like `startup/files/bootstrap.py`."""
    files = SnapshotFiles(fs=fs, directory=SNAPSHOTS)
    found = files.load_newest(read_markers(fs, WAL)) or SnapshotMetadata()
    start = WalSnapshot(found.index, found.term, found.conf_state)
    wal, contents = WriteAheadLog.open(fs=fs, directory=WAL, start=start)
    files.tidy()
    return wal, files, State(contents.hard_state, start, tuple(contents.entries))


def run_seed(seed: int) -> Counter[str]:
    random = Random(seed)
    chunk_bytes = random.choice([64, 256 << 10])
    with (
        patch.multiple(segment, _CHUNK_BYTES=chunk_bytes, _ZEROS=bytes(chunk_bytes)),
        patch.object(wal_index, "PAGE_BYTES", random.choice([8, 300, 3000, 256 << 10])),
        patch.object(wal_index, "_PAGE_ITEMS_MAX", (4096, 4096, 1, 5)[seed % 4]),
        patch.object(log, "_AHEAD_BYTES", random.choice([1024, 64 << 10])),
    ):
        return Scenario(random).run()


class Scenario:
    def __init__(self, random: Random) -> None:
        self.random = random
        self.steps: Counter[str] = Counter()
        self.segment_bytes = random.choice([4, 8, 32]) * SECTOR_BYTES
        self.fs = MemoryFileSystem()
        self.files = SnapshotFiles(fs=self.fs, directory=SNAPSHOTS)
        self.wal = WriteAheadLog.create(fs=self.fs, directory=WAL, metadata=b"m", segment_bytes=self.segment_bytes)
        self.states = [State()]  # the first is durable, and a crash may keep any of them
        self.term = 1
        self.has_marked = False  # since the last restart
        self.is_sync_failing = False
        self.overwritten: tuple[Entry, ...] = ()  # the log before the last overwrite
        self.index = WalIndex(fs=self.fs, directory=WAL)
        self.serving: Iterator[bool] = iter(())

    def run(self) -> Counter[str]:
        weights = [weight * self.random.choice([0.3, 1, 3]) for weight in WEIGHTS.values()]
        for name in self.random.choices(list(WEIGHTS), weights, k=STEPS):
            self.steps[name] += 1
            try:
                getattr(self, name)()
            except DiskFailure:
                if not self.is_sync_failing:
                    raise
                self.restart()
            except Exit:
                self.restart()
        return self.steps

    def restart(self) -> None:
        self.fs.before_operation = None
        self.fs.fail_sync(after=None)
        self.is_sync_failing = self.has_marked = False
        if self.random.random() < 0.3:
            self.crash_soon()
        try:
            self.wal, self.files, found = recover(self.fs)
        except Exit:
            self.restart()
            return
        matches = [state for state in self.states if state.as_recovered() == found]
        assert matches, f"recovery returned {_describe(found)}, expected one of {[*map(_describe, self.states)]}"
        self.states = matches[-1:]
        self.index, self.serving, self.overwritten = WalIndex(fs=self.fs, directory=WAL), iter(()), ()
        if self.random.random() < 0.3:  # what recovery returns must be durable
            self.fs.crash(self.random, CrashMode.DROP)
            self.restart()

    # -- writes

    def append(self, first: int | None = None) -> None:
        random, before = self.random, self.states[-1]
        first = first or before.last_index + 1
        sizes = [random.choice([0, 40, random.randrange(self.segment_bytes // 2 - 60)]) for _ in range(8)]
        count = random.choice([first <= before.last_index, 1, 1, 3, 8])
        added = [Entry(self.term, first + n, EntryType.NORMAL, self._data(sizes[n])) for n in range(count)]
        kept = tuple(entry for entry in before.entries if entry.index < first)
        commit = max(before.hard_state.commit, first + count - 1 - random.choice([0, 2, 10]))
        hard_state = HardState(self.term, random.randrange(3), commit) if not added or random.random() < 0.8 else None
        for part in range(1, count):  # it may be split
            so_far = hard_state._replace(commit=min(commit, first + part - 1)) if hard_state else before.hard_state
            self.states.append(State(so_far, before.snapshot, (*kept, *added[:part])))
        self.states.append(State(hard_state or before.hard_state, before.snapshot, (*kept, *added)))
        self.wal.append(hard_state, added)

    def _data(self, size: int) -> bytes:
        return self.random.randbytes(size).replace(b"\0", b"\1")  # a sector of zeros would look like a torn write

    def overwrite(self) -> None:
        self.term += 1
        self.overwritten = self.states[-1].entries
        self.append(self.random.randint(self.states[-1].hard_state.commit + 1, self.states[-1].last_index + 1))

    def restore_overwritten(self) -> None:
        """A third leader brings back the entries that the second has replaced."""
        before, log_then, self.overwritten = self.states[-1], self.overwritten, ()
        lost = [entry for entry in log_then if entry not in before.entries]
        if lost and lost[0].index > before.hard_state.commit:
            self.term += 1
            for entry in lost:
                self.states.append(before._replace(entries=log_then[: log_then.index(entry) + 1]))
                self.wal.append(None, [entry])

    def sync(self) -> None:
        self.wal.sync()
        del self.states[:-1]

    def take_snapshot(self) -> None:
        """Mark an entry that is durable, even if its commit is not."""
        before = self.states[-1]
        if durable := [entry for entry in before.as_recovered().entries if entry in self.states[0].entries]:
            entry = self.random.choice(durable)
            hard_state = before.hard_state._replace(commit=max(before.hard_state.commit, entry.index))
            self._mark(before._replace(hard_state=hard_state, snapshot=self._snapshot(entry.index, entry.term)), None)

    def receive_snapshot(self) -> None:
        """Replace the log, which may end before the snapshot or conflict with it."""
        self.term += 1
        before = self.states[-1]
        index = self.random.randint(before.hard_state.commit + 1, before.last_index + 5)
        if self.random.random() < 0.15:  # an old cluster's numbers need more bits
            index, self.term = (max(one, 2 ** self.random.choice(_BITS) - 3) for one in (index, self.term))
        hard_state, self.overwritten = HardState(self.term, 0, index), ()
        self._mark(State(hard_state, self._snapshot(index, self.term)), hard_state)

    def _snapshot(self, index: int, term: int) -> WalSnapshot:
        return WalSnapshot(index, term, ConfState(voters=(1, self.random.randint(2, 9))))

    def _mark(self, state: State, hard_state: HardState | None) -> None:
        index, term, conf_state = state.snapshot
        self.files.save(SnapshotMetadata(conf_state, index, term))
        self.states.append(state)
        self.wal.append_marker(state.snapshot, hard_state=hard_state)
        self.wal.release_to(index)
        self.has_marked = True

    def purge(self) -> None:
        kept = self.random.choice([1, 1, 3])
        self.wal.remove(self.wal.untrack_oldest(kept))
        self.files.purge(kept, newest=self.wal.marker)
        marked = [name for name in self.fs.list_directory(SNAPSHOTS) if int(name[17:33], 16) <= self.wal.marker.index]
        assert len(marked) <= kept, f"old snapshot files were not purged: {marked}"
        if self.has_marked and len(self.states) == 1:
            names = segment.list_segments(self.fs, WAL)
            needed = len(names) - max(n for n, name in enumerate(names) if name.first_index <= self.wal.marker.index)
            assert len(names) <= max(kept, needed), f"old segments were not purged: {names}"

    # -- reads for a follower

    def serve(self) -> None:
        """Continue to read committed entries, so that the other steps happen between the reads."""
        for _ in range(self.random.choice([1, 3, 1000])):
            if not next(self.serving, False):
                self.serving = self._serve(self.fs, self.index)
                return

    def _serve(self, fs: MemoryFileSystem, index: WalIndex) -> Iterator[bool]:
        """The index must return exactly the model's entries, unless they were purged or replaced by a snapshot."""
        durable = self.states[0]
        committed = {entry.index: entry for entry in durable.entries if entry.index <= durable.hard_state.commit}
        if not committed:
            return
        anchor = self.random.choice([*committed.values()])
        after = self.random.randint(max(min(committed) - 4, 1), anchor.index)
        try:
            for read in index.scan(after, anchor):
                read()
                yield True
                self._check_terms(index)
                if self.random.random() < 0.02:
                    return
            assert not index.term(anchor.index + 1), f"the index serves an entry after its anchor {anchor.index}"
            if after < min(committed) - 1:
                assert not index.has_entries_after(after), f"entry {after + 1} was served across a snapshot"
                self.steps["gap refused"] += 1
                return
            if self.random.random() < 0.5:  # another follower gets whatever else the index has
                after = next(filter(index.has_entries_after, range(max(after - 50, 1), after)), after)
            while after < anchor.index:
                assert index.has_entries_after(after), f"entry {after + 1} is in the WAL, but not in the index"
                page: list[Entry] = []
                for read in index.read_after(after, page):
                    read()
                    yield True
                expected = [committed.get(one) for one in range(after + 1, after + 1 + max(len(page), 1))]
                assert page == expected, f"wrong entries after {after}: {[entry[:2] for entry in page]}"
                after += len(page)
                self.steps["page served"] += 1
        except FileNotFoundError:
            is_purged = fs is not self.fs or segment.present_segments(fs, WAL)[0].sequence
            assert is_purged, f"entry {after + 1} was reported as purged, but none is"
            self.steps["purged refused"] += 1

    def _check_terms(self, index: WalIndex) -> None:
        """The core asks for terms while a scan is in progress."""
        for entry in self.states[-1].entries:
            assert index.term(entry.index) in (0, entry.term), f"the index has the wrong term for {entry[:2]}"

    # -- faults

    def exit(self) -> None:
        raise Exit

    def crash_soon(self) -> None:
        operations = iter(range(self.random.randrange(12)))

        def count(_: str) -> None:
            if next(operations, None) is None:
                self.fs.before_operation = None
                self.fs.crash(self.random, self.random.choice(list(CrashMode)))
                raise Exit

        self.fs.before_operation = count

    def fail_a_sync(self) -> None:
        self.is_sync_failing = True
        self.fs.fail_sync(after=self.random.randint(1, 4))

    def damage_a_copy(self) -> None:
        """Damage synced data. Recovery must then fail without changing any file, or lose nothing."""
        self.sync()
        intact = self.wal.status()
        self.append()  # its record proves that the earlier ones were synced
        self.sync()
        for _ in range(3):
            fs = self.fs.clone()
            fs.fail_sync(after=None)
            fs.crash(self.random, CrashMode.DROP)
            what = self._damage(fs, WAL / intact.segments[-1], intact.synced_bytes)
            contents = _contents(fs)
            try:
                list(self._serve(fs, WalIndex(fs=fs, directory=WAL)))
            except WalDamage:
                self.steps["damage refused"] += 1
            try:
                found = recover(fs)[2]
            except WalDamage:
                assert _contents(fs) == contents, f"a refused recovery changed a file after {what}"
            else:
                expected = self.states[-1]._replace(snapshot=found.snapshot).as_recovered()
                is_complete = found.snapshot.index + len(found.entries) == self.states[-1].last_index
                assert found == expected and is_complete, f"data was lost silently after {what}: {_describe(found)}"  # noqa: PT018

    def _damage(self, fs: MemoryFileSystem, last_segment: Path, synced_bytes: int) -> str:
        random = self.random
        path = random.choice([last_segment, random.choice(list(_contents(fs)))])
        written = len(fs.content(path).rstrip(b"\0")) or 1
        offset, kind = random.randrange(written), random.choice(["flip", "flip", "zero", "truncate", "remove"])
        if kind == "remove":
            fs.unlink(path)
        elif kind == "truncate":
            fs.truncate(path, offset)
        elif kind == "zero" and path == last_segment:
            offset = random.randrange(synced_bytes)
            fs.overwrite(path, offset, bytes(min(random.choice([SECTOR_BYTES, synced_bytes]), synced_bytes - offset)))
        else:
            with suppress(IndexError):  # an empty temporary file
                fs.flip_bit(path, offset, random.randrange(8))
        return f"a {kind} of {path.name} at {offset}"


def _contents(fs: MemoryFileSystem) -> dict[Path, bytes]:
    paths = [directory / name for directory in (WAL, SNAPSHOTS) for name in fs.list_directory(directory)]
    return {path: fs.content(path) for path in paths}


def _describe(state: State) -> str:
    entries = [(entry.index, entry.term) for entry in state.as_recovered().entries]
    return f"{tuple(state.hard_state)}, snapshot {state.snapshot[:2]}, entries {entries}"
