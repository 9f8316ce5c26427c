"""Steps that merge tables, reopen the database and free disk space."""

from __future__ import annotations

import errno
import os
import re
import shutil
from collections.abc import Iterable
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import AbstractContextManager, closing, nullcontext
from functools import partial
from itertools import pairwise
from pathlib import Path
from unittest.mock import patch

from tests.storage.model.engine_steps import EngineSteps, between, size_of
from trioetcd.storage.engine import (
    TidyingFailed,
    leveldb,
    leveldb_reader,
)
from trioetcd.storage.engine.binding import plyvel
from trioetcd.storage.engine.leveldb_check import manifest_of

_SPLIT_KEYS = 6000  # with long keys and their deletion markers, enough for three tables
_MANUAL_MERGE = re.compile(r"; will stop at '(.*?) compacted to:", re.DOTALL)  # without work, it stops at "(end)"


def _overhead_bytes(keys: Iterable[bytes]) -> int:
    """A key that fills a block may be repeated in its table's index."""
    return sum(len(key) if len(key) > 4000 else 20 for key in keys)


class MaintenanceSteps(EngineSteps):
    is_large: bool

    def compact(self) -> None:
        self.flush()
        start, end = self.random.choice([(b"", None), self.random_bounds()])
        self.engine.compact(start or None, end or None)
        self.check_all("after compacting")
        pairs = between(self.contents, start, end or None)
        size_bytes = self.engine.range_bytes(start, end or b"\xff\xff")
        block_bytes = max(map(len, self.contents.values()), default=0)  # the estimate may include a neighbor's block
        assert size_bytes <= 1.1 * size_of(pairs) + _overhead_bytes(dict(pairs)) + block_bytes + 100_000, (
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

    # -- LevelDB issue 887

    def write_splittable(self) -> list[bytes]:
        """Write keys for several tables, so that a table can end between two versions of a key."""
        if self.is_large and self.random.random() < 0.5:
            self.write_many(_SPLIT_KEYS)
            return []
        keys = sorted(b"s" + self.random.randbytes(4200) + bytes(2000) for _ in range(260))  # one block each
        self.used_keys += keys[::20]
        self.write([(key, self.random.randbytes(self.random.randint(10, 100))) for key in keys])
        return keys

    def reclaim_under_a_view(self) -> None:
        keys = self.write_splittable()
        self.flush()
        self.open_view()
        self.write_and_flush([(key, None) for key in keys] or self.many_deletions())
        self.engine.compact()
        self.use_reader()
        self.close_readers()
        self.compact_in_pieces()

    def run_earlier_release(self) -> None:
        """Delete keys under a LevelDB snapshot, which leaves tables that can revive them. Then change some again."""
        random, keys = self.random, self.write_splittable()
        self.flush()
        self.close()
        self.forget_failure()
        keys = changed = keys or [key for key, _ in self.many_deletions()]
        options = {"max_file_size": 1 << 20, "compression": random.choice([None, "snappy"])}
        with closing(plyvel.DB(str(self.directory / "db"), **options)) as database:
            snapshot = database.snapshot()
            for number in range(random.randint(1, 5)):
                values = [None, b"again"] if number else [None, None, None, b"new"]
                with database.write_batch() as batch:
                    for key, value in self.record([(key, random.choice(values)) for key in changed]):
                        batch.delete(key) if value is None else batch.put(key, value)
                if not number:
                    database.compact_range(start=b"", stop=b"\xff\xff")
                elif random.random() < 0.4:  # leave the log for a new table, or rewrite only one of the old tables
                    database.compact_range(start=(key := random.choice([b"\xff\xff", *keys[::100]])), stop=key)
                edges = {table.largest for table in manifest_of(self.directory / "db").tables}
                changed = [key for key in keys if random.random() < (0.6 if key in edges else 0.02)]
        snapshot.close()
        self.disk.sync_all()
        self.durable = len(self.batches)
        self.forget_moments()
        self.open()
        self.maybe_crash()
        self.compact_in_pieces()
        self.write([(key, None) for key in keys])

    # -- disk space

    def tidy(self, urgency: float | None = None) -> None:
        """Run `Engine.tidy` with LOG and the manifest at `urgency` times their limit, while reads continue."""
        if self.flushing is not None:
            self.flush()
        urgency, size_bytes = urgency or self.random.choice([0.2, 2, 2, 20]), self.bookkeeping_size()
        manifest, moment = manifest_of(self.directory / "db").path, self.disk.moment
        is_blocked = (self.directory / "db.snap-reopen").exists() or size_bytes < 2 * self.postponed_bytes
        if urgency > 8:
            self.let_views_expire()
        limits = {"BOOKKEEPING_BYTES": int(size_bytes / urgency), "_DATA_PER_BOOKKEEPING_BYTE": 1 << 60}
        try:
            with patch.multiple(leveldb, **limits), self._maybe_full_disk():
                for step in self.engine.tidy() or ():
                    is_blocked |= any(not reader.may_expire for reader in self.readers)
                    if step is not None:
                        self.race(step, self.use_every_read)
                        self._start_reading(may_expire=urgency > 8)
                    elif self.random.random() < 0.02:
                        self.close_reader()
        except TidyingFailed:  # the disk is full, or a read started a merge while the files were being copied
            assert not (self.directory / "db.snap-reopen").exists(), "a failed copy was left on the disk"
            is_blocked = True
        is_blocked |= any(not reader.may_expire for reader in self.readers)
        if manifest.exists() and urgency > 1:
            assert is_blocked or (urgency < 8 and self.readers), "LevelDB's LOG and MANIFEST were not trimmed"
            self.postponed_bytes = size_bytes
        elif not manifest.exists():
            self.postponed_bytes = 0
        self._release_files()
        if self.random.random() < 0.3:
            self.write()
            self.barrier()
        if self.disk.moment > moment + 10:  # the database was reopened
            self.maybe_crash()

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

    def _release_files(self) -> None:
        self.engine.settle()
        if release := self.engine.release_removed():
            release()
        deleted = [name for name in self.held_files() if not Path(name).exists()]
        assert not deleted, f"deleted files still use disk space: {deleted}"

    def bookkeeping_size(self) -> int:
        directory = self.directory / "db"
        paths = directory / "LOG", *directory.glob("MANIFEST-*")
        return sum(-(-path.stat().st_size // 4096) * 4096 for path in paths)

    def _tidy_until_idle(self) -> None:
        """Tidy without reopening. A member does this every second, even if nothing is written."""
        with patch.object(leveldb, "BOOKKEEPING_BYTES", 1 << 40):
            for _ in range(3):
                for step in self.engine.tidy() or ():
                    step()

    def pin_many_copies(self) -> None:
        """Each view pins another copy of the database. The oldest must expire, but not the newest."""
        self.flush()
        self.close_readers()
        self._tidy_until_idle()
        with patch.object(leveldb_reader, "PINNED_SLACK_BYTES", 50_000):
            for _ in range(5):
                self.let_views_expire()
                self.write_and_flush([(b"filler", self.random.randbytes(200_000))])
                self.engine.compact()
                self.open_view()
                self._tidy_until_idle()
        self.check_reader("the newest view", self.readers[-1].view, self.contents)
        self.engine.settle()
        self._expect_size(copies=3.2, extra_bytes=200_000 * (len(self.contents.get(b"filler", b"")) < 200_000))

    def check_size(self) -> None:
        """After a compaction, the tables that readers pinned must go away without another write."""
        self.flush()
        self.engine.compact()
        self.close_readers()
        self._tidy_until_idle()
        assert not (self.directory / "db.snap-reopen").exists(), "the copy for reopening was not removed"
        self._expect_size(copies=1.1)

    def _expect_size(self, *, copies: float, extra_bytes: int = 0) -> None:
        live_bytes, size_bytes = size_of(self.contents.items()), self.engine.size_bytes()
        extra_bytes += 50_000 + _overhead_bytes(self.contents)
        assert sum(map(len, self.contents.values())) <= size_bytes <= copies * (live_bytes + extra_bytes), (
            f"expected a database size of at most {copies} times {live_bytes} bytes, got {size_bytes}"
        )
