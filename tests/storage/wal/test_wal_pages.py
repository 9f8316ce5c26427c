"""A page of the WAL is decoded without yielding, so its number of entries must be bounded."""

from pathlib import Path

import pytest

from trioetcd.raft import Entry
from trioetcd.storage.wal import WalIndex, WriteAheadLog
from trioetcd.testing.disk import MemoryFileSystem


@pytest.mark.parametrize("per_record", [8, 1000])
def test_a_large_record_does_not_pull_many_small_entries_into_its_page(per_record):
    fs, directory = MemoryFileSystem(), Path("/wal")
    wal = WriteAheadLog.create(fs=fs, directory=directory, metadata=b"")
    wal.append(None, [Entry(1, 1, data=bytes(300_000))])
    entries = [Entry(1, index, data=bytes(60)) for index in range(2, 12_000)]
    for start in range(0, len(entries), per_record):
        wal.append(None, entries[start : start + per_record])
    wal.sync()
    index, found = WalIndex(fs=fs, directory=directory), []
    for read in index.scan(1, entries[-1]):
        read()
    while (count := len(found)) < len(entries):
        for read in index.read_after(1 + count, found):
            read()
        assert 0 < len(found) - count <= 5000
    assert found == entries
