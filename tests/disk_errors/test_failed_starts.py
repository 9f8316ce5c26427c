"""After any one failed query, a start has the right data, or names the error and succeeds when it is repeated."""

import errno
import json
import os
import shutil
import sys
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest
import trio
from click.testing import CliRunner

from tests.disk_errors.faults import Fault, check_each_fault, denied, each_error
from tests.disk_errors.members import KEYS, State, convert, is_explained, serve, write_keys
from tests.storage.etcd_files.log_writer import Log
from trioetcd.api import messages as m
from trioetcd.api.proto_codec import encode
from trioetcd.cli import main
from trioetcd.cli.member.serve import run_production_member
from trioetcd.config import StartRefused
from trioetcd.config.build import member_config
from trioetcd.config.layout import Layout
from trioetcd.config.sources import gather
from trioetcd.log import null_logger
from trioetcd.storage.disk.filesystem import OsFileSystem
from trioetcd.storage.disk.open_files import find_writer
from trioetcd.storage.engine import MemoryEngine
from trioetcd.storage.etcd_files.bolt_writer import BoltWriter
from trioetcd.storage.etcd_files.raft_messages import CONF_CHANGE, RaftConfChange, RaftEntry, RaftHardState, WalMetadata
from trioetcd.storage.etcd_files.state_writer import database_pages
from trioetcd.storage.machine import Committed, StateMachine
from trioetcd.storage.requests import Proposal, RaftRequest

Expected = tuple[State | str, dict[str, Any]]
"""The state that a start serves, or a part of its refusal; and its settings."""


def first_start(root: Path) -> Expected:
    return State({}), {}


def restart(root: Path) -> Expected:
    serve(root, write_keys)
    return State(KEYS), {}


def separate_wal(root: Path) -> Expected:
    serve(root, write_keys, wal_dir=root / "wal")
    return State(KEYS), {"wal_dir": root / "wal"}


def leftover_force_flag(root: Path) -> Expected:
    """A second force would remove the member that was added since."""
    serve(root, write_keys)
    addition = m.MemberAddRequest(peerURLs=["http://m1:2380"], isLearner=True)
    serve(root, lambda client: client.call(addition), force_new_cluster=True)
    return State(KEYS, member_count=2), {"force_new_cluster": True}


def stop_mark(root: Path) -> Expected:
    serve(root, write_keys)
    Layout(root / "data").stop_mark.write_text("1000\nit was replaced\n")
    return "it was replaced", {}


def unfinished_restore(root: Path) -> Expected:
    serve(root, write_keys)
    (root / "data" / "restore-in-progress").touch()
    return "did not finish", {}


def lost_wal(root: Path) -> Expected:
    serve(root, write_keys)
    shutil.rmtree(Layout(root / "data").wal)
    return "there is no write-ahead log", {}


def interrupted_swap(root: Path) -> Expected:
    layout = Layout(root / "data")
    serve(root)
    old = shutil.copytree(layout.database, root / "old")
    serve(root, write_keys)
    index = max(layout.snapshots.glob("*.snap")).stem.partition("-")[2]
    shutil.copytree(layout.database, layout.member / "db.snap-copy")
    layout.database.rename(layout.member / f"db.snap-{index}")
    old.rename(layout.database)
    return State(KEYS), {}


def conversion(root: Path, wal_dir: Path | None = None) -> Expected:
    """The directory is as `etcdutl snapshot restore` leaves it."""
    layout, engine, writer = Layout(root / "data", wal_dir), MemoryEngine(), BoltWriter()
    puts = tuple(RaftRequest(m.PutRequest(key=key, value=value)) for key, value in KEYS.items())
    StateMachine.open(engine=engine).apply([Committed(1, 1, Proposal(1, puts))])
    pages = list(database_pages(engine.range(b"", None), writer))
    for directory in (layout.snapshots, layout.wal):
        directory.mkdir(parents=True)
    (layout.snapshots / "db").write_bytes(b"".join((writer.meta_pages(), *pages)))
    member = json.dumps({"id": 7, "name": "m0", "peerURLs": ["http://m0:2380"]}).encode()
    log = Log(layout.wal)
    log.record(1, WalMetadata(NodeID=7, ClusterID=8))
    log.record(2, RaftEntry(Type=CONF_CHANGE, Term=1, Index=1, Data=encode(RaftConfChange(context=member, node_id=7))))
    log.record(3, RaftHardState(term=1, commit=1))
    return State(KEYS), {"wal_dir": wal_dir}


def conversion_with_separate_wal(root: Path) -> Expected:
    return conversion(root, root / "wal")


def interrupted_conversion(root: Path) -> Expected:
    """The member was killed after the commit point, when it had moved etcd's files."""
    expected, data = conversion(root), root / "data"
    serve(root)
    new = (data / "etcd-original").rename(data / "trioetcd-converted") / "new"
    new.mkdir()
    for name in ("member", "trioetcd-format"):
        (data / name).rename(new / name)
    return expected


STARTS = (
    first_start,
    restart,
    separate_wal,
    leftover_force_flag,
    stop_mark,
    unfinished_restore,
    lost_wal,
    interrupted_swap,
)


