"""Switching between a real etcd and trioetcd loses no acknowledged write."""

import fcntl
import json
import os
import re
import shutil
import subprocess
import sys
from contextlib import ExitStack, suppress
from itertools import count
from pathlib import Path
from typing import Any

import pytest

from tests.harness.calls import wait_for
from tests.harness.programs import program
from tests.harness.servers import REPOSITORY, Server, cluster_of, lone_member, running
from tests.process.client import b64, call, everything, put
from tests.process.snapshots import save
from tests.process.switching import run, switched
from tests.third_party.etcdctl import released_etcdctl
from trioetcd.api import messages as m
from trioetcd.cli.files.stopped import stopped_member
from trioetcd.client import blocking
from trioetcd.config import MemberConfig, StartRefused
from trioetcd.log import null_logger
from trioetcd.startup.exchanging import convert_in_place
from trioetcd.startup.restore.importing import import_source
from trioetcd.storage.disk.filesystem import OsFileSystem

pytestmark = pytest.mark.process

each_etcd = pytest.mark.parametrize("kind", ["etcd", "newest-etcd"])

WAL_ONLY = ["--backend-batch-interval=1h"]
"""Keeps recent writes out of etcd's database, so that only its WAL has them after a kill."""


def restore_flags(server: Server) -> list[str]:
    return [flag for flag in server.command if flag.startswith(("--name=", "--data-dir=", "--wal-dir=", "--initial-"))]


def etcdutl(kind: str, *args: object) -> bytes:
    path = program("etcdutl") if kind == "newest-etcd" else released_etcdctl().with_name("etcdutl")
    return subprocess.run([path, *map(str, args)], check=True, capture_output=True).stdout


def failed_start(server: Server) -> str:
    done = subprocess.run(server.command, capture_output=True, text=True, timeout=60, cwd=REPOSITORY, check=False)
    assert done.returncode
    return done.stderr


def files(directory: Path) -> dict[Path, tuple[int, int]]:
    found = {path.relative_to(directory): path.stat() for path in directory.rglob("*") if path.is_file()}
    return {path: (status.st_size, status.st_mtime_ns) for path, status in found.items()}


@each_etcd
def test_etcd_fails_to_start_on_a_trioetcd_data_dir_and_leaves_it_unchanged(kind: str, tmp_path: Path) -> None:
    member = lone_member("trioetcd", tmp_path)
    with running(member):
        put(member, "a", "1")
    before = files(member.data_dir)
    failed_start(switched(member, kind))
    assert files(member.data_dir) == before


def test_a_wal_truncated_by_etcd_is_recovered_by_the_command_that_the_startup_error_suggests(tmp_path: Path) -> None:
    member = lone_member("trioetcd", tmp_path / "with space")
    with running(member):
        put(member, "a", "1")
    (member.data_dir / "proxy").rmdir()  # as version 0.2.0 left the directory
    failed_start(switched(member, "newest-etcd"))
    (command,) = re.findall(r"^    (mv .*\.wal\.broken.*)", failed_start(member), re.MULTILINE)
    assert command in run("check", member.data_dir).output
    assert "belongs to trioetcd" in run("utl", "import", member.data_dir, "--data-dir", tmp_path / "new").output
    subprocess.run(command, shell=True, check=True)
    with running(member):
        assert everything(member) == (2, {"a": ("1", 2)})
    assert (member.data_dir / "proxy").is_dir()


def enable_auth(etcd: Server) -> None:
    call(etcd, "/v3/auth/user/add", {"name": "root", "password": "root"})
    call(etcd, "/v3/auth/user/grant", {"user": "root", "role": "root"})
    call(etcd, "/v3/auth/enable", {})


def keys_as_root(server: Server) -> list[m.KeyValue]:
    with blocking.connect([f"127.0.0.1:{server.client_port}"], credentials=("root", "root")) as client:
        return client.get("", prefix=True).kvs


