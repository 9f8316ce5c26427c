"""etcd may start a WAL segment immediately after it records a leader's snapshot."""

from pathlib import Path

import google_crc32c

from tests.storage.etcd_files.bolt_files import write
from tests.storage.etcd_files.log_writer import Log
from trioetcd.api.proto_codec import encode
from trioetcd.storage.etcd_files import raft_messages as r
from trioetcd.storage.etcd_files.source import open_source

LOCAL, RECEIVED = 2, 9


def test_an_older_snapshot_does_not_replace_one_recorded_in_the_previous_segment(tmp_path: Path) -> None:
    for name in ("snap", "wal"):
        (tmp_path / name).mkdir()
    write(tmp_path / "snap/db", {b"meta": [(b"consistent_index", RECEIVED.to_bytes(8))]})
    log = Log(tmp_path / "wal")
    log.entries((1, 2), (2, 2), (3, 2))
    for index in (LOCAL, RECEIVED):
        data = encode(r.RaftSnapshot(b"", r.RaftSnapshotMetadata(index, 2)))
        file = r.SnapshotFile(google_crc32c.value(data), data)
        (tmp_path / f"snap/{2:016x}-{index:016x}.snap").write_bytes(encode(file))
        log.record(5, r.WalSnapshot(index, 2))
    log.begin(RECEIVED + 1)
    log.record(1, r.WalMetadata(1, 9))
    log.record(3, r.RaftHardState(term=2, commit=RECEIVED))
    with open_source(tmp_path) as source:
        assert source.v2.index == RECEIVED
