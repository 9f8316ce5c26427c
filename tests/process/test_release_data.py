"""The data directories and snapshots that each release wrote open whole, on real members."""

from contextlib import closing

import pytest

from tests.compatibility.frozen.archive import HOLDERS, thaw
from tests.compatibility.frozen.members import LAGGING_FLAGS, contents, directory_flags, portable
from tests.harness.releases import releases_since
from tests.harness.servers import lone_member, running, trioetcd_command
from tests.memory.filling import under
from tests.process.client import call, everything, put
from tests.process.operating import history, run, state_hash
from tests.process.progress import wait_until
from tests.process.stored_data import call_v2, v2_directory
from tests.process.upgrading import start_as
from trioetcd.storage.engine import LevelEngine
from trioetcd.storage.engine.leveldb_files import CURRENT, TALLIED
from trioetcd.storage.large_deletions import read_mark

pytestmark = pytest.mark.process


def assert_snapshot_restores(folder, expected):
    restored = lone_member("trioetcd", folder / "restored")
    run("utl", "snapshot", "restore", folder / "saved", *directory_flags(restored))
    with running(restored):
        assert contents(restored) == expected["contents"]


@pytest.mark.parametrize("release", HOLDERS["member"])
@pytest.mark.always
def test_a_killed_member_and_its_snapshot_keep_all_data_in_an_upgrade(tmp_path, release):
    expected = thaw(release, "member", tmp_path).expected
    (server,) = portable(tmp_path, extra=["--snapshot-count=20"])
    if release in releases_since("2.0.0"):  # so its count of records is checked, and not rebuilt
        database = server.data_dir / "member/db"
        assert (database / TALLIED).read_bytes() == (database / CURRENT).read_bytes()
    with running(server):
        assert (contents(server), everything(server)[0]) == (expected["contents"], expected["revision"])
    assert_snapshot_restores(tmp_path, expected)


@pytest.mark.parametrize("release", HOLDERS["cluster"])
def test_a_stopped_cluster_of_any_release_is_upgraded_at_once(tmp_path, release):
    """One member lags, and catches up from the segments that the earlier release wrote."""
    expected = thaw(release, "cluster", tmp_path).expected
    behind, *others = servers = portable(tmp_path, count=3, extra=LAGGING_FLAGS)
    with running(*others):
        try:
            start_as(behind, trioetcd_command())
            assert [contents(one) for one in servers] == [expected["contents"]] * 3
            assert [everything(one)[0] for one in servers] == [expected["revision"]] * 3
            wait_until("an identity", lambda: all(history(one).origin for one in servers))
            wait_until("equal hashes", lambda: len({state_hash(one) for one in servers}) == 1)
            assert len(everything(behind)[1]) == 79
        finally:
            behind.kill()
    assert '"applied snapshot"' not in behind.log_path.read_text()
    assert any("sending entries from the WAL" in server.log_path.read_text() for server in others)
    assert_snapshot_restores(tmp_path, expected)


@pytest.mark.parametrize("release", HOLDERS["v2_directory"])
def test_a_renewed_v2_directory_survives_an_upgrade(tmp_path, release):
    renewed, offset = thaw(release, "v2_directory", tmp_path)
    (server,) = portable(tmp_path, extra=["--enable-v2"], clock_offset_seconds=offset)
    with running(server):
        assert v2_directory(server) == renewed
        assert call_v2(server, "PUT", "d?ttl=3000&prevExist=true&dir=true")[0] == 200
        assert v2_directory(server)["expiration"] > renewed["expiration"]


@pytest.mark.parametrize("release", HOLDERS["partial_deletion"])
def test_a_deletion_that_was_killed_between_its_parts_is_completed(tmp_path, release):
    expected = thaw(release, "partial_deletion", tmp_path / "started").expected
    thaw(release, "partial_deletion", tmp_path / "inspected")
    with closing(LevelEngine.open(tmp_path / "inspected/m1/member/db", create=False)) as engine:
        assert read_mark(engine)
    (server,) = portable(tmp_path / "started")
    with running(server):
        assert put(server, "new", "v") == expected["revision"] + 2
        assert everything(server)[1].keys() == {"kept", "new"}
        before = {**under(b"jobs/"), "count_only": True, "revision": expected["revision"]}
        assert int(call(server, "/v3/kv/range", before)["count"]) == expected["count"]


@pytest.mark.parametrize("release", HOLDERS["pending_restore"])
@pytest.mark.always
def test_a_pending_restore_is_completed_once(tmp_path, release):
    thaw(release, "pending_restore", tmp_path)
    (server,) = portable(tmp_path)
    for revision in (1_000_000_003, 1_000_000_004):
        with running(server):
            assert put(server, "b", "new") == revision
            assert everything(server)[1]["a"] == ("saved", 2)