def test_import_keeps_a_key_whose_lease_was_granted_without_an_auth_token(tmp_path: Path) -> None:
    etcd, member = lone_member("etcd", tmp_path / "etcd", extra=WAL_ONLY), lone_member("trioetcd", tmp_path)
    with running(etcd):
        enable_auth(etcd)
        call(etcd, "/v3/lease/grant", {"ID": "7", "TTL": "1000"})
        with blocking.connect([f"127.0.0.1:{etcd.client_port}"], credentials=("root", "root")) as client:
            client.put("leased", "1", lease=7)
        with pytest.raises(RuntimeError, match="user name is empty"):
            put(etcd, "rejected", "1")
        etcd.kill_after_wal_writes()
    assert run("utl", "import", etcd.data_dir, *restore_flags(member)).exit_code == 0
    with running(member):
        assert [(kv.key, kv.lease) for kv in keys_as_root(member)] == [(b"leased", 7)]


def test_import_rejects_wal_entries_whose_effect_depends_on_the_etcd_patch_version(tmp_path: Path) -> None:
    etcd, member = lone_member("etcd", tmp_path / "etcd", extra=WAL_ONLY), lone_member("trioetcd", tmp_path)
    with running(etcd):
        enable_auth(etcd)
        nested = {"request_txn": {"success": [{"request_put": {"key": b64("nested")}}]}}
        call(etcd, "/v3/kv/txn", {"success": [nested]})
        etcd.kill_after_wal_writes()
    result = run("utl", "import", etcd.data_dir, *restore_flags(member))
    assert (result.exit_code, "stop it with SIGTERM" in result.output) == (1, True)
    with running(etcd):
        expected = keys_as_root(etcd)
    assert run("utl", "import", etcd.data_dir, *restore_flags(member)).exit_code == 0
    with running(member):
        assert keys_as_root(member) == expected != []


def test_import_and_export_use_the_most_up_to_date_of_several_data_dirs(tmp_path: Path) -> None:
    old, new = cluster_of("etcd", tmp_path / "old", count=3), lone_member("trioetcd", tmp_path)
    with running(*old):
        old[0].stop()
        put(old[1], "missed by the first member", "1")
    assert run("utl", "import", old[0].data_dir, old[1].data_dir, *restore_flags(new)).exit_code == 0
    stale = shutil.copytree(new.data_dir, tmp_path / "stale")
    with running(new):
        assert put(new, "missed by the copy", "1") == 3
    assert run("utl", "export", stale, new.data_dir, tmp_path / "back").exit_code == 0
    assert json.loads(run("utl", "snapshot", "status", tmp_path / "back", "-w=json").output)["totalKey"] == 2


def test_restoring_with_bump_revision_gives_the_same_revision_and_hashes_as_etcd(tmp_path: Path) -> None:
    source = lone_member("newest-etcd", tmp_path / "source")
    with running(source):
        put(source, "a", "1")
        save(source, tmp_path / "snap")
    restore = ("snapshot", "restore", tmp_path / "snap", "--bump-revision=1000000", "--mark-compacted")
    etcd = lone_member("newest-etcd", tmp_path / "etcd")
    restored, imported = (lone_member("trioetcd", tmp_path / name) for name in ("restored", "imported"))
    etcdutl(etcd.kind, *restore, *restore_flags(etcd))
    assert run("utl", *restore, *restore_flags(restored)).exit_code == 0
    assert run("utl", "import", etcd.data_dir, *restore_flags(imported)).exit_code == 0

    def observe(server: Server) -> list[object]:
        save(server, server.directory / "saved")
        status = json.loads(etcdutl(etcd.kind, "snapshot", "status", server.directory / "saved", "-w=json"))
        assert status["revision"] == 1_000_002
        assert server is etcd or status["version"] == "3.6.0"
        revision = put(server, "b", "1")
        with (
            blocking.connect([f"127.0.0.1:{server.client_port}"]) as client,
            client.watch("", prefix=True, start_revision=1_000_002) as watch,
        ):
            first = next(iter(watch)).kv
        before = call(server, "/v3/maintenance/hashkv", {})["hash"]
        put(server, "c", "1")
        call(server, "/v3/kv/compaction", {"revision": revision, "physical": True})
        return [first, before, call(server, "/v3/maintenance/hashkv", {})["hash"], everything(server)]

    with running(etcd, restored, imported):
        assert observe(etcd) == observe(restored) == observe(imported)


# -- conversion in place


def identity(server: Server) -> tuple[object, ...]:
    listed = call(server, "/v3/cluster/member/list", {})
    return listed["header"]["cluster_id"], listed["header"]["member_id"], listed["members"]


