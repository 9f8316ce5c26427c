"""Known bugs of LevelDB and plyvel do not reach the engine's users."""

import re
import shutil
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from itertools import pairwise
from pathlib import Path
from random import Random
from threading import Event, Thread
from unittest.mock import patch

import pytest

from tests.storage.damage import flip
from trioetcd.storage.engine import EngineDamage, LevelEngine, leveldb
from trioetcd.storage.engine.binding import plyvel
from trioetcd.storage.engine.leveldb_check import manifest_of

KEYS = 8000
PIECES = list(pairwise(b"%06d" % number for number in range(0, KEYS + 1, 500)))


@pytest.fixture(autouse=True)
def small_tables(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(leveldb, "_TABLE_BYTES", 1 << 20)  # LevelDB's minimum


def random_pairs() -> list[tuple[bytes, bytes]]:
    """Return pairs with long keys, so that many tables end with a deletion marker."""
    random = Random(1)
    return [(b"%06d" % n + random.randbytes(400), random.randbytes(random.randint(10, 100))) for n in range(KEYS)]


def compact_in_pieces(engine: LevelEngine) -> None:
    for start, end in PIECES:
        engine.compact(start, end)


def test_keys_deleted_while_a_snapshot_view_is_open_stay_deleted(tmp_path: Path) -> None:
    pairs = random_pairs()
    with closing(LevelEngine.open(tmp_path / "db", create=True)) as engine:
        engine.write(pairs)
        with engine.view() as view:
            engine.write([(key, None) for key, _ in pairs])
            engine.compact()
            assert list(view.range(b"", None)) == pairs
        compact_in_pieces(engine)
        assert len(list(engine.range(b"", None))) == 0


def open_unprotected(path: Path, compression: str | None = None):
    # The write buffer holds all keys, so that the table boundaries do not depend on background flushes.
    options = {"max_file_size": 1 << 20, "write_buffer_size": 64 << 20, "compression": compression}
    return closing(plyvel.DB(str(path), create_if_missing=True, **options))


def write_with_snapshot(path: Path, compression: str | None) -> list[bytes]:
    """Delete keys under a LevelDB snapshot, as earlier releases did. Return the keys that the next merges revive."""
    pairs = random_pairs()
    with open_unprotected(path, compression) as database:
        for key, value in pairs:
            database.put(key, value)
        database.compact_range(start=b"", stop=b"\xff")
        with database.snapshot():
            for key, _ in pairs:
                database.delete(key)
            database.compact_range(start=b"", stop=b"\xff")
    shutil.copytree(path, path.with_name("control"))
    with open_unprotected(path.with_name("control")) as database:
        for start, end in PIECES:
            database.delete(start)
            database.delete(end)
            database.compact_range(start=start, stop=end)
        revived = [key for key, _ in database]
    assert len(revived) > 1, "test setup failed to reproduce the LevelDB bug that makes deleted keys reappear"
    return revived


@pytest.mark.parametrize("compression", [None, "snappy"])
def test_deleted_keys_do_not_reappear_in_a_database_from_an_earlier_release(
    tmp_path: Path, compression: str | None
) -> None:
    write_with_snapshot(tmp_path / "db", compression)
    LevelEngine.open(tmp_path / "db", create=False).close()
    with closing(LevelEngine.open(tmp_path / "db", create=False)) as engine:
        assert not engine.cuts
        compact_in_pieces(engine)
        assert len(list(engine.range(b"", None))) == 0


@pytest.mark.parametrize("place", ["log", "table"])
def test_the_repair_for_reappearing_deleted_keys_keeps_a_value_written_after_the_deletion(
    tmp_path: Path, place: str
) -> None:
    key, *_ = write_with_snapshot(tmp_path / "db", None)
    with open_unprotected(tmp_path / "db") as database:
        database.put(key, bytes(32_000))  # the repeated deletions will span two blocks of the log
        if place == "table":
            database.compact_range(start=b"\xff", stop=b"\xff")
    with closing(LevelEngine.open(tmp_path / "db", create=False)) as engine:
        compact_in_pieces(engine)
        assert [(found, len(value)) for found, value in engine.range(b"", None)] == [(key, 32_000)]


def test_compaction_reclaims_the_old_values_that_a_snapshot_kept_in_the_last_level(tmp_path: Path) -> None:
    with closing(plyvel.DB(str(tmp_path / "db"), create_if_missing=True, compression=None)) as database:
        for key in (b"", b"z"):
            database.put(key, b"")
        database.compact_range(start=b"", stop=b"\xff")  # the first table goes to level 2
        for size in (10_000, 1):
            snapshot = database.snapshot()
            for number in range(700):
                database.put(b"%03d" % number, bytes(size))
        database.compact_range(start=b"", stop=b"\xff")
    snapshot.close()
    with closing(LevelEngine.open(tmp_path / "db", create=False)) as engine:
        assert engine.size_bytes() > 7_000_000
        engine.compact()
        assert engine.size_bytes() < 100_000


def test_no_keys_are_lost_when_writes_fall_between_the_sstables_being_compacted(tmp_path: Path) -> None:
    """The compaction joins "a" keys and "z" keys in one table, while "m" keys fill many memtables."""
    keys = [prefix + b"%06d" % n for prefix, size in ((b"a", 3000), (b"z", 100)) for n in range(size)]
    with closing(LevelEngine.open(tmp_path / "db", create=True, write_buffer_bytes=64 << 10)) as engine:
        for table in (keys[:3000], keys[3000:], keys[:1], keys[-1:]):  # two in level 2, then two in level 1
            engine.write([(key, bytes(5000)) for key in table])
            engine.flush()
        compaction = Thread(target=engine.compact)
        compaction.start()
        while compaction.is_alive():
            if b"Compacting 2@1" in (tmp_path / "db/LOG").read_bytes():
                keys.append(b"m%06d" % len(keys))
                engine.write([(keys[-1], bytes(70_000))])
        compaction.join()
        assert sum(engine.get(key) is None for key in keys) == 0


@pytest.mark.parametrize("earlier_tables", range(4))
def test_a_flush_starts_no_manual_merge_after_an_interrupted_compaction(tmp_path: Path, earlier_tables: int) -> None:
    """Writes wait only for the merges of `compact`, so they could flush a memtable during any other."""
    with closing(LevelEngine.open(tmp_path / "db", create=True)) as engine:
        for _ in range(earlier_tables):
            engine.write([(b"a", b"old"), (b"z", b"old")])
            engine.flush()
        with patch.object(engine, "_set_merging", side_effect=InterruptedError), pytest.raises(InterruptedError):
            engine.compact()  # leaves its tombstones in the log
    with closing(LevelEngine.open(tmp_path / "db", create=False)) as engine:
        engine.write([(b"a", b"new")])
        engine.flush()
        stops = re.findall(r"will stop at (.*)", (tmp_path / "db/LOG").read_text())
        assert set(stops) == {"(end)"}  # a manual merge with any input names its last key
        assert engine.get(b"a") == b"new"


def test_settle_waits_for_a_merge_that_is_queued_behind_the_work_of_other_databases(tmp_path: Path) -> None:
    """All databases in a process share one background thread, where a flush overtakes a merge that has not started."""

    def keep_busy(path: Path) -> None:
        with closing(LevelEngine.open(path, create=True)) as other:
            while not done.is_set():
                other.write([(b"key", bytes(1 << 20))])
                other.flush()

    done = Event()
    with closing(LevelEngine.open(tmp_path / "db", create=True)) as engine, ThreadPoolExecutor() as threads:
        others = [threads.submit(keep_busy, tmp_path / f"other-{number}") for number in range(3)]
        try:
            for number in range(42):
                engine.write([(b"key", b"%d" % number)])
                engine.settle()
                tables = manifest_of(tmp_path / "db").tables
                assert sum(table.level == 0 for table in tables) < 4, "a merge of level 0 is still due"
        finally:
            done.set()
    for other in others:
        other.result()


def test_database_creation_starts_over_if_the_first_manifest_is_empty(tmp_path: Path) -> None:
    (tmp_path / "db").mkdir()
    (tmp_path / "db" / "MANIFEST-000001").touch()
    (tmp_path / "db" / "CURRENT").write_text("MANIFEST-000001\n")
    with closing(LevelEngine.open(tmp_path / "db", create=True)) as engine:
        assert list(engine.range(b"", None)) == []


def test_a_scan_raises_on_a_corrupt_last_sstable_block_instead_of_ending_silently(tmp_path: Path) -> None:
    with closing(LevelEngine.open(tmp_path / "db", create=True)) as engine:
        engine.write([(b"%d" % n, bytes(5000)) for n in range(10)])
        engine.flush()
    (table,) = (tmp_path / "db").glob("*.ldb")
    flip(table, 48_000)
    with closing(LevelEngine.open(tmp_path / "db", create=False)) as engine, engine.view() as view:
        for reader in (engine, view):
            with pytest.raises(EngineDamage, match=f"its table {table.name} is damaged"):
                list(reader.range(b"", None))