@each_error
@pytest.mark.parametrize("prepare", STARTS)
def test_a_start(root: Path, prepare, number: int) -> None:
    expected, settings = prepare(root)

    def is_right(outcome: State | str) -> bool:
        return expected in outcome if isinstance(expected, str) else outcome == expected

    def check(fault: Fault) -> None:
        with fault.armed():
            outcome = serve(root, **settings)
        assert is_right(outcome) or is_explained(outcome, fault), outcome
        assert is_right(outcome := serve(root, **settings)), f"after a retry: {outcome}"

    check_each_fault(root, number, check)


@each_error
@pytest.mark.parametrize("prepare", [conversion, conversion_with_separate_wal, interrupted_conversion])
def test_a_conversion(root: Path, prepare, number: int) -> None:
    expected, settings = prepare(root)

    def etcd_files(pattern: str) -> list[bytes]:
        files = [path for path in root.glob(pattern) if path.name == "db" or path.suffix == ".wal"]
        return sorted(
            path.read_bytes() for path in files if path.is_file() and "new" not in path.relative_to(root).parts
        )

    originals = etcd_files("**/*")
    assert len(originals) == 2

    def check(fault: Fault) -> None:
        with fault.armed():
            refusal = convert(root, **settings)
        assert refusal is None or is_explained(refusal, fault), refusal
        assert (outcome := serve(root, **settings)) == expected, outcome
        assert etcd_files("*/etcd-original/**/*") == originals

    check_each_fault(root, number, check)


@each_error
def test_a_pending_restore(root: Path, number: int) -> None:
    serve(root, write_keys)
    data, snapshot = str(root / "data"), str(root / "saved.snap")
    assert CliRunner().invoke(main, ["utl", "export", data, snapshot]).exit_code == 0
    serve(root, lambda client: client.put("later", "lost"))
    assert CliRunner().invoke(main, ["restore", snapshot, "--data-dir", data]).exit_code == 0

    def check(fault: Fault) -> None:
        with fault.armed():
            refusal = convert(root)
        assert refusal is None or is_explained(refusal, fault), refusal
        assert (outcome := serve(root)) == State(KEYS), outcome
        assert [one.name for one in root.glob("data/before-restore*")] == ["before-restore"]

    check_each_fault(root, number, check)


def test_a_database_of_another_user_is_not_reported_as_missing(root: Path) -> None:
    restart(root)
    with denied(Layout(root / "data").database):
        refusal = serve(root)
    assert ("Permission denied" in refusal, "chown -R" in refusal, "replace" in refusal) == (True, True, False), refusal
    assert serve(root) == State(KEYS)


@pytest.mark.parametrize("prepare", [separate_wal, conversion_with_separate_wal])
def test_unreadable_entries_of_others_do_not_stop_a_start(root: Path, prepare) -> None:
    expected, settings = prepare(root)
    layout = Layout(root / "data", root / "wal")
    volumes = [*filter(Path.exists, (layout.data_dir, layout.member, layout.database, layout.wal))]
    for volume in volumes:
        (volume / "lost+found").mkdir()
        (volume / "loop").symlink_to("loop")
    with denied(*(volume / "lost+found" for volume in volumes)):
        assert serve(root, **settings) == expected
    assert (layout.wal / "lost+found").is_dir()


@pytest.fixture
def run_member(monkeypatch: pytest.MonkeyPatch) -> AsyncMock:
    """Replace the member, in a process that cannot list its WAL directory."""
    monkeypatch.setattr(OsFileSystem, "list_directory", Mock(side_effect=OSError(errno.EIO, os.strerror(errno.EIO))))
    monkeypatch.setattr("trioetcd.nursery_server.run_member", member := AsyncMock())
    return member


def test_a_new_member_does_not_ignore_its_initial_cluster_after_a_failed_listing(
    root: Path, run_member: AsyncMock
) -> None:
    """An initialized member ignores an invalid value. A new one would then found a cluster of its own."""
    result = CliRunner().invoke(main, ["serve", f"--data-dir={root}", "--initial-cluster=no-url"])
    assert (result.exit_code, run_member.called) == (1, False)
    assert f"cannot read {root}/member/wal: Input/output error" in result.output


async def test_a_new_member_does_not_skip_its_discovery_after_a_failed_listing(
    root: Path, run_member: AsyncMock, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("trioetcd.startup.discovery.first_start.discover", AsyncMock())
    config = member_config(gather({"data-dir": str(root), "discovery-srv": "example.invalid"}, {}))
    with pytest.raises(StartRefused, match="Input/output error"):
        await run_production_member(config, log=null_logger(), stop=trio.Event(), task_status=trio.TASK_STATUS_IGNORED)
    assert not run_member.called


@pytest.mark.skipif(sys.platform != "linux", reason="a process without the lock is found through /proc")
def test_a_failed_query_does_not_hide_another_writer_of_the_wal(root: Path) -> None:
    with (segment := root / "0.wal").open("wb"):
        assert find_writer([segment]) == str(os.getpid())
        with Fault(root, 0, errno.EIO).armed(), pytest.raises(OSError, match="Input/output error"):
            find_writer([segment])
