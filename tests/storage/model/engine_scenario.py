"""Compares the write buffer, LevelDB and the engine's directory with a dict."""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from itertools import islice, pairwise
from types import SimpleNamespace
from typing import NamedTuple
from unittest.mock import patch

from tests.storage.model.scenario import Crash, Scenario, expect_same
from trioetcd.storage.engine import EngineDamage, LevelEngine, Reader, TidyingFailed, View, leveldb
from trioetcd.storage.engine.binding import plyvel
from trioetcd.storage.engine.buffered import BufferedEngine
from trioetcd.storage.engine.transfer import write_pairs
from trioetcd.storage.filesystem import DiskFailure

STEPS = 70
WEIGHTS = {
    "write": 20,
    "delete_many": 4,
    "write_large_batch": 3,
    "step_flush": 12,
    "read": 10,
    "open_view": 6,
    "open_scan": 3,
    "use_reader": 10,
    "close_reader": 4,
    "compact": 3,
    "compact_in_pieces": 3,
    "compact_during_writes": 2,
    "tidy": 5,
    "check_size": 2,
    "barrier": 4,
    "barrier_over_two_logs": 5,
    "write_synced": 2,
    "write_at_block_edge": 4,
    "install": 3,
    "restart": 2,
    "crash": 3,
    "fail_sync": 1,
    "damage_a_copy": 3,
}
LARGE_WEIGHTS = {"write_many": 6, "run_earlier_release": 3, "reclaim_under_a_view": 3}
KEYS_MAX = 25_000
LOG_BLOCK_BYTES = 32 << 10
RECORD_OVERHEAD_BYTES = 7 + 12 + 5  # the record's and the batch's headers, and a put of a one-byte key
SPLIT_KEYS = 6000  # with long keys and their deletion markers, enough for three tables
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


def size_of(pairs) -> int:
    return sum(len(key) + len(value) for key, value in pairs)


class OpenReader(NamedTuple):
    """A view, or None for the engine, with a scan in progress and the contents when it was opened."""

    view: View | None
    contents: Contents
    scan: Iterator[tuple[bytes, bytes]]
    expected: Iterator[tuple[bytes, bytes]]


