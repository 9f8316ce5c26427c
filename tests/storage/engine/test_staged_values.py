"""A standby's staged snapshot is kept outside LevelDB, and reads like any other value."""

from contextlib import closing
from pathlib import Path
from random import Random

import pytest

from trioetcd.storage.engine import EngineDamage, LevelEngine
from trioetcd.storage.engine.closed_copy import copy_and_open, open_copy
from trioetcd.storage.engine.staged_values import PREFIX

CHUNKS = [(PREFIX + bytes([number]), Random(number).randbytes(100_000)) for number in range(3)]
PAIRS = [(b"a", b"1"), *CHUNKS, (b"z", b"2")]
DELETIONS = [(key, None) for key, _ in CHUNKS]


@pytest.fixture(params=["write", "large batch"])
def path(request: pytest.FixtureRequest, tmp_path: Path) -> Path:
    with closing(LevelEngine.open(tmp_path / "db", create=True)) as engine:
        if request.param == "write":
            engine.write(PAIRS)
        else:
            batch = engine.large_batch()
            batch.add(PAIRS[:2])
            batch.add(PAIRS[2:])
            batch.write()
    return tmp_path / "db"


def staged_files(path: Path) -> list[Path]:
    return sorted(path.glob("*.staged"))


def test_the_values_are_read_after_reopening_and_through_copies(path: Path) -> None:
    assert [file.stat().st_size for file in staged_files(path)] == [300_000]
    with open_copy(path) as linked, closing(copy_and_open(path)) as copy:
        for engine in (linked, copy):
            assert list(engine.range(b"", None)) == PAIRS
            engine.write(DELETIONS)
    with closing(LevelEngine.open(path, create=False)) as engine:
        assert [(key, engine.get(key)) for key, _ in PAIRS] == PAIRS


def test_the_file_is_removed_with_its_last_value_and_an_older_view_still_reads_it(path: Path) -> None:
    with closing(LevelEngine.open(path, create=False)) as engine, engine.view() as view:
        engine.write(DELETIONS[:2])
        assert engine.get(CHUNKS[2][0]) == CHUNKS[2][1]
        engine.write(DELETIONS[2:])
        assert not staged_files(path)
        engine.write([(CHUNKS[0][0], b"the next resync")])
        assert list(view.range(b"", None)) == PAIRS
        assert engine.get(CHUNKS[0][0]) == b"the next resync"


def test_a_file_whose_references_were_lost_in_a_crash_is_removed_at_startup(path: Path) -> None:
    (used,) = staged_files(path)
    (path / "7.staged").write_bytes(b"never referenced")
    LevelEngine.open(path, create=False).close()
    assert staged_files(path) == [used]


@pytest.mark.parametrize("damage", ["flipped", "truncated", "missing"])
def test_damage_is_reported(path: Path, damage: str) -> None:
    (file,) = staged_files(path)
    if damage == "missing":
        file.unlink()
    else:
        file.write_bytes(file.read_bytes()[:-1] + (b"" if damage == "truncated" else bytes([CHUNKS[2][1][-1] ^ 1])))
    with closing(LevelEngine.open(path, create=False)) as engine, pytest.raises(EngineDamage, match=file.name):
        engine.get(CHUNKS[2][0])
