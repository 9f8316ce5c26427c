"""A member with one damaged file either names it and exits, or serves all data. `damage.py` can try every byte."""

import shutil
import subprocess
import sys
from contextlib import closing
from itertools import count
from pathlib import Path
from random import Random

import pytest

from tests.storage.damage import Damage, Directory, all_damages, cut, fault_of, write_directory
from trioetcd.storage.engine import EngineDamage, LevelEngine
from trioetcd.storage.engine.leveldb_log import Cut

try:
    import plyvel
except ImportError:
    import plyvel_next as plyvel

SAMPLES = 60
KILLS = 6


@pytest.fixture(scope="module")
def directory(tmp_path_factory: pytest.TempPathFactory) -> Directory:
    return write_directory(tmp_path_factory.mktemp("written"))


def test_a_member_serves_all_data_from_an_intact_data_dir(directory: Directory, tmp_path: Path) -> None:
    assert fault_of(directory, None, tmp_path / "copy") is None


def test_a_truncated_manifest_does_not_silently_hide_keys(directory: Directory, tmp_path: Path) -> None:
    """LevelDB by itself would open an older set of tables, and replay its newest log on top."""
    (manifest,) = directory.path.glob("member/db/MANIFEST-*")
    size = manifest.stat().st_size
    for length in (*range(size - 8, size), size // 2, 74):
        damage = Damage(manifest.relative_to(directory.path), "cut", lambda file, end=length: cut(file, end))
        assert fault_of(directory, damage, tmp_path / "copy") is None, length


def test_a_member_with_a_missing_or_stale_file_serves_all_data_or_reports_corruption(
    directory: Directory, tmp_path: Path
) -> None:
    for damage in all_damages(directory, stride=1 << 20):
        if damage.what.startswith(("missing", "as in")):
            assert fault_of(directory, damage, tmp_path / "copy") is None, damage


def test_a_member_with_a_bit_flip_or_a_truncated_file_serves_all_data_or_reports_corruption(
    directory: Directory, tmp_path: Path
) -> None:
    damages = [one for one in all_damages(directory, stride=10) if one.path.name != "LOG"]
    for damage in Random(SAMPLES).sample(damages, SAMPLES):
        assert fault_of(directory, damage, tmp_path / "copy") is None, damage


def test_a_manifest_torn_by_a_crash_is_recovered_without_data_loss(tmp_path: Path) -> None:
    """The tables and logs that an edit drops still exist until it is durable, so a torn edit loses nothing."""
    engine = LevelEngine.open(tmp_path / "db", create=True)
    for number in range(50):
        engine.write([(b"%02d" % number, bytes(100))])
    engine.close()
    database = plyvel.DB(str(tmp_path / "db"))  # writes one table when it opens, and then another
    database.put(b"50", bytes(100))
    before = shutil.copytree(tmp_path / "db", tmp_path / "before")
    database.compact_range(start=b"\xff", stop=b"\xff")
    database.close()
    (manifest,) = before.glob("MANIFEST-*")
    whole = (tmp_path / "db" / manifest.name).read_bytes()
    cuts: list[Cut] = []
    for length in range(manifest.stat().st_size, len(whole)):
        copy = shutil.copytree(before, tmp_path / str(length))
        for new in (*(tmp_path / "db").glob("*.ldb"), *(tmp_path / "db").glob("*.log")):
            shutil.copy(new, copy)
        (copy / manifest.name).write_bytes(whole[:length] + bytes(length % 3))
        engine = LevelEngine.open(copy, create=False)
        assert [key for key, _ in engine.range(b"", None)] == [b"%02d" % number for number in range(51)]
        cuts += engine.cuts
        engine.close()
    assert {one.file.name for one in cuts} == {manifest.name}


def test_a_newer_leveldb_log_is_discarded_if_a_crash_emptied_the_older_log(tmp_path: Path) -> None:
    """Two log files are live during a memtable flush, and a crash may lose all of the first."""
    database = plyvel.DB(str(tmp_path / "db"), create_if_missing=True)
    database.put(b"a", b"1")
    before = shutil.copytree(tmp_path / "db", tmp_path / "image")
    (old,) = before.glob("*.log")
    database.compact_range(start=b"\xff", stop=b"\xff")
    database.put(b"b", b"2")
    (new,) = (tmp_path / "db").glob("*.log")
    shutil.copy(new, before)
    database.close()
    old.write_bytes(b"")
    engine = LevelEngine.open(before, create=False)
    assert list(engine.range(b"", None)) == []
    engine.close()


@pytest.mark.parametrize("listing", [0, 1])
@pytest.mark.parametrize("uses_barrier", [False, True])
def test_a_log_that_a_flush_deletes_during_a_sync_is_not_taken_for_damage(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, listing: int, uses_barrier: bool
) -> None:
    """A defragmentation flushes from another thread, which replaces the log just after the directory was listed."""
    engine = LevelEngine.open(tmp_path / "db", create=True)
    engine.write([(b"a", b"1")])
    iterdir, listings = Path.iterdir, count()

    def list_and_flush(directory: Path) -> list[Path]:
        files = list(iterdir(directory))
        if next(listings) == listing:
            engine.flush()
        return files

    with monkeypatch.context() as patch, closing(engine):
        patch.setattr(Path, "iterdir", list_and_flush)
        engine.write([(b"b", b"2")], sync=not uses_barrier)
        if uses_barrier:
            engine.barrier()()
        assert next(listings) > listing
    with closing(LevelEngine.open(tmp_path / "db", create=False)) as engine:
        assert list(engine.range(b"", None)) == [(b"a", b"1"), (b"b", b"2")]


def test_a_checksum_error_names_the_corrupt_table_file(tmp_path: Path) -> None:
    engine = LevelEngine.open(tmp_path / "db", create=True)
    for number in range(1000):
        engine.write([(b"%04d" % number, b"value%d" % number * 20)])
    engine.compact()
    engine.close()
    (table,) = (tmp_path / "db").glob("*.ldb")
    data = bytearray(table.read_bytes())
    data[len(data) // 2] ^= 1
    table.write_bytes(data)
    engine = LevelEngine.open(tmp_path / "db", create=False)
    with pytest.raises(EngineDamage, match=f"its table {table.name} is damaged: the checksum of the block at offset"):
        list(engine.range(b"", None))
    engine.close()


WRITER = """
import sys, threading, random
from pathlib import Path
from trioetcd.storage.engine import leveldb as module
module.WRITE_BUFFER_BYTES = 64 << 10  # LevelDB's least: a flush every 30 batches
database = module.LevelEngine.open(Path(sys.argv[1]), create=True)
start = int(database.get(b"index") or b"-1") + 1
assert [key for key, _ in database.range(b"", b"index")] == [b"%09d" % n for n in range(start)], "a hole"
def compact():
    while True:
        database.compact(b"%09d" % random.randrange(max(start, 1)), None)
threading.Thread(target=compact, daemon=True).start()
print(start, flush=True)
for n in range(start, 1 << 30):
    if n % 20 == 0:
        print(flush=True)
    database.write([(b"%09d" % n, random.randbytes(2000)), (b"index", b"%d" % n)], sync=n % 50 == 0)
"""


@pytest.mark.process
def test_the_database_opens_intact_after_the_writing_process_is_killed(tmp_path: Path) -> None:
    """Repeatedly kill a process that writes, flushes and compacts continuously."""
    chance = Random(2)
    written = 0
    for _ in range(KILLS):
        with subprocess.Popen([sys.executable, "-c", WRITER, str(tmp_path / "db")], stdout=subprocess.PIPE) as writer:
            assert writer.stdout is not None
            found = writer.stdout.readline()
            assert found, "the writer subprocess exited before printing its write count"
            assert int(found) >= written, "writes that completed before SIGKILL were lost"
            written = int(found)
            for _ in range(chance.randrange(1, 30)):
                assert writer.stdout.readline(), "the writer subprocess failed"
                written += 20
            written -= 20  # the last line was printed before its writes
            writer.kill()
