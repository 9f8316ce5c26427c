"""Opening, writing and reading the write buffer and LevelDB, compared with a dict."""

from collections.abc import Callable, Iterator
from contextlib import nullcontext, suppress
from dataclasses import dataclass
from itertools import islice
from pathlib import Path

from tests.storage.model.scenario import Crash, Scenario, expect_same
from tests.storage.model.threads import interleave
from trioetcd.storage.disk.filesystem import OsFileSystem
from trioetcd.storage.engine import (
    EngineClosed,
    Reader,
    View,
    leveldb,
)
from trioetcd.storage.engine.buffered import BufferedEngine
from trioetcd.storage.engine.closed_copy import CopyFailed, open_copy
from trioetcd.storage.engine.leveldb_check import manifest_of
from trioetcd.storage.engine.leveldb_format import BATCH_HEADER, read_payloads
from trioetcd.storage.engine.leveldb_log import append_deletions
from trioetcd.storage.engine.scans import rescan_in_slices

KEYS_MAX = 25_000
LOG_BLOCK_BYTES = 32 << 10
RECORD_OVERHEAD_BYTES = 7 + 12 + 5 + 33  # the record's and the batch's headers, a put of a one-byte key, the tally
Contents = dict[bytes, bytes]
Batch = list[tuple[bytes, bytes | None]]


def apply(contents: Contents, batch: Batch) -> None:
    for key, value in batch:
        if value is None:
            contents.pop(key, None)
        else:
            contents[key] = value


def between(contents: Contents, start: bytes, end: bytes | None) -> list[tuple[bytes, bytes]]:
    return sorted(pair for pair in contents.items() if start <= pair[0] and (end is None or pair[0] < end))


def expect_private(*paths: Path) -> None:
    for path in paths:
        assert not path.stat().st_mode & 0o077, f"{path.name} is accessible to other users"


def files_of(directory: Path) -> dict[str, bytes]:
    """Return the files that hold data or describe it."""
    files = {}
    for path in directory.iterdir():
        if not path.name.startswith(("LOG", "LOCK", "lost+found")):
            with suppress(FileNotFoundError):  # LevelDB's thread has deleted it
                files[path.name] = path.read_bytes()
    return files


def size_of(pairs) -> int:
    return sum(len(key) + len(value) for key, value in pairs)


@dataclass(eq=False)
class OpenReader:
    """A view, or None for the engine, with a scan in progress and the contents when it was opened."""

    view: View | None
    contents: Contents
    scan: Iterator[tuple[bytes, bytes]]
    expected: Iterator[tuple[bytes, bytes]]
    may_expire: bool = False


