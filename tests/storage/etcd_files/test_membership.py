"""A restore by etcd 3.4 leaves the former members in the database. Only Raft's configuration can rule them out."""

import json
from pathlib import Path

import google_crc32c
import pytest

from tests.storage.etcd_files.bolt_files import write
from tests.storage.etcd_files.log_writer import Log
from trioetcd.api.proto_codec import encode
from trioetcd.storage.etcd_files import raft_messages as r
from trioetcd.storage.etcd_files.membership import members_of
from trioetcd.storage.etcd_files.source import open_source

OWN, FORMER, OTHER = 1, 2, 3
ADD_NODE, ADD_LEARNER, CONF_CHANGE_V2 = 0, 3, 2
SNAPSHOT, APPLIED = 5, 7


def record(member: int) -> bytes:
    return json.dumps({"id": member, "peerURLs": [f"http://m{member}:2380"]}).encode()


def change(index: int, kind: int, member: int, term: int = 2) -> r.RaftEntry:
    return r.RaftEntry(r.CONF_CHANGE, term, index, encode(r.RaftConfChange(kind, record(member), member)))


def members(
    folder: Path,
    *,
    config=None,
    listed=(OWN, FORMER),
    special=(),
    indexes=range(1, 10),
    snapshot=(SNAPSHOT, 2),
    recorded=(SNAPSHOT, 2),
    applied=APPLIED,
):
    """Return the IDs found in a directory whose WAL has normal entries at `indexes`, except for `special`.

    `snapshot` is the index and term of the .snap file, and `recorded` those of the snapshot that the WAL mentions.
    """
    for name in ("snap", "wal"):
        (folder / name).mkdir()
    meta = [(b"consistent_index", applied.to_bytes(8)), (b"storageVersion", b"3.6.0")]  # which tolerates a gap
    write(folder / "snap/db", {b"members": [(b"%x" % one, record(one)) for one in listed], b"meta": meta})
    if snapshot:
        state = r.RaftConfState(**{"voters": [OWN]} if config is None else config)
        data = encode(r.RaftSnapshot(b"", r.RaftSnapshotMetadata(*snapshot, state)))
        file = r.SnapshotFile(google_crc32c.value(data), data)
        (folder / "snap/{1:016x}-{0:016x}.snap".format(*snapshot)).write_bytes(encode(file))
    log = Log(folder / "wal")
    log.record(1, r.WalMetadata(OWN, 9))
    log.record(5, r.WalSnapshot(*recorded))
    for index in indexes:
        log.record(2, next((one for one in special if one.Index == index), r.RaftEntry(0, 2, index)))
    log.record(3, r.RaftHardState(term=2, commit=applied))
    with open_source(folder) as source:
        return [member.id for member in members_of(source)]


@pytest.mark.parametrize(
    "special",
    [[], [change(8, r.UPDATE_NODE, OWN)], [change(6, r.REMOVE_NODE, FORMER)], [change(SNAPSHOT, ADD_NODE, FORMER)]],
    ids=["no change", "new peer URL", "rejected removal", "addition before the snapshot"],
)
def test_a_member_that_is_alone_in_its_configuration_has_no_peers(tmp_path: Path, special) -> None:
    assert members(tmp_path, special=special) == [OWN]


def test_an_id_may_use_all_64_bits(tmp_path: Path) -> None:
    large = (1 << 64) - 2
    assert members(tmp_path, config={"voters": [OWN, -2]}, listed=(OWN, FORMER, large)) == [OWN, large]


@pytest.mark.parametrize("role", ["voters", "learners", "voters_outgoing", "learners_next"])
def test_a_peer_counts_in_any_role(tmp_path: Path, role: str) -> None:
    config = {"voters": [OWN]} | {role: [OWN, OTHER]}
    assert members(tmp_path, config=config, listed=(OWN, FORMER, OTHER)) == [OWN, OTHER]


@pytest.mark.parametrize("kind", [ADD_NODE, ADD_LEARNER])
@pytest.mark.parametrize(("index", "listed"), [(6, (OWN, FORMER, OTHER)), (9, (OWN, FORMER))])
def test_a_peer_counts_once_its_addition_is_in_the_wal(tmp_path: Path, kind: int, index: int, listed) -> None:
    assert members(tmp_path, listed=listed, special=[change(index, kind, OTHER)]) == [OWN, OTHER]


def test_a_restored_member_that_campaigned_in_vain_has_its_peers(tmp_path: Path) -> None:
    """etcd 3.4 raises its term in each campaign. Its database lists only the former member, which had the same ID."""
    restore = [change(1, ADD_NODE, OWN, term=1), change(2, ADD_NODE, OTHER, term=1)]
    arguments = {"config": {"voters": [OWN, OTHER]}, "listed": [OWN], "special": restore, "indexes": [1, 2]}
    assert members(tmp_path, **arguments, snapshot=(2, 1), recorded=(2, 1), applied=2) == [OWN, OTHER]


DOUBTS = {
    "no configuration": {"config": {}},
    "no snapshot": {"snapshot": None},
    "a snapshot that the WAL does not mention": {"recorded": (1, 1)},
    "a snapshot of another term": {"recorded": (SNAPSHOT, 1)},
    "a peer that the database lacks": {"config": {"voters": [OWN, OTHER]}},
    "a removal that may be uncommitted": {
        "config": {"voters": [OWN, FORMER]},
        "special": [change(9, r.REMOVE_NODE, FORMER)],
    },
    "an unknown kind of change": {"special": [r.RaftEntry(CONF_CHANGE_V2, 2, 6)]},
    "a gap after the snapshot": {"indexes": [1, 2, 8, 9]},
    "a WAL that ends before the database": {"indexes": range(1, APPLIED)},
}


@pytest.mark.parametrize("doubt", DOUBTS)
def test_every_listed_member_counts_in_case_of(tmp_path: Path, doubt: str) -> None:
    assert members(tmp_path, **DOUBTS[doubt]) == [OWN, FORMER]
