"""Both engines behave the same, LevelDB's unsafe defaults are overridden, and corruption is reported."""

import resource
import stat
from contextlib import closing
from pathlib import Path
from random import Random
from threading import Thread
from typing import Any

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from tests.storage.damage import flip
from trioetcd.storage.engine import Engine, EngineDamage, EngineMissing, LevelEngine, MemoryEngine, Reader
from trioetcd.storage.engine.leveldb_files import BLOCK_BYTES

keys = st.binary(max_size=3)
values = st.binary(max_size=8)
batches = st.lists(st.tuples(keys, st.none() | values), max_size=6)
ranges = st.tuples(st.just("range"), keys, st.none() | keys)
steps = st.lists(
    st.tuples(st.just("write"), batches, st.booleans())
    | st.tuples(st.just("get"), keys)
    | ranges
    | st.tuples(st.just("view"))
    | st.tuples(st.just("compact")),
    max_size=20,
)


@given(steps=steps, queries=st.lists(ranges, max_size=3))
@settings(
    max_examples=60, deadline=None, suppress_health_check=[HealthCheck.function_scoped_fixture, HealthCheck.too_slow]
)
def test_the_leveldb_and_in_memory_engines_behave_the_same(
    tmp_path_factory: pytest.TempPathFactory, steps: list[Any], queries: list[Any]
) -> None:
    level = LevelEngine.open(tmp_path_factory.mktemp("db") / "db", create=True)
    memory = MemoryEngine()
    views = []
    for step in steps:
        if step[0] == "view":
            views.append((level.view(), memory.view()))
        else:
            assert do(level, *step) == do(memory, *step)
    for level_view, memory_view in views:
        for query in queries:
            assert do(level_view, *query) == do(memory_view, *query)
        with level_view, memory_view:
            assert list(level_view.range(b"", None)) == list(memory_view.range(b"", None))
    level.close()


def do(engine: Any, verb: str, *args: Any) -> object:
    match verb, args:
        case "write", (batch, sync):
            return engine.write(batch, sync=sync)
        case "range", (start, end):
            return list(engine.range(start, end))
        case _:
            return getattr(engine, verb)(*args)


@pytest.fixture(params=["level", "memory"])
def engine(request: pytest.FixtureRequest, tmp_path: Path) -> Engine:
    return LevelEngine.open(tmp_path / "db", create=True) if request.param == "level" else MemoryEngine()


def test_a_large_batch_is_atomic(engine: Engine) -> None:
    engine.write([(b"a", b"old"), (b"b", b"old")])
    batch = engine.large_batch()
    batch.add([(b"a", b"new"), (b"c", b"1")])
    engine.write([(b"a", b"newer")])
    batch.add([(b"b", None), (b"c", b"2")])
    assert list(engine.range(b"", None)) == [(b"a", b"newer"), (b"b", b"old")]
    thread = Thread(target=batch.write)
    thread.start()
    thread.join()
    assert list(engine.range(b"", None)) == [(b"a", b"new"), (b"c", b"2")]
    engine.close()


