"""Data directories of etcd members that received a leader's snapshot, and have no .snap file for it."""

from pathlib import Path

import google_crc32c
import pytest

from tests.storage.etcd_files.bolt_files import write
from tests.storage.etcd_files.log_writer import Log
from trioetcd.api.proto_codec import encode
from trioetcd.storage.etcd_files import raft_messages as r
from trioetcd.storage.etcd_files.raft_log import RaftLogDamage
from trioetcd.storage.etcd_files.source import SourceRefused, open_source


def create(folder: Path, indexes: list[int], *, applied: int = 306, has_v2: bool = False) -> None:
    for name in ("snap", "wal"):
        (folder / name).mkdir()
    version = [] if has_v2 else [(b"storageVersion", b"3.8.0")]
    write(folder / "snap/db", {b"meta": [(b"consistent_index", applied.to_bytes(8)), *version]})
    log = Log(folder / "wal")
    log.record(1, r.WalMetadata(1, 2))
    log.entries(*((index, 2) for index in indexes))
    log.record(3, r.RaftHardState(term=2, commit=305))


def add_snap_file(folder: Path, index: int, *, is_damaged: bool = False) -> None:
    data = encode(r.RaftSnapshot(b"", r.RaftSnapshotMetadata(index, 2)))
    file = r.SnapshotFile(google_crc32c.value(data) ^ is_damaged, data)
    (folder / f"snap/{2:016x}-{index:016x}.snap").write_bytes(encode(file))


def read(folder: Path) -> list[int]:
    with open_source(folder) as source:
        return [entry.Index for entry in source.log.entries]


@pytest.mark.parametrize("earlier", [[], [1, 2, 3]], ids=["joined", "fell behind"])
def test_the_log_is_read_from_the_end_of_the_database(tmp_path: Path, earlier: list[int]) -> None:
    create(tmp_path, [*earlier, 306, 307])
    assert read(tmp_path) == [307]
    add_snap_file(tmp_path, 305, is_damaged=True)
    with pytest.raises(SourceRefused, match="is damaged"):
        read(tmp_path)


@pytest.mark.parametrize("has_v2", [False, True])
def test_an_outdated_snap_file_is_accepted_only_if_no_v2_write_can_be_missing(tmp_path: Path, has_v2: bool) -> None:
    create(tmp_path, [1, 2, 3, 306, 307], has_v2=has_v2)
    add_snap_file(tmp_path, 2)
    if not has_v2:
        assert read(tmp_path) == [307]
        add_snap_file(tmp_path, 305, is_damaged=True)
    with pytest.raises(RaftLogDamage, match="has entry 306 after entry 3"):
        read(tmp_path)


@pytest.mark.parametrize("earlier", [[], [1, 2, 3]], ids=["joined", "fell behind"])
def test_a_gap_without_a_snap_file_is_refused_if_it_can_hide_v2_keys(tmp_path: Path, earlier: list[int]) -> None:
    create(tmp_path, [*earlier, 306, 307], has_v2=True)
    with pytest.raises(SourceRefused, match=r"no intact \.snap file"):
        read(tmp_path)
    add_snap_file(tmp_path, 305, is_damaged=True)
    with pytest.raises(SourceRefused, match=r"no intact \.snap file"):
        read(tmp_path)
    add_snap_file(tmp_path, 305)
    assert read(tmp_path) == [306, 307]


def test_a_gap_after_the_end_of_the_database_is_refused(tmp_path: Path) -> None:
    create(tmp_path, [306, 307], applied=300)
    with pytest.raises(RaftLogDamage, match="begins with entry 306, but the database ends with 300"):
        read(tmp_path)


def test_a_received_database_is_refused_if_etcd_accepted_it_but_has_not_installed_it(tmp_path: Path) -> None:
    create(tmp_path, [1, 2, 3], applied=3)
    (tmp_path / f"snap/{400:016x}.snap.db").touch()
    assert read(tmp_path) == [1, 2, 3]
    (tmp_path / f"snap/{305:016x}.snap.db").touch()
    with pytest.raises(SourceRefused, match="stopped while installing"):
        read(tmp_path)
