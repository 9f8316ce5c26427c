"""Open views and LevelDB's own files use a bounded amount of disk space."""

import errno
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path

import pytest

from trioetcd.storage.engine import EngineClosed, LevelEngine, TidyingFailed, leveldb, leveldb_reader
from trioetcd.storage.engine.leveldb_files import bookkeeping_bytes

PAIRS = [(b"%03d" % number, bytes(10_000)) for number in range(100)]
LIMIT_BYTES = 16 << 10


@pytest.fixture
def engine(tmp_path: Path) -> Iterator[LevelEngine]:
    with closing(LevelEngine.open(tmp_path / "db", create=True)) as engine:
        engine.write(PAIRS)
        engine.compact()
        yield engine


@pytest.fixture
def grow(engine: LevelEngine, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Callable[[int], None]:
    """Return a function that grows LevelDB's own files to a multiple of their limit."""
    monkeypatch.setattr(leveldb, "BOOKKEEPING_BYTES", LIMIT_BYTES)

    def grow(factor: int) -> None:
        while bookkeeping_bytes(tmp_path / "db") <= factor * (LIMIT_BYTES + 4096):
            engine.compact(b"x", b"y")

    return grow


def tidy(engine: LevelEngine, between: Callable[[], object] = lambda: None) -> None:
    for step in engine.tidy() or ():
        between()
        if step is not None:
            step()
            between()


def test_the_oldest_snapshot_views_expire_when_they_pin_too_much_disk_space(
    engine: LevelEngine, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(leveldb_reader, "PINNED_SLACK_BYTES", 100_000)
    views = []
    for _ in range(5):
        views += [engine.view(), engine.view()]
        tidy(engine)
        engine.compact()
        tidy(engine)
        assert engine.size_bytes() < 2_200_000
    for view in views[:-2]:
        with pytest.raises(EngineClosed):
            view.get(b"000")
    for view in views[-2:]:
        assert list(view.range(b"", None)) == PAIRS


def test_the_only_open_snapshot_view_does_not_expire_even_if_it_pins_deleted_data(
    engine: LevelEngine, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(leveldb_reader, "PINNED_SLACK_BYTES", 0)
    view = engine.view()
    for _ in range(3):
        tidy(engine)
        engine.write([(key, None) for key, _ in PAIRS])
        engine.compact()
    assert list(view.range(b"", None)) == PAIRS
    del view  # a response that is dropped does not close its view
    tidy(engine)
    assert engine.size_bytes() < 20_000


def test_interleaved_scans_and_gets_on_one_snapshot_view_return_correct_data(engine: LevelEngine) -> None:
    with engine.view() as view:
        scans = zip(view.range(b"", b"050"), view.range(b"050", None), strict=True)
        found = [(first, second, view.get(b"010"), view.get(b"0100")) for first, second in scans]
    assert found == [(PAIRS[n], PAIRS[50 + n], PAIRS[10][1], None) for n in range(50)]


def test_reads_continue_while_the_database_is_reopened(engine: LevelEngine, tmp_path: Path, grow) -> None:
    grow(1)
    engine.write([(b"000", b"unflushed")])
    expected = [(b"000", b"unflushed"), *PAIRS[1:]]
    views = []

    def read() -> None:
        assert engine.get(b"000") == b"unflushed"
        assert list(engine.range(b"", None)) == expected
        assert engine.range_bytes(b"", b"z") > 900_000
        engine.check_files()
        if not (tmp_path / "db/LOG.old").exists():  # keep the last view from before the restart
            views[:] = [engine.view()]

    tidy(engine, read)
    assert bookkeeping_bytes(tmp_path / "db") < LIMIT_BYTES
    engine.write([(b"000", b"later")])
    tidy(engine)
    assert list(views.pop().range(b"", None)) == expected
    tidy(engine)
    assert [path.name for path in tmp_path.iterdir()] == ["db"]
    assert engine.get(b"000") == b"later"


def test_an_open_snapshot_view_delays_reopening_until_leveldb_metadata_files_grow_too_large(
    engine: LevelEngine, tmp_path: Path, grow
) -> None:
    with engine.view() as view:
        for factor in (1, 7):
            grow(factor)
            tidy(engine)
            tidy(engine)
            assert view.get(b"000") == PAIRS[0][1]
        grow(8)
        tidy(engine)
        assert bookkeeping_bytes(tmp_path / "db") < LIMIT_BYTES
        with pytest.raises(EngineClosed):
            view.get(b"000")


def test_a_view_of_the_temporary_copy_delays_the_next_reopening(engine: LevelEngine, tmp_path: Path, grow) -> None:
    views = []

    def open_view() -> None:
        if not (tmp_path / "db/LOG.old").exists():  # keep the last view from before the restart
            views[:] = [engine.view()]

    grow(1)
    tidy(engine, open_view)
    grow(1)
    with views.pop() as view:
        tidy(engine)
        assert bookkeeping_bytes(tmp_path / "db") > LIMIT_BYTES
        assert list(view.range(b"", None)) == PAIRS
    tidy(engine)  # removes the copy
    tidy(engine)
    assert bookkeeping_bytes(tmp_path / "db") < LIMIT_BYTES


def test_reopening_leveldb_never_interrupts_a_range_scan(engine: LevelEngine, grow) -> None:
    scan = engine.range(b"", None)
    first = next(scan)
    grow(8)
    tidy(engine)
    assert [first, *scan] == PAIRS


def test_reopening_leveldb_is_retried_later_if_the_disk_is_full(
    engine: LevelEngine, tmp_path: Path, grow, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(*_) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    grow(1)
    with monkeypatch.context() as patch:
        patch.setattr("shutil.copyfile", fail)
        with pytest.raises(TidyingFailed, match="No space left"):
            tidy(engine)
        tidy(engine)  # not retried immediately
    assert [path.name for path in tmp_path.iterdir()] == ["db"]
    engine.write([(b"000", b"new")])
    grow(2)
    tidy(engine)
    assert bookkeeping_bytes(tmp_path / "db") < LIMIT_BYTES
    assert engine.get(b"000") == b"new"