@each_etcd
def test_a_single_member_data_dir_is_converted_and_etcd_can_run_on_the_saved_original(
    kind: str, tmp_path: Path
) -> None:
    etcd = lone_member(kind, tmp_path, extra=WAL_ONLY)
    member = switched(etcd, "trioetcd")
    member.command = [*member.command, "--initial-cluster-token=ignored", "--initial-cluster-state=existing"]
    with running(etcd):
        assert "is in use" in failed_start(member)
        put(etcd, "a", "1")
        before = everything(etcd), identity(etcd)
        etcd.kill_after_wal_writes()
    with running(member):
        assert (everything(member), identity(member)) == before
        put(member, "b", "2")
    failed_start(etcd)
    etcd.command = [*etcd.command, f"--data-dir={etcd.data_dir / 'etcd-original'}"]
    with running(etcd):
        assert (everything(etcd), identity(etcd)) == before


@each_etcd
def test_data_dirs_restored_by_etcdutl_are_converted_at_startup(kind: str, tmp_path: Path) -> None:
    source = lone_member(kind, tmp_path / "source")
    with running(source):
        put(source, "a", "1")
        save(source, tmp_path / "snap")
    members = cluster_of("trioetcd", tmp_path, count=3)
    for member in members:
        etcdutl(kind, "snapshot", "restore", tmp_path / "snap", *restore_flags(member))
        member.command = [flag for flag in member.command if not flag.startswith("--initial-cluster=")]
    with running(*members):
        assert [put(member, member.name, "1") for member in members] == [3, 4, 5]
        assert set(everything(members[2])[1]) == {"a", "m1", "m2", "m3"}


@each_etcd
def test_converting_a_data_dir_from_a_multi_member_cluster_requires_force_new_cluster(
    kind: str, tmp_path: Path
) -> None:
    cluster = cluster_of(kind, tmp_path, count=2, extra=WAL_ONLY)
    with running(*cluster):
        put(cluster[0], "a", "1")
        for server in cluster:
            server.kill()
    member = switched(cluster[0], "trioetcd")
    before = files(member.data_dir / "member")
    assert re.search("cluster of 2 members.*trioetcd utl import", failed_start(member))
    assert files(member.data_dir / "member") == before
    assert not (member.data_dir / "proxy").exists()
    member.command = [*member.command, "--force-new-cluster"]
    with running(member):
        assert put(member, "b", "1") == 1_000_000_003  # the other member may have had more writes


