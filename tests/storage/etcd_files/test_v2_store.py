"""Importing etcd's v2 store from a snapshot file and the WAL."""

import json
from pathlib import Path

import google_crc32c
import pytest

from trioetcd.api import messages as m
from trioetcd.api.proto_codec import encode
from trioetcd.storage.engine.memory import MemoryEngine
from trioetcd.storage.etcd_files.raft_messages import (
    CONF_CHANGE,
    InternalRaftRequest,
    RaftConfChange,
    RaftEntry,
    RaftSnapshot,
    RaftSnapshotMetadata,
    SnapshotFile,
)
from trioetcd.storage.etcd_files.replay import replay
from trioetcd.storage.etcd_files.v2_store import V2Snapshot, has_keys, newest_snapshot
from trioetcd.storage.machine import Committed, StateMachine
from trioetcd.storage.v2.request import V2Request

NEVER = "0001-01-01T00:00:00Z"


def node(index: int, value: str = "", children: dict[str, object] | None = None, end: str = NEVER) -> dict[str, object]:
    return {"CreatedIndex": index, "ModifiedIndex": index, "ExpireTime": end, "Value": value, "Children": children}


def state_with(keys: dict[str, object]) -> dict[str, object]:
    events = [{"action": "set", "node": {"key": "/1/a", "value": "ü", "modifiedIndex": 7, "createdIndex": 7}}]
    queue = {"Events": [None, *events, None], "Front": 1, "Size": 1}
    root = node(0, children={"0": node(0, children={}), "1": node(0, children=keys)})
    return {"Root": root, "CurrentIndex": 7, "WatcherHub": {"EventHistory": {"Queue": queue}}}


def write(path: Path, index: int) -> None:
    data = json.dumps(state_with({"a": node(index)})).encode()
    snapshot = encode(RaftSnapshot(data, RaftSnapshotMetadata(index, 2)))
    path.write_bytes(encode(SnapshotFile(google_crc32c.value(snapshot), snapshot)))


def test_a_snapshot_with_a_wrong_checksum_is_skipped(tmp_path: Path) -> None:
    write(tmp_path / "1.snap", 10)
    write(damaged := tmp_path / "2.snap", 20)
    damaged.write_bytes(damaged.read_bytes().replace(b'"a"', b'"c"'))
    assert newest_snapshot(tmp_path).index == 10


def test_the_newest_readable_snapshot_is_used(tmp_path: Path) -> None:
    assert newest_snapshot(tmp_path) == V2Snapshot(0, {})
    write(tmp_path / "1.snap", 10)
    write(tmp_path / "2.snap", 20)
    assert newest_snapshot(tmp_path).index == 20
    (tmp_path / "2.snap").write_bytes(b"?")
    assert newest_snapshot(tmp_path).index == 10


@pytest.mark.parametrize(
    ("end", "expires"),
    [
        (NEVER, 0),
        ("2026-12-24T01:36:27.52637063Z", 1_798_076_187_526_370_630),
        ("2026-12-24T03:36:27+02:00", 1_798_076_187_000_000_000),
    ],
)
def test_imported_expiration_times_keep_nanosecond_precision(end: str, expires: int) -> None:
    machine = StateMachine.open(engine=MemoryEngine())
    replay(machine, [], V2Snapshot(5, state_with({"a": node(7, "ü", end=end)})))
    file = machine.v2.find(b"/1/a")
    assert (file.value, file.modified, file.expires) == ("ü".encode(), 7, expires)


def test_wal_replay_skips_entries_that_the_v2_or_v3_store_has_already_applied() -> None:
    """The v2 store is replayed from its snapshot, which is older than the database."""

    def v2(index: int, value: bytes) -> RaftEntry:
        return RaftEntry(0, 1, index, b"\x08\x07" + encode(V2Request("PUT", b"/1/log", value)))

    machine = StateMachine.open(engine=MemoryEngine())
    machine.apply([Committed(index, 1, None) for index in range(1, 8)])
    put = encode(InternalRaftRequest(ID=9, put=m.PutRequest(b"k", b"v")))
    entries = [v2(5, b"old"), v2(6, b"2"), RaftEntry(0, 1, 7, put), RaftEntry(0, 1, 8, put), v2(9, b'{"3"}')]
    replay(machine, entries, V2Snapshot(5, state_with({"a": node(7, "1")})))
    assert has_keys(machine.v2)
    assert machine.v2.index == 9  # 7 in the snapshot
    assert machine.v2.find(b"/1/log").value == b'{"3"}'
    assert machine.store.revision == 2
    assert machine.applied.index == 9


def logged(index: int, request: V2Request) -> RaftEntry:
    return RaftEntry(0, 1, index, b"\x08\x07" + encode(request))


def test_one_logged_sync_expires_all_nodes_that_are_due() -> None:
    machine = StateMachine.open(engine=MemoryEngine())
    keys: dict[str, object] = {str(number): node(7, end="2026-01-01T00:00:00Z") for number in range(1001)}
    replay(machine, [logged(1, V2Request("SYNC", b"/", time=2**62))], V2Snapshot(0, state_with(keys)))
    assert not has_keys(machine.v2)


@pytest.mark.parametrize(("term", "is_renewed"), [(0, True), (1, False)], ids=["etcd 3.4", "etcd 3.5"])
def test_the_renewal_of_a_directory_is_replayed_only_if_etcd_accepted_it(term: int, is_renewed: bool) -> None:
    """Both releases log the request, and only 3.5 stores a term in its database."""
    machine = StateMachine.open(engine=MemoryEngine())
    machine.apply([Committed(1, term, None)])
    directory = node(7, children={"k": node(7, "v")}, end="2026-01-01T00:00:00Z")
    renewal = V2Request("PUT", b"/1/d", prev_exist=True, expiration=2**62, refresh=True)
    entries = [logged(2, renewal), logged(3, V2Request("SYNC", b"/", time=2**61))]
    replay(machine, entries, V2Snapshot(1, state_with({"d": directory})))
    assert has_keys(machine.v2) == is_renewed
    assert machine.v2.index == 8  # the renewal, or the expiry


def test_membership_changes_advance_the_v2_index_only_if_etcd_accepted_them() -> None:
    def change(kind: int, member: int, **context: object) -> RaftConfChange:
        return RaftConfChange(kind, json.dumps(context).encode(), member)

    add, remove, add_learner = 0, 1, 3
    steps: list[tuple[RaftConfChange | V2Request, int]] = [
        (change(add, 10, peerURLs=["a"]), 1),
        (V2Request("PUT", b"/0/members/a/attributes", b"{}"), 1),
        (change(add_learner, 11, peerURLs=["b"], isLearner=True), 1),
        (change(add_learner, 11, peerURLs=["c"], isLearner=True), 0),
        (change(add, 11, peerURLs=None, isPromote=True), 1),
        (change(add, 11, peerURLs=None, isPromote=True), 0),
        (change(add, 12, peerURLs=["b"]), 0),
        (change(remove, 11), 2),
        (V2Request("PUT", b"/0/members/b/attributes", b"{}"), 0),
    ]
    entries = [
        logged(index, step) if isinstance(step, V2Request) else RaftEntry(CONF_CHANGE, 1, index, encode(step))
        for index, (step, _) in enumerate(steps, 1)
    ]
    for count in range(2, len(steps) + 1):
        machine = StateMachine.open(engine=MemoryEngine())
        replay(machine, entries[:count], V2Snapshot(0, {}))
        assert machine.v2.index == sum(writes for _, writes in steps[:count]), steps[count - 1]
