"""Steps that merge tables, reopen the database and free disk space."""

import errno
import math
import os
import re
import shutil
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import AbstractContextManager, closing, contextmanager, nullcontext
from functools import partial
from itertools import pairwise
from pathlib import Path
from unittest.mock import patch

from tests.storage.model.engine_steps import EngineSteps, between, expect_private, size_of
from tests.storage.model.scenario import expect_same
from tests.storage.model.threads import interleave
from trioetcd.storage.engine import (
    LevelEngine,
    TidyingFailed,
    leveldb,
    leveldb_reader,
    live_files,
)
from trioetcd.storage.engine.leveldb_check import manifest_of
from trioetcd.storage.engine.leveldb_format import KEY_TRAILER_BYTES
from trioetcd.storage.engine.leveldb_table import _data_blocks, table_path

_MANUAL_MERGE = re.compile(r"; will stop at '(.*?) compacted to:", re.DOTALL)  # without work, it stops at "(end)"


def _overhead_bytes(keys: Iterable[bytes]) -> int:
    """A key that fills a block may be repeated in its table's index."""
    return sum(len(key) if len(key) > 4000 else 20 for key in keys)


def _index_bytes_before(directory: Path, start: bytes) -> int:
    """The estimate for a range that starts within a table and ends after it includes that table's whole index."""
    tables = [one for one in manifest_of(directory).tables if one.smallest < start <= one.largest]
    blocks = (block for one in tables for block in _data_blocks(table_path(directory, one.number).read_bytes()))
    return sum(len(last) for last, _, _ in blocks if last[:-KEY_TRAILER_BYTES] < start)