@each_etcd
def test_data_dir_conversion_is_aborted_if_etcd_starts_concurrently(
    kind: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A service manager restarts etcd, which waits for the lock on its database and then accepts writes."""
    etcd = lone_member(kind, tmp_path)
    with running(etcd):
        put(etcd, "a", "1")
    config, snap = MemberConfig(data_dir=etcd.data_dir), etcd.data_dir / "member" / "snap"

    def start_etcd_and_import(*args: Any, **options: Any) -> None:
        before = snap.stat().st_mtime_ns
        etcd.spawn()
        stack.callback(etcd.stop)
        wait_for(lambda: snap.stat().st_mtime_ns != before or None, "etcd to open its database", seconds_max=60)
        import_source(*args, **options)

    with ExitStack() as stack, monkeypatch.context() as patch:
        patch.setattr("trioetcd.startup.restore.in_place.import_source", start_etcd_and_import)
        with pytest.raises(StartRefused, match="etcd was started"):
            convert_in_place(config, OsFileSystem(), null_logger())
        etcd.wait_ready()
        put(etcd, "b", "2")
    with running(member := switched(etcd, "trioetcd")):
        assert set(everything(member)[1]) == {"a", "b"}


class Crash(BaseException):
    pass


class CrashingFileSystem(OsFileSystem):
    """Crashes at a directory sync, which follows every step of a conversion."""

    def __init__(self, syncs: int) -> None:
        self.syncs = syncs

    def sync_directory(self, path: Path, /) -> None:
        self.syncs -= 1
        if self.syncs < 0:
            raise Crash


@pytest.fixture(scope="module")
def killed_etcd(tmp_path_factory: pytest.TempPathFactory) -> Path:
    etcd = lone_member("etcd", tmp_path_factory.mktemp("killed"), extra=WAL_ONLY)
    with running(etcd):
        put(etcd, "a", "1")
        etcd.kill_after_wal_writes()
    for path in (etcd.data_dir / "member" / "wal").iterdir():
        os.truncate(path, 65536)  # the rest is preallocated space
    return etcd.data_dir


def assert_converted(config: MemberConfig) -> None:
    member = stopped_member(config.data_dir, config.wal_dir)
    with member.held(), member.open_newest_state() as machine:
        assert machine.store.get(b"a").value == b"1"


@pytest.mark.parametrize("separate_wal", [False, True])
def test_data_dir_conversion_recovers_from_a_crash_at_any_step(
    killed_etcd: Path, tmp_path: Path, separate_wal: bool
) -> None:
    root = tmp_path / "root"
    config = MemberConfig(data_dir=root / "data", wal_dir=root / "wal" if separate_wal else None)
    for step in count():
        shutil.copytree(killed_etcd, config.data_dir)
        (config.data_dir / "member" / "wal").rename(config.wal_directory)
        before = files(config.data_dir / "member"), files(config.wal_directory)
        crashing = CrashingFileSystem(step)
        with suppress(Crash):
            convert_in_place(config, crashing, null_logger())
        assert (config.data_dir / "proxy").exists(), (
            "the `proxy` marker must exist, to keep etcd from starting on a half-converted data dir"
        )
        convert_in_place(config, OsFileSystem(), null_logger())
        assert_converted(config)
        original = config.data_dir / "etcd-original" / "member"
        assert (files(original), files(root / "wal" / "etcd-original" if separate_wal else original / "wal")) == before
        assert not list(root.rglob("trioetcd-convert*"))
        shutil.rmtree(root)
        if crashing.syncs >= 0:
            break
    assert step > 10


def test_data_dir_conversion_holds_the_etcd_database_lock_until_the_wal_is_moved(
    killed_etcd: Path, tmp_path: Path
) -> None:
    """Otherwise an etcd that is already past its check of the directory could accept writes into the original files."""
    data_dir, checked = shutil.copytree(killed_etcd, tmp_path / "data"), []

    class Probing(OsFileSystem):
        def rename(self, source: Path, target: Path, /) -> None:
            if target.parent.name == "trioetcd-converted":
                with (source / "snap" / "db").open("rb") as database, pytest.raises(BlockingIOError):
                    fcntl.flock(database, fcntl.LOCK_EX | fcntl.LOCK_NB)
                checked.append(source)
            super().rename(source, target)

    convert_in_place(MemberConfig(data_dir=data_dir), Probing(), null_logger())
    assert checked == [data_dir / "member"]


@pytest.mark.skipif(sys.platform != "linux", reason="a process without the lock is found through /proc")
def test_converting_a_copy_does_not_take_the_wal_of_the_running_original(killed_etcd: Path, tmp_path: Path) -> None:
    data_dir = shutil.copytree(killed_etcd, tmp_path / "copy")
    wal_dir = (data_dir / "member" / "wal").rename(tmp_path / "wal")
    before = files(wal_dir)
    with next(wal_dir.glob("*.wal")).open("r+b"), pytest.raises(StartRefused, match=f"in use by process {os.getpid()}"):
        convert_in_place(MemberConfig(data_dir=data_dir, wal_dir=wal_dir), OsFileSystem(), null_logger())
    assert files(wal_dir) == before


def test_a_data_dir_is_converted_again_after_its_member_subdirectory_is_replaced(
    killed_etcd: Path, tmp_path: Path
) -> None:
    config = MemberConfig(data_dir=tmp_path)
    for _ in range(2):
        shutil.copytree(killed_etcd / "member", tmp_path / "member")
        convert_in_place(config, OsFileSystem(), null_logger())
        assert_converted(config)
        shutil.rmtree(tmp_path / "member")
    assert files(tmp_path / "etcd-original") == files(tmp_path / "etcd-original.1") == files(killed_etcd)


def test_import_reports_an_error_for_an_empty_etcd_wal_segment(killed_etcd: Path, tmp_path: Path) -> None:
    (segment,) = shutil.copytree(killed_etcd, tmp_path / "etcd").glob("member/wal/*.wal")
    segment.write_bytes(b"")
    assert "is empty" in run("utl", "import", tmp_path / "etcd", "--data-dir", tmp_path / "new").output