def test_a_durability_barrier_marks_only_earlier_writes_as_fsynced(tmp_path: Path) -> None:
    engine = LevelEngine.open(tmp_path / "db", create=True)
    engine.write([(b"a", bytes(100))])
    make_durable = engine.barrier()
    engine.write([(b"b", bytes(100))])
    make_durable()
    engine.close()
    (log,) = (tmp_path / "db").glob("*.log")
    whole = log.read_bytes()
    log.write_bytes(whole[: len(whole) // 2 - 1])
    with pytest.raises(EngineDamage, match="within synced data"):
        LevelEngine.open(tmp_path / "db", create=False)
    log.write_bytes(whole[:-1])
    with closing(LevelEngine.open(tmp_path / "db", create=False)) as engine:
        assert [key for key, _ in engine.range(b"", None)] == [b"a"]


def test_a_range_does_not_see_concurrent_writes(engine: Engine) -> None:
    engine.write([(b"a", b"1"), (b"b", b"1"), (b"c", b"1")])
    pairs = engine.range(b"", None)
    assert next(pairs) == (b"a", b"1")
    engine.write([(b"b", b"2"), (b"c", None), (b"d", b"1")])
    assert list(pairs) == [(b"b", b"1"), (b"c", b"1")]
    assert list(engine.range(b"", None)) == [(b"a", b"1"), (b"b", b"2"), (b"d", b"1")]


def test_a_snapshot_view_does_not_see_later_writes(engine: Engine) -> None:
    engine.write([(b"a", b"1")])
    with engine.view() as view:
        engine.write([(b"a", b"2"), (b"b", b"2")])
        assert (view.get(b"a"), view.get(b"b")) == (b"1", None)
    assert engine.get(b"a") == b"2"
    assert engine.size_bytes() > 0
    assert isinstance(engine, MemoryEngine) or engine.size_bytes() % BLOCK_BYTES == 0
    engine.compact()
    engine.compact(b"a", b"b")
    engine.close()
    engine.close()


def test_the_engine_rejects_writes_after_a_failed_write(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    engine = LevelEngine.open(tmp_path / "db", create=True)

    def fail(_: Path) -> None:
        raise OSError(5, "Input/output error")

    monkeypatch.setattr("trioetcd.storage.engine.leveldb.sync_logs", fail)
    with pytest.raises(EngineDamage, match="Input/output error") as caught:
        engine.write([(b"a", b"1")], sync=True)
    with pytest.raises(EngineDamage) as again:
        engine.write([(b"a", b"1")])
    assert again.value is caught.value
    engine.close()


def test_after_a_large_batch_fails_later_writes_raise_the_same_error(tmp_path: Path) -> None:
    engine = LevelEngine.open(tmp_path / "db", create=True)
    batch = engine.large_batch()
    batch.add([(b"a", bytes(1 << 20))])
    limits = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (1 << 16, limits[1]))
    try:
        with pytest.raises(EngineDamage) as caught:
            batch.write()
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, limits)
    assert caught.value.reason.startswith("IO error: ")
    with pytest.raises(EngineDamage) as again:
        engine.write([(b"b", b"1")])
    assert again.value is caught.value
    engine.close()


def test_writes_are_refused_after_a_compaction_has_failed_to_write_the_log(tmp_path: Path) -> None:
    """LevelDB would append them after the partial record, where recovery cannot reach them."""
    with closing(LevelEngine.open(tmp_path / "db", create=True)) as engine:
        engine.write([(b"a", bytes(1 << 16))])
        limits = resource.getrlimit(resource.RLIMIT_FSIZE)
        resource.setrlimit(resource.RLIMIT_FSIZE, (only_file(tmp_path / "db", "*.log").stat().st_size + 5, limits[1]))
        try:
            with pytest.raises(EngineDamage, match="File too large"):
                engine.compact()
        finally:
            resource.setrlimit(resource.RLIMIT_FSIZE, limits)
        with pytest.raises(EngineDamage, match="File too large"):
            engine.write([(b"b", b"1")], sync=True)


def filled(path: Path, batches: int = 300) -> None:
    engine = LevelEngine.open(path, create=True)
    for n in range(batches):
        engine.write([(b"%06d" % n, b"v" * 200), (b"index", b"%d" % n)])
    engine.close()


def only_file(path: Path, pattern: str) -> Path:
    (file,) = path.glob(pattern)
    return file


def test_reopening_after_a_clean_close_finds_all_data_and_truncates_no_log(tmp_path: Path) -> None:
    filled(tmp_path / "db")
    engine = LevelEngine.open(tmp_path / "db", create=False)
    assert not engine.cuts
    assert len(list(engine.range(b"", None))) == 301
    engine.close()


def test_a_missing_database_is_never_recreated(tmp_path: Path) -> None:
    with pytest.raises(EngineMissing, match="no CURRENT file"):
        LevelEngine.open(tmp_path / "db", create=False)
    filled(tmp_path / "db")
    (tmp_path / "db" / "CURRENT").unlink()
    with pytest.raises(EngineMissing):
        LevelEngine.open(tmp_path / "db", create=False)
    with pytest.raises(EngineMissing):
        LevelEngine.open(tmp_path / "db", create=True)


def test_create_replaces_a_half_created_database_but_keeps_a_complete_database(tmp_path: Path) -> None:
    (tmp_path / "db").mkdir()
    (tmp_path / "db" / "MANIFEST-000001").write_bytes(b"half")
    (tmp_path / "db" / "000003.log").touch()
    engine = LevelEngine.open(tmp_path / "db", create=True)
    assert list(engine.range(b"", None)) == []
    engine.write([(b"a", b"1")])
    engine.close()
    engine = LevelEngine.open(tmp_path / "db", create=True)
    assert engine.get(b"a") == b"1"
    engine.close()


def test_reading_an_sstable_with_a_flipped_bit_raises_a_checksum_error(tmp_path: Path) -> None:
    filled(tmp_path / "db")
    engine = LevelEngine.open(tmp_path / "db", create=False)
    engine.compact()
    engine.close()
    flip(only_file(tmp_path / "db", "*.ldb"), 1000)
    engine = LevelEngine.open(tmp_path / "db", create=False)
    with pytest.raises(EngineDamage, match="checksum"):
        list(engine.range(b"", None))
    for open_reader in (lambda: engine, engine.view):  # a view that has failed keeps failing
        answers = [answer(open_reader(), b"%06d" % n) for n in range(300)]
        assert set(answers) == {"damage", b"v" * 200}
    engine.close()


def answer(reader: Reader, key: bytes) -> bytes | str | None:
    try:
        return reader.get(key)
    except EngineDamage:
        return "damage"


@pytest.mark.parametrize("pattern", ["MANIFEST-*", "CURRENT"])
def test_a_flipped_bit_in_the_manifest_or_current_file_prevents_opening_the_database(
    tmp_path: Path, pattern: str
) -> None:
    filled(tmp_path / "db")
    flip(only_file(tmp_path / "db", pattern), 10)
    with pytest.raises(EngineDamage, match="database"):
        LevelEngine.open(tmp_path / "db", create=False)


def test_database_files_and_directory_have_owner_only_permissions(tmp_path: Path) -> None:
    filled(tmp_path / "db")
    LevelEngine.open(tmp_path / "db", create=False).close()
    assert stat.S_IMODE((tmp_path / "db").stat().st_mode) == 0o700
    assert {stat.S_IMODE(file.stat().st_mode) for file in (tmp_path / "db").iterdir()} == {0o600}


@pytest.mark.parametrize("bounds", [(), (None, b"050"), (b"050", None), (b"040", b"060")])
def test_compaction_reclaims_the_disk_space_of_deleted_keys_still_in_the_memtable(
    tmp_path: Path, bounds: tuple[bytes | None, ...]
) -> None:
    """LevelDB's compaction does not rewrite the last level, which receives flushes when there is no other level."""
    random = Random(1)
    with closing(LevelEngine.open(tmp_path / "db", create=True)) as engine:
        for number in range(100):
            engine.write([(b"%03d" % number, random.randbytes(10_000))])
        engine.write([(b"%03d" % number, None) for number in range(95)])
        engine.compact(*bounds)
        assert engine.size_bytes() < 80_000
        assert [key for key, _ in engine.range(b"", None)] == [b"%03d" % number for number in range(95, 100)]


def test_the_check_for_missing_sstables_ignores_files_removed_by_a_running_compaction(tmp_path: Path) -> None:
    random = Random(1)
    with closing(LevelEngine.open(tmp_path / "db", create=True)) as engine:
        for _ in range(10):
            engine.write([(b"%03d" % number, random.randbytes(10_000)) for number in range(100)])
            compaction = Thread(target=engine.compact)
            compaction.start()
            while compaction.is_alive():
                engine.check_files()
            compaction.join()
        (tmp_path / "db" / "999999.ldb").symlink_to("gone")  # like a file that LevelDB removes after it was listed
        engine.check_files()
        (tmp_path / "db" / "999999.ldb").unlink()
        (table,) = (tmp_path / "db").glob("*.ldb")
        table.rename(tmp_path / "away")
        with pytest.raises(EngineDamage, match=f"its table {table.name} is missing"):
            engine.check_files()