class EngineSteps(Scenario):
    area: str

    def start(self) -> None:
        self.contents: Contents = {}
        self.batches: list[Batch] = []  # all changes in order; a position is an index
        self.used_keys = [b"", b"\0", b"a", b"a\0", b"a\0\0", b"m", b"z", b"\xff"]
        self.readers: list[OpenReader] = []
        self.engine: BufferedEngine | None = None
        self.unstarted: tuple[Iterator[tuple[bytes, bytes]], Contents] | None = None
        self.notifications = 0
        self.value_sizes = self.random.choice([[0, 1, 50, 300], [0, 1, 50, 50, 50, 5000, 40_000]])
        self.closed_views: list[View] = []  # kept, so that garbage collection cannot make up for `close`
        self.index = 0  # of the latest snapshot that was offered
        self.key_padding = self.random.choice([0, 30, 100])

    def race(self, work: Callable[[], object], other: Callable[[], object], *, may_block: bool = False) -> None:
        """Run work that a member does in a thread, often with `other` in the place of the event loop."""
        if self.random.random() < 0.5:
            interleave(work, other, self.random.random(), may_block=may_block)
        else:
            work()

    # -- lives

    def open(self) -> None:
        self.engine = BufferedEngine(self.open_engine())
        self.folder.discard_received()
        self.expect_only_the_active_engine()
        self.contents = dict(self.engine.range(b"", None))
        del self.batches[self.position_of(self.contents, self.durable) :]
        self.promise(len(self.batches))  # LevelDB moves the recovered log into a synced table
        if self.random.random() >= 0.2:
            self.engine.start_buffering(self)
        self.flushing, self.flushed = None, len(self.batches)
        self.postponed_bytes = 0  # the size of LOG and the manifest when a reader last prevented reopening
        expect_private(self.directory / "db", self.directory / "db/CURRENT", self.directory / "db/LOG")
        if self.is_mounted:
            (self.directory / "db/lost+found").mkdir(exist_ok=True)

    def note_write(self) -> None:
        self.notifications += 1

    def position_of(self, found: Contents, durable: int) -> int:
        """Return the last position with these contents. It must not be before the durable one."""
        contents: Contents = {}
        matches = []
        for position, batch in enumerate([[], *self.batches]):
            apply(contents, batch)
            if contents == found:
                matches.append(position)
        if not matches:
            expect_same(
                "after recovery, the contents match no position", sorted(found.items()), sorted(contents.items())
            )
        assert matches[-1] >= durable, f"recovery restored only {matches[-1]} write batches, but {durable} were durable"
        return matches[-1]

    def close(self) -> None:
        self.disk.stall_ms.value = 0
        self.close_readers()
        self.unstarted = None
        if self.engine is not None:
            self.engine.close()

    def expect_released(self, names: list[str]) -> None:
        assert not names or self.has_failed, f"closed or deleted files are still open or mapped: {names}"

    def restart(self) -> None:
        self.flush()
        is_aging = self.random.random() < 0.3
        if is_aging:
            self.engine.settle()
            assert self.has_failed or not self.newest_log().stat().st_size, (
                "a settled database still has a log to replay"
            )
        self.engine.close()
        self._expect_closed()
        self.finish_interrupted_readers()
        self.close()
        self.expect_released(self.held_files() + self.open_files())
        if self.random.random() < 0.3:
            files = files_of(self.directory / "db")
            try:
                with open_copy(self.directory / "db") as copy:
                    expect_same("a copy of a closed engine", copy.range(b"", None), sorted(self.contents.items()))
            except CopyFailed:
                if not self.has_failed:  # an injected fault may hit the temporary files
                    raise
            assert files_of(self.directory / "db") == files, "opening a copy modified the original"
            self.expect_only_the_active_engine()
        if is_aging and not self.has_failed:
            self.random.choice([self._skip_file_numbers, self._skip_sequence_numbers])()
        self._reopen_with(self.contents)

    def _reopen_with(self, expected: Contents) -> None:
        self.open()
        expect_same("after a restart", sorted(self.contents.items()), sorted(expected.items()))
        self.maybe_crash()

    def _expect_closed(self) -> None:
        for read in (lambda: self.engine.get(b"a"), lambda: list(self.engine.range(b"", None)), self.engine.view):
            with suppress(EngineClosed):
                read()
                raise AssertionError("a closed engine served a read")

    def newest_log(self) -> Path:
        return max((self.directory / "db").glob("*.log"), key=lambda path: int(path.stem))

    def _skip_file_numbers(self) -> None:
        """Age the closed database, so that its file names soon get longer. LevelDB continues after the newest log."""
        newest = self.newest_log()
        number = 10 ** max(6, len(str(int(newest.stem) + 100))) - self.random.randint(1, 12)
        newest.with_stem(str(number)).touch(0o600)
        OsFileSystem().sync_directory(newest.parent)

    def _skip_sequence_numbers(self) -> None:
        """Age the closed database, whose log is empty, so that its sequence numbers soon need more bits."""
        bits = (manifest_of(self.directory / "db").last_sequence + 100).bit_length()
        sequence = 2 ** max(bits, self.random.choice([16, 24, 31, 32, 35])) - self.random.randint(1, 50)
        append_deletions(self.newest_log(), sequence, [b"unused"])

    # -- writes

    def write_at_block_edge(self) -> None:
        """End a record within a few bytes of the end of a block of LevelDB's log, and continue after it."""
        for _ in range(2):  # the first may span blocks, and then misses by a header
            self.flush()
            size = self.newest_log().stat().st_size
            left = -size % LOG_BLOCK_BYTES - self.random.choice([0, 1, 6, 7, 7, 8]) - RECORD_OVERHEAD_BYTES
            self.write(
                [(b"a", self.random.randbytes(left if 128 <= left < 1 << 14 else (left - 5000) % LOG_BLOCK_BYTES))]
            )
            self.flush()
            if 128 <= left < 1 << 14:
                break
        if self.random.random() < 0.3:
            self.repeat_deletions()
        else:
            self.write()
            self.random.choice([self.barrier, self.restart])()

    def repeat_deletions(self) -> None:
        """Append to the closed database's log, as recovery does for keys that span two tables."""
        self.close()
        batches = [batch for batch, _ in read_payloads(self.newest_log().read_bytes())]
        last = manifest_of(self.directory / "db").last_sequence
        sequence = sum(BATCH_HEADER.unpack_from(batches[-1])) if batches else last + 1
        keys = [self.random_key(), *(bytes(self.random.choice([127, 128, 40_000])) for _ in range(2))]
        keys = [key for key in keys if key not in self.contents]  # the tally would report any other as lost
        self.record([(key, None) for key in keys])
        append_deletions(self.newest_log(), sequence, keys)
        self._reopen_with(self.contents)

    def random_key(self) -> bytes:
        """Never the key of an MVCC record, which may not be deleted twice. The machine's scenario writes those."""
        random = self.random
        key = random.choice(self.used_keys)
        return random.choice([key, key, key, key + b"\0", key[:-1], random.randbytes(1).strip(b"\xffr")])

    def random_batch(self) -> Batch:
        random = self.random
        batch = []
        for _ in range(random.choice([1, 3, 12])):
            size = random.choice(self.value_sizes)
            batch.append((self.random_key(), random.choice([None, random.randbytes(size), random.randbytes(size)])))
            self.used_keys.append(batch[-1][0])
        return batch

    def many_deletions(self) -> Batch:
        start, end = self.random.choice([(b"", None), self.random_bounds()])
        share = self.random.choice([0.5, 1])
        return [(key, None) for key, _ in between(self.contents, start, end) if self.random.random() < share]

    def record(self, batch: Batch) -> Batch:
        self.batches.append(batch)
        apply(self.contents, batch)
        return batch

    def write(self, batch: Batch | None = None) -> None:
        notifications = self.notifications
        self.engine.write(self.record(self.random_batch() if batch is None else batch))
        if self.engine.flusher is not None:
            assert self.notifications > notifications, "the flusher was not notified of a write"
        else:
            self.flushed = len(self.batches)
            self.disk.observe()  # so that a log can be cut exactly between two batches
        self.check_keys(self.engine, self.contents, [key for key, _ in self.batches[-1][:12]])

    def write_many(self, count: int | None = None) -> None:
        """Write enough small random values for several tables."""
        random = self.random
        if len(self.contents) > KEYS_MAX:
            self.delete_many()
        prefix, padding = random.choice([b"b", b"q", b"q", b"v"]), random.randbytes(150 if count else self.key_padding)
        first, count = random.randrange(20_000), count or random.choice([300, 3000, 10_000])
        keys = [b"%s%06d%s" % (prefix, number, padding) for number in range(first, first + count)]
        self.used_keys += random.sample(keys, 20)
        for start in range(0, count, 2500):
            self.write([(key, random.randbytes(10 + random.getrandbits(8) % 91)) for key in keys[start : start + 2500]])
        if random.random() < 0.7:
            self.flush()

    def delete_many(self) -> None:
        self.write(self.many_deletions())

    def write_large_batch(self) -> None:
        self.flush()
        large, pieces = self.engine.large_batch(), [self.random_batch() for _ in range(self.random.randrange(5))]
        for piece in pieces:
            large.add(piece)
            self.check_keys(self.engine, self.contents, [key for key, _ in piece])
        self.record([change for piece in pieces for change in piece])
        large.write()
        self.flushed = len(self.batches)
        self.check_keys(self.engine, self.contents, [key for key, _ in self.batches[-1]])

    def step_flush(self) -> None:
        """Advance the write buffer's flush by one step, so that other steps see it in every state."""
        if self.flushing is None:
            keys_max = 2 if self.engine.weight < 200_000 else 2000
            self.flushing, self.flush_end = self.engine.flush(keys_max), len(self.batches)
        step = next(self.flushing, "done")
        self._check_accounting(step)
        if step == "done":
            self.flushing, self.flushed = None, max(self.flushed, self.flush_end)
        elif step is not None:
            self.check_buffer()
            self.race(step, self.check_latest)
            self.disk.observe()
            self.check_buffer()

    def _check_accounting(self, step: object) -> None:
        """The write buffer's owner relies on these numbers to limit memory and to wait for a flush."""
        engine, flushed = self.engine, max(self.flushed, self.flush_end) if step == "done" else self.flushed
        buffered = {key: value or b"" for batch in self.batches[flushed:] for key, value in batch}
        assert engine.weight >= sum(map(len, buffered.values())) + len(buffered), "the buffer's weight is too low"
        assert engine.accepted_batches - engine.flushed_batches == len(self.batches) - flushed, (
            "the buffer reports the wrong number of unflushed batches"
        )

    def check_latest(self) -> None:
        keys = [key for batch in self.batches[-4:] for key, _ in batch[:3]]
        self.check_keys(self.engine, self.contents, keys)

    def use_every_read(self) -> None:
        """Call each method that a request may call at any time."""
        engine, start = self.engine, self.random_key()
        self.check_latest()
        with engine.view() as view:
            self.closed_views.append(view)
            for reader in (engine, view):
                expect_same(
                    "a short range", reader.range(start, start + b"\1"), between(self.contents, start, start + b"\1")
                )
        engine.check_files()
        assert min(engine.size_bytes(), engine.range_bytes(b"", b"\xff")) >= 0, "a size is negative"

    def write_and_flush(self, batch: Batch | None = None) -> None:
        self.write(batch)
        self.flush()

    def check_buffer(self) -> None:
        """Read the latest changes while a flush holds some of them, sometimes after changing them again."""
        random = self.random
        keys = [key for batch in self.batches[-4:] for key, _ in batch[:5]]
        if keys and len(self.contents) < 3000 and random.random() < 0.3:
            if random.random() < 0.5:
                self.write([(random.choice(keys), random.choice([None, b"", random.randbytes(5)]))])
            with self.engine.view() as view:
                for reader in (self.engine, view):
                    self.check_keys(reader, self.contents, keys)
                    start, end = sorted(random.choices(keys, k=2))
                    for bounds in ((start, end), (start, None)):
                        expect_same("a range during a flush", reader.range(*bounds), between(self.contents, *bounds))

    def flush(self) -> None:
        while self.flushing is not None or self.flushed < len(self.batches):
            self.step_flush()
        engine = self.engine
        assert (engine.weight, engine.flushed_batches) == (0, engine.accepted_batches), (
            "the write buffer must be empty after a flush"
        )

    # -- durability

    def barrier(self) -> None:
        if self.random.random() < 0.7:
            self.flush()
        position, make_durable = self.flushed, self.engine.barrier()
        if self.random.random() < 0.5:
            self.write()
            self.flush()
        self.race(make_durable, self.write_and_flush)  # so a write can just miss the fsync
        self.promise(position)
        if self.random.random() < 0.5:
            self.write()
            self.flush()
        self.crash_if_stalled()

    def crash_if_stalled(self) -> None:
        """Once LevelDB's thread resumes, it syncs what an earlier log holds."""
        if self.disk.stall_ms.value and self.random.random() < 0.7:
            raise Crash
        self.maybe_crash()

    def barrier_over_two_logs(self) -> None:
        """Fill a memtable while LevelDB's thread is stalled, so that the previous log is still needed."""
        self.flush()
        self.engine.settle()
        self.disk.stall_ms.value = 100
        for size in (10, 10, min(leveldb.WRITE_BUFFER_BYTES, 256 << 10) + 5000, 10):
            self.write([(b"filler", self.random.randbytes(size)), (b"m%d" % len(self.batches), b"")])
            self.flush()
        self.random.choice(
            [self.barrier, self.write_synced, self.crash] * 2
            + [self.damage_a_copy] * (9 if self.area == "damage" else 1)
        )()
        self.disk.stall_ms.value = 0

    def crash(self) -> None:
        raise Crash

    def write_synced(self) -> None:
        self.flush()
        self.engine.base.write(self.record(self.random.choice([[], self.random_batch()])), sync=True)
        self.flushed = len(self.batches)
        self.promise(self.flushed)
        self.crash_if_stalled()

    # -- reads

    def random_bounds(self) -> tuple[bytes, bytes | None]:
        start, end = self.random_key(), self.random_key()
        return self.random.choice([(start, None), (b"", end), (start, end), (min(start, end), max(start, end))])

    def check_keys(self, reader: Reader, contents: Contents, keys: list[bytes]) -> None:
        expect_same("get", [(key, reader.get(key)) for key in keys], [(key, contents.get(key)) for key in keys])

    def check_reader(self, what: str, reader: Reader, contents: Contents) -> None:
        self.check_keys(reader, contents, [self.random_key() for _ in range(30)])
        start, end = self.random_bounds()
        expect_same(f"{what} [{start!r:.20}, {end!r:.20})", reader.range(start, end), between(contents, start, end))

    def check_all(self, when: str) -> None:
        expect_same(when, self.engine.range(b"", None), sorted(self.contents.items()))

    def read(self) -> None:
        self.check_reader("the engine's range", self.engine, self.contents)
        self.engine.check_files()
        if len(self.contents) < 1000:
            self._start_old_scan()
            scan = rescan_in_slices(lambda start: self.engine.range(start, None), b"", self.random.randint(1, 5))
            expect_same("a scan in slices", scan, sorted(self.contents.items()))

    def _start_old_scan(self) -> None:
        """A scan that starts long after its creation must show one of those two states, and not a mix."""
        if self.unstarted is not None:
            (scan, earlier), self.unstarted = self.unstarted, None
            if (found := list(scan)) != sorted(earlier.items()):
                expect_same("a scan that started late", found, sorted(self.contents.items()))
        self.unstarted = self.engine.range(b"", None), dict(self.contents)

    def open_view(self) -> None:
        self.add_reader(self.engine.view(), 0)

    def open_scan(self) -> None:
        self.add_reader(None, 1)

    def add_reader(self, view: View | None, count: int) -> None:
        bounds = self.random_bounds()
        scan, expected = (view or self.engine).range(*bounds), iter(between(self.contents, *bounds))
        expect_same("a new scan", islice(scan, count), islice(expected, count))
        self.readers.append(OpenReader(view, dict(self.contents), scan, expected))

    def use_reader(self) -> None:
        if self.readers:
            reader, count = self.random.choice(self.readers), self.random.choice([1, 5, 3000])
            try:
                expect_same("a resumed scan", islice(reader.scan, count), islice(reader.expected, count))
                if reader.view is not None:
                    self.check_reader("a view's range", reader.view, reader.contents)
            except EngineClosed:
                if not reader.may_expire:
                    raise
                self.readers.remove(reader)

    def close_reader(self) -> None:
        if self.readers:
            reader = self.readers.pop(self.random.randrange(len(self.readers)))
            with suppress(EngineClosed) if reader.may_expire else nullcontext():
                expect_same("the rest of a scan", reader.scan, reader.expected)
            if reader.view is not None:
                reader.view.close()
                reader.view.close()
                self.closed_views.append(reader.view)

    def let_views_expire(self) -> None:
        for reader in self.readers:
            reader.may_expire = reader.view is not None

    def close_readers(self) -> None:
        while self.readers:
            if (view := self.readers.pop().view) and self.random.random() < 0.8:  # others are garbage collected
                view.close()

    def finish_interrupted_readers(self) -> None:
        """After their database was closed, readers may fail, but must not return partial or different data."""
        for reader in self.readers:
            reader.may_expire = True
        while self.readers:
            self.use_reader()
            self.close_reader()
