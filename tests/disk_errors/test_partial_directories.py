"""Scripts for etcd delete or copy only the parts of a data directory that they know."""

import shutil
from pathlib import Path

import pytest
from click.testing import CliRunner, Result

from tests.disk_errors.members import KEYS, State, serve, write_keys
from trioetcd.cli import main
from trioetcd.startup.files.ownership import FORMAT, is_empty
from trioetcd.storage.disk.filesystem import OsFileSystem, lock_directory

NOT_ETCDS = "trioetcd-format proxy lock member/id member/db"
COPY_AGAIN = "copy its whole data directory"


def utl(*words: object) -> Result:
    return CliRunner().invoke(main, ["utl", *map(str, words)])


def restore(root: Path, *extra: str) -> Result:
    flags = "--name=m0", "--initial-cluster=m0=http://m0:2380", "--initial-advertise-peer-urls=http://m0:2380"
    return utl("snapshot", "restore", root / "saved.snap", "--data-dir", root / "data", *flags, *extra)


def remove(data: Path, patterns: str) -> None:
    for pattern in patterns.split():
        paths = list(data.glob(pattern))
        assert paths, pattern
        for path in paths:
            shutil.rmtree(path) if path.is_dir() else path.unlink()


@pytest.fixture
def data(root: Path) -> Path:
    serve(root, write_keys)
    assert utl("export", root / "data", root / "saved.snap").exit_code == 0
    return root / "data"


def test_a_restore_after_only_member_was_removed(root: Path, data: Path) -> None:
    assert "not empty" in restore(root).output
    remove(data, "member")
    with lock_directory(data):
        assert "is in use" in restore(root).output
    assert restore(root).exit_code == 0
    assert serve(root) == State(KEYS)


@pytest.mark.parametrize("name", ["etcd-original", "etcd-original.1"])
def test_a_restore_keeps_the_files_from_before_a_conversion(root: Path, data: Path, name: str) -> None:
    remove(data, "member")
    kept = [data / name / "member/snap/db", root / "wal" / name / "0.wal"]
    for path in kept:
        path.parent.mkdir(parents=True)
        path.write_text("etcd's")
    assert restore(root, f"--wal-dir={root / 'wal'}").exit_code == 0
    remove(data, "member")
    assert restore(root).exit_code == 0
    assert serve(root) == State(KEYS)
    assert [path.read_text() for path in kept] == ["etcd's"] * 2


@pytest.mark.parametrize(
    "name",
    [
        "member/stopped",
        "proxy/cluster",
        "proxy",
        "restore-in-progress",
        "etcd-original",
        "etcd-original.old/a",
        "trioetcd-format",
        "notes",
    ],
)
def test_anything_else_keeps_a_directory_from_being_empty(root: Path, name: str) -> None:
    (root / "trioetcd-format").write_bytes(FORMAT)
    assert is_empty(OsFileSystem(), root)
    (root / name).parent.mkdir(exist_ok=True)
    (root / name).write_text("something")
    assert not is_empty(OsFileSystem(), root)


@pytest.mark.parametrize(
    ("missing", "named"),
    [
        (NOT_ETCDS, "it lacks member/db."),
        (f"{NOT_ETCDS} member/wal", "it lacks member/db, member/wal."),
        (f"{NOT_ETCDS} member/snap", "it lacks member/db, member/snap."),
        ("trioetcd-format member", "it lacks member/db, member/snap, member/wal."),
        ("member/db", "member/db failed: the database is missing"),
        ("member/db/*.log", ".log is missing"),
        ("member/db/MANIFEST-*", "names the manifest"),
    ],
)
def test_a_partial_copy_is_named_and_copied_again(root: Path, data: Path, missing: str, named: str) -> None:
    original = shutil.copytree(data, root / "original")
    remove(data, missing)
    for _ in range(2):  # a refusal must not leave files with which the next start founds an empty store
        assert named in (message := serve(root))
        assert COPY_AGAIN in message
    assert "directory of etcd" not in utl("check", data).output
    shutil.rmtree(data)
    shutil.copytree(original, data)
    assert serve(root) == State(KEYS)


def test_a_placeholder_does_not_make_a_partial_copy_etcds(root: Path, data: Path) -> None:
    (data / "member/snap/db").touch()
    assert serve(root) == State(KEYS)
    remove(data, "member/db member/wal")
    assert "it lacks member/db, member/wal." in serve(root)


def test_a_missing_snapshot_file_is_not_blamed_on_the_wal(root: Path, data: Path) -> None:
    shutil.rmtree(data)
    assert restore(root).exit_code == 0
    (file,) = data.glob("member/snap/*.snap")
    kept = file.rename(root / "kept")
    for message in (serve(root), utl("export", data, root / "other.snap").output):
        assert f"member/snap/{file.name} is missing" in message
        assert COPY_AGAIN in message
    kept.rename(file)
    assert serve(root) == State(KEYS)


@pytest.mark.parametrize("missing", [NOT_ETCDS, "member/wal member/snap"])
def test_a_partial_copy_is_salvaged(root: Path, data: Path, missing: str) -> None:
    remove(data, missing)
    remove(root, "saved.snap")
    assert utl("export", "--salvage", data, root / "saved.snap").exit_code == 0
    shutil.rmtree(data)
    assert restore(root).exit_code == 0
    assert serve(root) == State(KEYS)


def test_a_copy_with_the_database_and_the_whole_wal_starts(root: Path, data: Path) -> None:
    remove(data, "trioetcd-format proxy lock member/id member/snap")
    assert serve(root) == State(KEYS)
