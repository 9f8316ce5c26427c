"""A member's state survives a round trip through etcd's database format."""

from collections.abc import Sequence
from pathlib import Path
from types import SimpleNamespace

import pytest

from trioetcd.api import messages as m
from trioetcd.storage.engine import MemoryEngine
from trioetcd.storage.etcd_files.bolt_reader import BoltReader
from trioetcd.storage.etcd_files.bolt_writer import BoltWriter
from trioetcd.storage.etcd_files.source import SourceRefused, open_source
from trioetcd.storage.etcd_files.state import StateDamage, engine_pairs
from trioetcd.storage.etcd_files.state_writer import database_pages
from trioetcd.storage.etcd_files.summary import summarize_database
from trioetcd.storage.internal_ops import AlarmRaised
from trioetcd.storage.machine import Committed, StateMachine
from trioetcd.storage.members import Member
from trioetcd.storage.requests import Proposal, RaftRequest
from trioetcd.storage.v2.request import V2DirectoryUpdate, V2Request

REQUESTS: Sequence[object] = (
    m.LeaseGrantRequest(ID=7, TTL=60),
    m.LeaseGrantRequest(ID=-7, TTL=9_000_000_000),
    *(m.PutRequest(key=b"k%d" % (number % 90), value=bytes(number), lease=-7 * (number % 2)) for number in range(300)),
    m.PutRequest(key=b"k" * 200, value=bytes(20_000), lease=7),
    m.DeleteRangeRequest(key=b"k1", range_end=b"k3"),
    m.CompactionRequest(revision=150),
    V2Request(method="PUT", path=b"/1/a/b", value=b"v", expiration=5, time=1),
    V2Request(method="DELETE", path=b"/1/a/b", time=2),
    V2Request(method="POST", path=b"/1/queue", value="ü".encode(), time=3),
    # These refuse later writes. etcd's format does not record that an operator raised an alarm.
    AlarmRaised(member_id=2**63 + 5, alarm=int(m.AlarmType.NOSPACE)),
    AlarmRaised(member_id=4, alarm=int(m.AlarmType.CORRUPT)),
    m.AuthRoleAddRequest(name="röle"),
    m.AuthRoleGrantPermissionRequest(name="röle", perm=m.Permission(2, b"a", b"\0")),
    m.AuthUserAddRequest(name="ann", options=m.UserAddOptions(no_password=True)),
    m.AuthUserGrantRoleRequest(user="ann", role="röle"),
)


@pytest.fixture
def engine() -> MemoryEngine:
    engine = MemoryEngine()
    machine = StateMachine.open(engine=engine)
    proposals = [Proposal(number, (RaftRequest(op),)) for number, op in enumerate(REQUESTS)]
    machine.apply([Committed(number + 1, 3, one) for number, one in enumerate(proposals)])
    machine.store.compaction.run_slice(20)  # it continues after a restore
    return engine


def write(engine: MemoryEngine, path: Path) -> None:
    writer = BoltWriter()
    pages = list(database_pages(engine.range(b"", None), writer))
    path.write_bytes(b"".join((writer.meta_pages(), *pages)))


def test_member_state_round_trips_through_the_etcd_database_format(engine: MemoryEngine, tmp_path: Path) -> None:
    write(engine, tmp_path / "db")
    again = MemoryEngine()
    with BoltReader(tmp_path / "db") as database:
        pairs = list(engine_pairs(database))
    assert [key for key, _ in pairs] == sorted(key for key, _ in pairs)
    again.write(pairs)
    members = [Member(id=9, name="b", peer_urls=("http://b:1",))]
    machines = [StateMachine.open(engine=one) for one in (engine, again)]
    for machine in machines:
        assert machine.store.compaction.is_pending
        machine.regroup(members)
    assert list(again.range(b"", None)) == list(engine.range(b"", None))
    assert machines[1].digest() == machines[0].digest()


def test_a_restored_cluster_checks_again_that_its_members_can_renew_a_v2_directory(
    engine: MemoryEngine, tmp_path: Path
) -> None:
    """1.0.0 restores every v2 record, so the first upgraded member would otherwise trust its older peers."""
    machine = StateMachine.open(engine=engine)
    renewal = Proposal(1000, (RaftRequest(V2DirectoryUpdate(b"/1/queue", expiration=9, time=4)),))
    machine.apply([Committed(len(REQUESTS) + 1, 3, renewal)])
    write(engine, tmp_path / "db")
    again = MemoryEngine()
    with BoltReader(tmp_path / "db") as database:
        again.write(list(engine_pairs(database)))
    stores = [StateMachine.open(engine=one).v2 for one in (engine, again)]
    assert [(one.find(b"/1/queue").expires, one.has_updated_directory) for one in stores] == [(9, True), (9, False)]


def test_an_empty_state_is_written_as_a_valid_database(tmp_path: Path) -> None:
    write(MemoryEngine(), tmp_path / "db")
    with BoltReader(tmp_path / "db") as database:
        assert {b"key", b"lease", b"meta", b"authUsers"} <= set(database.buckets)
    assert summarize_database(tmp_path / "db")[1:3] == (0, 0)


def test_the_database_summary_reports_revision_live_key_count_size_and_version(
    engine: MemoryEngine, tmp_path: Path
) -> None:
    write(engine, tmp_path / "db")
    summary = summarize_database(tmp_path / "db")
    store = StateMachine.open(engine=engine).store
    assert summary[1:] == (store.revision, store.index.live_count, (tmp_path / "db").stat().st_size, "3.6.0")


@pytest.mark.parametrize(
    ("bucket", "key"),
    [(b"key", b"short"), (b"meta", b"finishedCompactRev"), (b"meta", b"term"), (b"auth", b"authRevision")],
)
def test_a_truncated_integer_field_is_reported_as_corruption(bucket: bytes, key: bytes) -> None:
    database = SimpleNamespace(items=lambda name: [(key, b"short")] if name == bucket else [])
    with pytest.raises(StateDamage, match="truncated"):
        list(engine_pairs(database))


def test_import_is_refused_if_a_corrupt_snapshot_file_could_lose_v2_keys(engine: MemoryEngine, tmp_path: Path) -> None:
    for name in ("snap", "wal"):
        (tmp_path / "member" / name).mkdir(parents=True)
    write(engine, tmp_path / "member/snap/db")
    (tmp_path / "member/snap/1.snap").write_bytes(b"?")
    (tmp_path / f"member/wal/{1:016x}-{100:016x}.wal").touch()
    with pytest.raises(SourceRefused, match="without the v2 keys"), open_source(tmp_path):
        pass