class MaintenanceSteps(EngineSteps):
    failed_copies = 0  # a merge that reads have started can spoil a copy, but only rarely

    def compact(self) -> None:
        self.flush()
        start, end = self.random.choice([(b"", None), self.random_bounds()])
        self.engine.compact(start or None, end or None)
        self.check_all("after compacting")
        pairs = between(self.contents, start, end or None)
        size_bytes = self.engine.range_bytes(start, end or b"\xff\xff")
        block_bytes = max(map(len, self.contents.values()), default=0)  # the estimate may include a neighbor's block
        excess_bytes = size_bytes - (1.1 * size_of(pairs) + _overhead_bytes(dict(pairs)) + block_bytes + 100_000)
        assert excess_bytes <= 0 or excess_bytes <= _index_bytes_before(self.directory / "db", start), (
            f"after compaction, [{start!r:.20}, {end!r:.20}) uses {size_bytes} bytes for {size_of(pairs)} bytes of data"
        )
        assert size_bytes >= 0.2 * size_of(pairs) - 100_000, (
            "range_bytes reported far less than the size of the data in the range"
        )

    def compact_in_pieces(self) -> None:
        self.flush()
        keys = {*self.random.choices(self.used_keys, k=5), *self.random.choices(self.used_keys[-30:], k=6)} - {b""}
        for start, end in pairwise([None, *sorted(keys), None]):
            self.engine.compact(start, end)
        self.check_all("after compacting in pieces")

    def compact_during_writes(self) -> None:
        """Write next to the bounds of a compaction, between its lines."""
        self.flush()
        start, end = sorted(self.random.choices(self.used_keys, k=2))

        def write() -> None:
            key = self.random.choice([start, end]) + b"\0"
            while key in self.contents:
                key += b"\0"
            self.write_and_flush([(key, b"next")])
            self.use_reader()
            self.use_every_read()

        self.race(partial(self.engine.compact, start or None, end or None), write, may_block=True)
        self.check_all("after compacting during writes")

    def fill_memtables_during_merge(self) -> None:
        """LevelDB must not flush a memtable during a manual merge. That loses keys, but only in rare layouts."""
        self.write_and_flush()
        log = self.directory / "db/LOG"
        known_bytes, self.disk.stall_ms.value = log.stat().st_size, 5
        with ThreadPoolExecutor(1) as pool:
            compaction = pool.submit(self.engine.base.compact)
            for _ in range(40):
                if not wait([compaction], 0.002).done:
                    self.write_and_flush([(b"filler", self.random.randbytes(40_000))])
                    self.use_reader()
            self.disk.stall_ms.value = 0
            compaction.result()
        for merge in _MANUAL_MERGE.findall(log.read_bytes()[known_bytes:].decode("latin-1")):
            assert "Level-0 table" not in merge, "a memtable was flushed during a manual merge"
        self.check_all("after compacting during large writes")

    def reclaim_the_last_level(self) -> None:
        """A memtable that overlaps no table goes straight to the last level, with its garbage."""
        random, path = self.random, self.disk.root.with_name("garbage")
        prefixes = sorted({random.choice([b"", b"\x01", b"'", b"q", b"\xfe"]) + b"%d" % number for number in range(4)})
        with closing(LevelEngine.open(path, create=True)) as engine:
            for prefix in prefixes:
                engine.write([(prefix + b"a", b""), (prefix + b"b", bytes(30_000)), (prefix + b"c", b"")])
                engine.write([(prefix + b"b", random.choice([None, b"small"]))])
                engine.flush()
            expected, middle = list(engine.range(b"", None)), random.choice(prefixes) + random.choice([b"", b"b"])
            for start, end in random.choice([[(None, None)], [(None, middle), (middle, None)]]):
                engine.compact(start, end)
            expect_same("after reclaiming the last level", engine.range(b"", None), expected)
            assert engine.range_bytes(b"", b"\xff") < 20_000, "a compaction left garbage in the last level"
        shutil.rmtree(path)

    def race_with_merges(self) -> None:
        """LevelDB's thread can replace tables and logs between any two lines of the code that lists them."""
        if size_of(self.contents.items()) > 400_000:
            return
        self.write_and_flush()
        engine = self.engine
        work = self.random.choice([engine.check_files, engine.size_bytes, engine.barrier(), self._release, engine.tidy])
        with patch.object(leveldb, "BOOKKEEPING_BYTES", 1 << 40):
            interleave(work, engine.compact, self.random.random(), may_block=False)
        self.check_all("after a race with merges")

    # -- disk space

    def tidy(self, urgency: float | None = None) -> None:
        """Run `Engine.tidy` with LOG and the manifest at `urgency` times their limit, while reads continue."""
        if self.flushing is not None:
            self.flush()
        urgency = urgency or self.random.choice([0.8, 2, 2, 20])
        if urgency < 1:
            self.engine.settle()
        size_bytes = self.bookkeeping_size()
        manifest, moment = manifest_of(self.directory / "db").path, self.disk.moment
        is_blocked = (self.directory / "db.snap-reopen").exists() or size_bytes < 2 * self.postponed_bytes
        if urgency > 8:
            self.let_views_expire()
        limits = {"BOOKKEEPING_BYTES": int(size_bytes / urgency), "_DATA_PER_BOOKKEEPING_BYTE": 1 << 60}
        has_tried = False
        try:
            with patch.multiple(leveldb, **limits), self._maybe_full_disk():
                for step in self.engine.tidy() or ():
                    has_tried |= step == self.engine.base.settle
                    is_blocked |= any(not reader.may_expire for reader in self.readers)
                    if step is not None:
                        self.race(step, self._during(step))
                        expect_private(*self.directory.iterdir())
                        self._start_reading(may_expire=urgency > 8)
                    elif self.random.random() < 0.02:
                        self.close_reader()
        except TidyingFailed:  # the disk is full, or a read started a merge while the files were being copied
            is_left = (self.directory / "db.snap-reopen").exists()
            assert not is_left or self.has_failed, "a failed copy was left on the disk"
            is_blocked = True
        is_blocked |= any(not reader.may_expire for reader in self.readers)
        if manifest.exists() and urgency > 1:
            assert is_blocked or (urgency < 8 and self.readers), "LevelDB's LOG and MANIFEST were not trimmed"
            self.postponed_bytes = size_bytes
            if urgency < 8 and has_tried and not self.has_failed:
                with patch.multiple(leveldb, **limits):
                    self._expect_no_retry(size_bytes)
        elif not manifest.exists():
            assert urgency > 1, "the database was reopened although LOG and MANIFEST were within their limit"
            self.postponed_bytes = 0
        self.release_files()
        if self.random.random() < 0.3:
            self.write()
            self.barrier()
        if self.disk.moment > moment + 10:  # the database was reopened
            self.maybe_crash()

    def _expect_no_retry(self, size_bytes: int) -> None:
        """An attempt to reopen that had to give up is not repeated until the files have grown."""
        if self.bookkeeping_size() <= 1.1 * size_bytes:
            for step in self.engine.tidy() or ():
                assert step != self.engine.base.settle, "reopening was retried immediately"
                step()

    def _during(self, step: Callable[[], None]) -> Callable[[], None]:
        """Return what may happen during a step of tidying. Reads can start a merge while the files are copied."""
        is_copying = step == self.engine.base._make_copy
        return self.engine.compact if is_copying and self.random.random() < 0.2 else self.use_every_read

    def outgrow_the_limit(self) -> None:
        """Views that stay open, and new ones that keep being opened, must not let LOG grow forever."""
        self.flush()
        self.readers = [reader for reader in self.readers if reader.view is not None]
        log = self.directory / "db/LOG"
        for _ in range(self.random.randint(1, 2)):  # the second round finds views on the copy of the first
            self.engine.settle()
            limit_bytes = 4096 + self.engine.range_bytes(b"", b"\xff\xff") // 256
            os.truncate(log, max(10 * limit_bytes, 3 * self.postponed_bytes, log.stat().st_size))
            manifest = manifest_of(log.parent).path
            with patch.object(leveldb, "BOOKKEEPING_BYTES", 4096):
                for _ in range(3):
                    self.let_views_expire()
                    with self._retried_later() as failures:
                        for step in self.engine.tidy() or ():
                            if step is not None:
                                step()
                                self.open_view()
                    if failures or not manifest.exists():
                        break
                else:
                    raise AssertionError("views prevented trimming LOG and MANIFEST far beyond their limit")
            self.let_views_expire()
            self.postponed_bytes = self.bookkeeping_size() if failures else 0
            if failures:
                self.failed_copies += 1
                assert self.failed_copies < 3, f"copies for reopening keep failing: {failures}"
                return

    @staticmethod
    @contextmanager
    def _retried_later() -> Iterator[list[TidyingFailed]]:
        failures = []
        try:
            yield failures
        except TidyingFailed as failure:
            failures.append(failure)

    def _maybe_full_disk(self) -> AbstractContextManager[object]:
        full = OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        return patch.object(shutil, "copyfile", side_effect=full) if self.random.random() < 0.1 else nullcontext()

    def _start_reading(self, *, may_expire: bool) -> None:
        self.check_keys(self.engine, self.contents, [self.random_key() for _ in range(10)])
        self.use_reader()
        if self.random.random() < 0.2:
            self.random.choice([self.open_view, self.open_scan])()
            if may_expire:
                self.let_views_expire()

    def release_files(self) -> None:
        self.engine.settle()
        self._release()
        held = self.held_files()
        deleted = [name for name in held if not Path(name).exists()]
        assert not deleted, f"deleted files still use disk space: {deleted}"
        if not self.has_failed:
            expected = min(live_files.HELD_MAX, len([*(self.directory / "db").glob("*.l[do][bg]")]))
            assert len(held) == expected, f"expected {expected} files to be held, found {len(held)}"
            assert len(self.open_files()) <= 8, f"file descriptors have leaked: {self.open_files()}"

    def _release(self) -> None:
        if release := self.engine.release_removed():
            release()

    def bookkeeping_size(self) -> int:
        directory = self.directory / "db"
        paths = directory / "LOG", *directory.glob("MANIFEST-*")
        return sum(-(-path.stat().st_size // 4096) * 4096 for path in paths)

    def tidy_until_idle(self) -> None:
        """Tidy without reopening. A member does this every second, even if nothing is written."""
        with patch.object(leveldb, "BOOKKEEPING_BYTES", 1 << 40):
            for _ in range(3):
                for step in self.engine.tidy() or ():
                    step()

    def pin_many_copies(self) -> None:
        """Each view pins another copy of the database. The oldest must expire, but not the newest."""
        self.flush()
        self.close_readers()
        self.tidy_until_idle()
        with patch.object(leveldb_reader, "PINNED_SLACK_BYTES", 50_000):
            for _ in range(5):
                self.let_views_expire()
                self.write_and_flush([(b"filler", self.random.randbytes(200_000))])
                self.engine.compact()
                self.open_view()
                self.tidy_until_idle()
        self.check_reader("the newest view", self.readers[-1].view, self.contents)
        self.engine.settle()
        self._expect_size(copies=3.2, extra_bytes=200_000 * (len(self.contents.get(b"filler", b"")) < 200_000))

    def pin_one_copy(self) -> None:
        """Views that share their tables do not expire, however much they pin, and neither do scans."""
        self.close_readers()
        self.write_and_flush([(b"filler", self.random.randbytes(200_000))])
        self.engine.settle()
        with patch.object(leveldb_reader, "PINNED_SLACK_BYTES", 50_000):
            for step in (self.open_scan, self.open_view, self.open_view, self.open_view):
                step()
                self.tidy_until_idle()
            self.write_and_flush([(b"filler", None), *self.random.choice([[], self.many_deletions()])])
            self.engine.compact()
            self.tidy_until_idle()
        self._expect_size(copies=math.inf)
        while self.readers:
            self.use_reader()
            self.close_reader()

    def check_size(self) -> None:
        """After a compaction, the tables that readers pinned must go away without another write."""
        self.flush()
        self.engine.compact()
        self.close_readers()
        self.tidy_until_idle()
        assert not (self.directory / "db.snap-reopen").exists(), "the copy for reopening was not removed"
        self._expect_size(copies=1.1)

    def _expect_size(self, *, copies: float, extra_bytes: int = 0) -> None:
        live_bytes, size_bytes = size_of(self.contents.items()), self.engine.size_bytes()
        files = [path for path in (self.directory / "db").iterdir() if not path.name.startswith(("LOG", "MANIFEST"))]
        file_bytes = sum(path.stat().st_size for path in files)
        assert file_bytes <= size_bytes <= file_bytes + 4096 * len(files), (
            f"the engine reports {size_bytes} bytes, but its tables and logs have {file_bytes}"
        )
        extra_bytes += 50_000 + _overhead_bytes(self.contents)
        assert sum(map(len, self.contents.values())) <= size_bytes <= copies * (live_bytes + extra_bytes), (
            f"expected a database size of at most {copies} times {live_bytes} bytes, got {size_bytes}"
        )