class EngineScenario(Scenario):
    def run(self) -> None:
        is_large = self.random.random() < 0.3  # several tables of data make every step slow
        self.choose_weights(WEIGHTS | LARGE_WEIGHTS if is_large else WEIGHTS)
        self.contents: Contents = {}
        self.batches: list[Batch] = []  # all changes in order; a position is an index
        self.used_keys = [b"", b"\0", b"a", b"a\0", b"a\0\0", b"m", b"z", b"\xff"]
        self.readers: list[OpenReader] = []
        self.engine: BufferedEngine | None = None
        self.key_padding = self.random.choice([0, 30, 100])
        while len(self.trace) < STEPS:
            try:
                self.live()
            except Crash:
                pass
            except (DiskFailure, EngineDamage, OSError, TidyingFailed):
                if not self.has_sync_failed:
                    raise
                self.note("failed sync")
                if self.random.random() < 0.5:  # the member exits and restarts, with the page cache intact
                    self.close()
                    self.forget_failure()
                    continue
            moment = self.choose_crash_moment()
            self.close()
            for engine, durable in self.other_recoveries(moment):
                self.position_of(dict(engine.range(b"", None)), durable)
            self.lose_power(moment)
        self.open()
        self.compact_in_pieces()
        self.close()

    def live(self) -> None:
        self.open()
        if self.random.random() < 0.2:
            raise Crash
        while len(self.trace) < STEPS:
            self.next_step()()

    # -- lives

    def open(self) -> None:
        self.engine = BufferedEngine(self.open_engine())
        self.folder.discard_received()
        self.expect_only_the_active_engine()
        self.contents = dict(self.engine.range(b"", None))
        del self.batches[self.position_of(self.contents, self.durable) :]
        self.promise(len(self.batches))  # LevelDB moves the recovered log into a synced table
        if self.random.random() >= 0.2:
            self.engine.start_buffering(SimpleNamespace(note_write=lambda: None))
        self.flushing, self.flushed = None, len(self.batches)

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
        if self.engine is not None:
            self.engine.close()

    def crash(self) -> None:
        raise Crash

    def fail_sync(self) -> None:
        self.fail_a_sync(self.random.choice([5, 40]))
        self.random.choice([self.barrier, self.write_synced, self.install, self.install, self.restart])()

    def restart(self) -> None:
        self.flush()
        expected = self.contents
        self.close()
        self.open()
        expect_same("after a restart", sorted(self.contents.items()), sorted(expected.items()))
        self.maybe_crash()

    def run_earlier_release(self) -> None:
        """Delete keys under a LevelDB snapshot, which leaves tables that can revive them."""
        self.write_many(SPLIT_KEYS)
        self.flush()
        self.close()
        self.forget_failure()
        batch = self.many_deletions()
        with closing(plyvel.DB(str(self.directory / "db"), max_file_size=1 << 20, compression=None)) as database:
            snapshot = database.snapshot()
            for key, _ in batch:
                database.delete(key)
            database.compact_range(start=b"", stop=b"\xff\xff")
            self.record(batch)
            for key, value in (batch := [(key, b"again") for key, _ in batch if self.random.random() < 0.3]):
                database.put(key, value)
            self.record(batch)
        snapshot.close()
        self.disk.sync_all()
        self.durable = len(self.batches)
        self.forget_moments()
        self.open()
        self.maybe_crash()
        self.compact_in_pieces()

    # -- writes

    def write_at_block_edge(self) -> None:
        """End a record within a few bytes of the end of a block of LevelDB's log, and continue after it."""
        for _ in range(2):  # the first may span blocks, and then misses by a header
            self.flush()
            size = max((self.directory / "db").glob("*.log")).stat().st_size
            left = -size % LOG_BLOCK_BYTES - self.random.choice([0, 1, 6, 7, 7, 8]) - RECORD_OVERHEAD_BYTES
            self.write(
                [(b"a", self.random.randbytes(left if 128 <= left < 1 << 14 else (left - 5000) % LOG_BLOCK_BYTES))]
            )
            self.flush()
            if 128 <= left < 1 << 14:
                break
        self.write()
        self.random.choice([self.barrier, self.restart])()

    def random_key(self) -> bytes:
        random = self.random
        key = random.choice(self.used_keys)
        return random.choice([key, key, key, key + b"\0", key[:-1], random.randbytes(1).replace(b"\xff", b"")])

    def random_batch(self) -> Batch:
        random = self.random
        batch = []
        for _ in range(random.choice([1, 3, 12])):
            size = random.choice([0, 1, 50, 50, 50, 5000, 40_000])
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
        self.engine.write(self.record(self.random_batch() if batch is None else batch))
        if self.engine.flusher is None:
            self.flushed = len(self.batches)
            self.disk.observe()  # so that a log can be cut exactly between two batches
        self.check_keys(self.engine, self.contents, [key for key, _ in self.batches[-1][:12]])

    def write_many(self, count: int | None = None) -> None:
        """Write enough small random values for several tables."""
        random = self.random
        if len(self.contents) > KEYS_MAX:
            self.delete_many()
        prefix, padding = random.choice([b"b", b"r", b"r", b"v"]), random.randbytes(150 if count else self.key_padding)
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
        if step == "done":
            self.flushing, self.flushed = None, max(self.flushed, self.flush_end)
        elif step is not None:
            self.check_buffer()
            step()
            self.disk.observe()
            self.check_buffer()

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
        with patch.object(leveldb, "sync_logs", self._sync_then_write(leveldb.sync_logs)):
            make_durable()
        self.promise(position)
        if self.random.random() < 0.5:
            self.write()
            self.flush()
        self.maybe_crash()

    def _sync_then_write(self, sync_logs):
        """A member keeps writing while its barrier runs in a thread, so a write can just miss the fsync."""

        def wrapper(path) -> None:
            sync_logs(path)
            if self.random.random() < 0.5:
                self.write()
                self.flush()

        return wrapper

    def barrier_over_two_logs(self) -> None:
        """Fill a memtable while LevelDB's thread is stalled, so that the previous log is still needed."""
        self.flush()
        self.engine.settle()
        self.disk.stall_ms.value = 100
        for size in (10, 10, 300_000, 10):
            self.write([(b"filler", self.random.randbytes(size)), (b"m%d" % len(self.batches), b"")])
            self.flush()
        self.random.choice([self.barrier, self.write_synced, self.crash, self.barrier, self.crash])()
        self.disk.stall_ms.value = 0

    def write_synced(self) -> None:
        self.flush()
        self.engine.base.write(self.record(self.random.choice([[], self.random_batch()])), sync=True)
        self.flushed = len(self.batches)
        self.promise(self.flushed)
        self.maybe_crash()

    def damage_a_copy(self) -> None:
        """Damage one file. Reading must then fail, or return contents that lack nothing durable."""
        random, copy = self.random, self.disk.root.with_name("damaged")
        self.write()
        self.flush()
        self.engine.barrier()()
        self.promise(self.flushed)
        self.close()
        self.forget_failure()
        for _ in range(3):
            shutil.copytree(self.directory / "db", copy)
            kind = random.choice(["*.ldb", "*.ldb", "*.log", "*.log", "MANIFEST-*", "CURRENT", "SYNCED"])
            path = random.choice(sorted(copy.glob(kind)) or [copy / "CURRENT"])
            data = bytearray(path.read_bytes())
            damage, offset = random.choice(["flip", "flip", "truncate", "remove"]), random.randrange(len(data) or 1)
            if damage == "remove" or not data:
                path.unlink()
            else:
                data[offset] ^= 1 << random.randrange(8)
                path.write_bytes(data if damage == "flip" else data[:offset])
            with suppress(EngineDamage), closing(LevelEngine.open(copy, create=False)) as engine:
                for reader in (engine, engine.view()):
                    with suppress(EngineDamage):
                        self.check_keys(reader, self.contents, list(self.contents)[:3000])
                for reader in (engine, engine.view()):
                    with suppress(EngineDamage):
                        found = reader.range(b"", None)
                        expect_same(f"after a {damage} of {path.name}", found, sorted(self.contents.items()))
            shutil.rmtree(copy)
        self.open()

    def install(self) -> None:
        """Install a snapshot of a later position, in the order of `Snapshotter.install`."""
        self.flush()
        self.close_readers()
        self.record(
            [*self.random_batch(), *self.random.choice([[], self.many_deletions()]), (b"m", self.random.randbytes(8))]
        )
        position = self.flushed = len(self.batches)
        self.receive(position, write_pairs(sorted(self.contents.items())))
        self.folder.discard_passed(position - 1)
        with closing(self.folder.open_received(position)) as copy:
            self.engine.settle()
            self.engine.close()
            self.engine.base = copy
            self.folder.swap_in(position)
            self.check_all("the copy of a snapshot")
            self.engine.base = self.folder.open(create=False)
        self.folder.discard_copy()
        self.expect_only_the_active_engine()
        self.check_all("after installing a snapshot")
        if self.random.random() < 0.5:
            self.write()
            self.barrier()
        self.maybe_crash()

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
            expect_same("a resumed scan", islice(reader.scan, count), islice(reader.expected, count))
            if reader.view is not None:
                self.check_reader("a view's range", reader.view, reader.contents)

    def close_reader(self) -> None:
        if self.readers:
            reader = self.readers.pop(self.random.randrange(len(self.readers)))
            expect_same("the rest of a scan", reader.scan, reader.expected)
            if reader.view is not None:
                reader.view.close()

    def close_readers(self) -> None:
        while self.readers:
            if view := self.readers.pop().view:
                view.close()

    # -- maintenance

    def compact(self) -> None:
        self.flush()
        start, end = self.random.choice([(b"", None), self.random_bounds()])
        self.engine.compact(start or None, end or None)
        self.check_all("after compacting")
        pairs = between(self.contents, start, end or None)
        size_bytes = self.engine.range_bytes(start, end or b"\xff\xff")
        assert size_bytes <= 1.1 * size_of(pairs) + 20 * len(pairs) + 100_000, (
            "after compaction, the key range uses more disk space than its live data plus the allowed overhead"
        )
        assert size_bytes >= 0.2 * size_of(pairs) - 100_000, (
            "range_bytes reported far less than the size of the data in the range"
        )

    def compact_in_pieces(self) -> None:
        self.flush()
        bounds = sorted(
            {*self.random.choices(self.used_keys, k=5), *self.random.choices(self.used_keys[-30:], k=6)} - {b""}
        )
        for start, end in pairwise([None, *bounds, None]):
            self.engine.compact(start, end)
        self.check_all("after compacting in pieces")

    def reclaim_under_a_view(self) -> None:
        self.write_many(SPLIT_KEYS)
        self.flush()
        self.open_view()
        self.delete_many()
        self.flush()
        self.engine.compact()
        self.use_reader()
        self.close_readers()
        self.compact_in_pieces()

    def compact_during_writes(self) -> None:
        with ThreadPoolExecutor(1) as pool:
            compaction = pool.submit(self.engine.base.compact)
            for _ in range(10):
                self.random.choice([self.write, self.write, self.flush, self.use_reader])()
            compaction.result()
        self.check_all("after compacting during writes")

    def tidy(self) -> None:
        if self.flushing is not None:
            self.flush()
        is_overdue = self.bookkeeping_size() > 7 * self.bookkeeping_bytes
        is_idle = not self.readers and not (self.directory / "db.snap-reopen").exists()
        if is_overdue:  # views may expire
            self.readers = [reader for reader in self.readers if reader.view is None]
        moment = self.disk.moment
        for step in self.engine.tidy() or ():
            if step is not None:
                step()
                self.check_keys(self.engine, self.contents, [self.random_key() for _ in range(10)])
                if not is_overdue and self.random.random() < 0.3:
                    self.open_view()
        if is_idle and is_overdue:
            assert self.bookkeeping_size() < 7 * self.bookkeeping_bytes, (
                "LevelDB's LOG and MANIFEST files still exceed their size limit after engine.tidy()"
            )
        if release := self.engine.release_removed():
            release()
        if self.random.random() < 0.3:
            self.write()
            self.barrier()
        if self.disk.moment > moment + 10:  # the database was reopened
            self.maybe_crash()

    def bookkeeping_size(self) -> int:
        directory = self.directory / "db"
        return sum(path.stat().st_size for path in (directory / "LOG", *directory.glob("MANIFEST-*")))

    def check_size(self) -> None:
        self.flush()
        self.close_readers()
        self.engine.compact()
        self.engine.settle()
        live_bytes, size_bytes = size_of(self.contents.items()), self.engine.size_bytes()
        values_bytes = sum(map(len, self.contents.values()))
        assert values_bytes <= size_bytes <= 1.1 * live_bytes + 20 * len(self.contents) + 50_000, (
            f"expected a database size near {live_bytes} bytes after compaction, got {size_bytes}"
        )
