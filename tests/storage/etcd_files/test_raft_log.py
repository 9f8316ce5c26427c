"""Reading etcd's WAL: overwritten entries, torn writes and corruption."""

from pathlib import Path

import pytest

from tests.storage.etcd_files.log_writer import Log
from trioetcd.storage.etcd_files.raft_log import RaftLogDamage, read_log
from trioetcd.storage.etcd_files.raft_messages import RaftHardState


@pytest.fixture
def log(tmp_path: Path) -> Log:
    log = Log(tmp_path)
    log.entries((1, 1), (2, 1), (3, 1))
    log.record(3, RaftHardState(term=1, commit=2))
    log.begin(4)
    log.entries((4, 1), (5, 1))
    return log


def indexes(folder: Path, after: int) -> list[tuple[int, int]]:
    return [(one.Index, one.Term) for one in read_log(folder, after).entries]


def test_read_log_returns_only_entries_after_the_given_index(log: Log) -> None:
    assert indexes(log.folder, 0) == [(1, 1), (2, 1), (3, 1), (4, 1), (5, 1)]
    assert indexes(log.folder, 4) == [(5, 1)]
    assert indexes(log.folder, 5) == []
    assert read_log(log.folder, 0).committed == 2, (
        "the commit index must come from the WAL's hard state, not from the last entry"
    )


def test_entries_from_a_later_term_overwrite_conflicting_entries(log: Log) -> None:
    log.entries((3, 2), (4, 2))
    assert indexes(log.folder, 0) == [(1, 1), (2, 1), (3, 2), (4, 2)]
    assert indexes(log.folder, 3) == [(4, 2)]


def test_entries_truncated_by_a_conflict_before_the_start_index_are_not_returned(log: Log) -> None:
    log.entries((2, 2), (3, 2))
    assert indexes(log.folder, 1) == [(2, 2), (3, 2)]
    assert indexes(log.folder, 3) == []
    log.entries((4, 2))
    assert indexes(log.folder, 3) == [(4, 2)]


def test_entries_truncated_by_a_conflict_are_recovered_if_a_later_entry_continues_from_them(log: Log) -> None:
    """etcd writes such a log after restarting from a snapshot at entry 3."""
    log.entries((2, 2), (3, 2), (6, 3))
    assert indexes(log.folder, 3) == [(4, 1), (5, 1), (6, 3)]


def test_a_torn_tail_is_skipped_and_reported(log: Log) -> None:
    whole = log.path.stat().st_size
    log.entries((6, 1))
    data = log.path.read_bytes()
    log.path.write_bytes(data[: whole + 30] + bytes(2000))
    found = read_log(log.folder, 0)
    assert [one.Index for one in found.entries] == [1, 2, 3, 4, 5]
    assert f"byte {whole}" in found.broken_end


@pytest.mark.parametrize("file", [0, 1])
def test_a_corrupt_wal_record_raises_a_checksum_error(log: Log, file: int) -> None:
    path = sorted(log.folder.iterdir())[file]
    data = bytearray(path.read_bytes())
    data[300] ^= 1
    path.write_bytes(data)
    with pytest.raises(RaftLogDamage, match="checksum"):
        read_log(log.folder, 0)


def test_missing_entries_and_files_are_reported(log: Log) -> None:
    with pytest.raises(RaftLogDamage, match="begins with entry 1"):
        read_log(log.folder, -5)
    log.begin(6)
    sorted(log.folder.iterdir())[1].unlink()
    with pytest.raises(RaftLogDamage, match="is missing the WAL file before"):
        read_log(log.folder, 0)
