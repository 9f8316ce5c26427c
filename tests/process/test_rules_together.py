"""Automatic compaction, `undo`, `trioetcd restore` and revoked watches, combined on real members."""

import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.harness.calls import wait_for
from tests.harness.servers import REPOSITORY, Server, cluster_of, lone_member, running
from tests.process.switching import run
from trioetcd.api import messages as m
from trioetcd.client import Compacted, PermissionDenied, blocking, put_op
from trioetcd.client.errors import NoSpace

pytestmark = [pytest.mark.process, pytest.mark.timeout(300)]

GAP = 1_000_000_000
QUOTA = "--quota-backend-bytes=2000000"
VALUE_BYTES = 50_000
"""The quota holds 39 such values."""
APP = {f"app/{number:02}".encode(): str(number).encode() for number in range(50)}


def connect(*members: Server, **options) -> blocking.Client:
    return blocking.connect([one.client_url for one in members], **options)


def wait_until(condition: Callable[[], object], what: str) -> None:
    wait_for(lambda: condition() or None, what, seconds_max=60, every=0.1)


def contents(client: blocking.Client, prefix: str) -> dict[bytes, bytes]:
    return {kv.key: kv.value for kv in client.get(prefix, prefix=True, serializable=True).kvs}


def is_compacted(client: blocking.Client, revision: int) -> bool:
    try:
        client.get("k", revision=revision, count_only=True, serializable=True)
    except Compacted:
        return True
    return False


def accepts(client: blocking.Client, key: str, size_bytes: int = 0) -> bool:
    try:
        client.put(key, bytes(size_bytes))
    except NoSpace:
        return False
    return True


def rewrite_until_compacted(client: blocking.Client, revision: int) -> None:
    """Add history until the member discards `revision` by itself. Then wait until it accepts writes."""

    def write() -> bool:
        accepts(client, "k", VALUE_BYTES)
        return is_compacted(client, revision)

    wait_until(write, "an automatic compaction")
    wait_until(lambda: accepts(client, "probe"), "the alarm to end")


def delete_app(client: blocking.Client) -> int:
    client.txn(success=[put_op(key, value) for key, value in APP.items()])
    return client.delete("app/", prefix=True).header.revision


def test_undo_works_after_an_automatic_compaction_of_older_history(tmp_path: Path) -> None:
    member = lone_member("trioetcd", tmp_path, extra=[QUOTA])
    with running(member), connect(member) as client:
        client.txn(success=[put_op(key, value) for key, value in APP.items()])
        for _ in range(33):  # below the usage that starts a compaction
            client.put("k", bytes(VALUE_BYTES))
        deletion = client.delete("app/", prefix=True).header.revision
        assert not is_compacted(client, 2)
        rewrite_until_compacted(client, 2)  # the revision that wrote the deleted values

        listed = run("history", "app/", "--prefix", "--deletions", f"--endpoints={member.client_url}")
        assert listed.stdout == f"{deletion}\t50 keys\tapp/00 to app/49\n"
        undone = run("undo", deletion, f"--endpoints={member.client_url}")
        assert undone.exit_code == 0, undone.output
        assert contents(client, "app/") == APP
    assert "compacted the oldest history" in member.log_path.read_text()


def test_undo_changes_nothing_after_an_automatic_compaction_of_its_deletion(tmp_path: Path) -> None:
    member = lone_member("trioetcd", tmp_path, extra=[QUOTA])
    with running(member), connect(member) as client:
        deletion = delete_app(client)
        rewrite_until_compacted(client, deletion - 1)
        before = client.get("k").header.revision

        undone = run("undo", deletion, f"--endpoints={member.client_url}")
        assert undone.exit_code == 1
        assert f"before revision {deletion} have been compacted; put them back from a backup" in undone.stderr
        assert contents(client, "app/") == {}
        assert client.get("k").header.revision == before


def test_undo_puts_back_all_keys_although_its_own_writes_fill_the_quota(tmp_path: Path) -> None:
    """The compaction that then makes space discards the deleted values, so the command cannot be repeated."""
    member = lone_member("trioetcd", tmp_path, extra=[QUOTA])
    with running(member), connect(member) as client:
        for start in range(0, 1200, 100):
            client.txn(success=[put_op(f"app/{number}", bytes(1000)) for number in range(start, start + 100)])
        deletion = client.delete("app/", prefix=True).header.revision
        undone = run("undo", deletion, f"--endpoints={member.client_url}")
        assert undone.exit_code == 0, undone.output
        assert len(contents(client, "app/")) == 1200


def save_full_store(members: list[Server], snapshot: Path) -> int:
    """Fill the quota with history until the alarm is active, and return the revision of the saved snapshot."""
    usual = [one.command for one in members]
    for member in members:
        member.command = [*member.command, "--compact-when-full=false"]
    with running(*members), connect(members[0]) as client:
        client.txn(success=[put_op(key, value) for key, value in APP.items()])
        while accepts(client, "k", VALUE_BYTES):
            pass
        revision = client.get("k").header.revision
        assert run("snapshot", "save", snapshot, f"--endpoints={members[0].client_url}").exit_code == 0
    for member, command in zip(members, usual, strict=True):
        member.command = command
    return revision


@contextmanager
def restored(members: list[Server], snapshot: Path) -> Iterator[blocking.Client]:
    """Unlike `running`, this does not wait for the members to be healthy, which an alarm prevents."""
    for member in members:
        left = run("restore", snapshot, "--data-dir", member.data_dir)
        assert left.exit_code == 0, left.output
    try:
        for member in members:
            member.spawn()
        with connect(*members, retry_seconds=60) as client:
            yield client
    finally:
        for member in members:
            member.kill()


def test_a_restored_full_store_compacts_itself_and_keeps_its_keys(tmp_path: Path) -> None:
    members, snapshot = cluster_of("trioetcd", tmp_path, count=3, extra=[QUOTA]), tmp_path / "full.snap"
    revision = save_full_store(members, snapshot)
    with restored(members, snapshot) as client:
        assert client.get("k").header.revision == revision + GAP
        wait_until(lambda: accepts(client, "k", VALUE_BYTES), "the alarm to end")
        assert contents(client, "app/") == APP
        assert is_compacted(client, 2)
        assert not is_compacted(client, revision - 10)


def test_a_full_store_compacts_itself_although_its_alarm_names_a_former_member(tmp_path: Path) -> None:
    former, member = (lone_member("trioetcd", tmp_path / name, extra=[QUOTA]) for name in ("former", "new"))
    save_full_store([former], snapshot := tmp_path / "full.snap")
    with running(member):
        pass
    with restored([member], snapshot) as client:
        client.get("k")
        wait_until(lambda: accepts(client, "k"), "the alarm to end")  # a large value would raise the member's own alarm
        assert contents(client, "app/") == APP


def test_a_store_that_stays_full_is_restored_above_its_first_restore(tmp_path: Path) -> None:
    member = lone_member("trioetcd", tmp_path, extra=[QUOTA, "--compact-when-full=false"])
    revision = save_full_store([member], snapshot := tmp_path / "full.snap")
    for gaps in (1, 2):  # the second gap goes through the log, during the alarm
        with restored([member], snapshot) as client:
            current = client.get("k").header.revision
            assert current == revision + gaps * GAP
            assert not accepts(client, "probe")
            if gaps == 2:
                client.compact(current - 10)  # as scripts do
                wait_until(lambda: accepts(client, "probe"), "the alarm to end")
                assert contents(client, "app/") == APP


@contextmanager
def following(source: Server, standby: Server) -> Iterator[subprocess.Popen[bytes]]:
    """Run the replicator as the source's user `copier`. Its output is in `follow.log`."""
    command = [sys.executable, "-m", "trioetcd", "standby", "follow", f"--endpoints={standby.client_url}"]
    command += [f"--source-endpoints={source.client_url}", "--user=root:pw", "--source-user=copier:pw"]
    with (
        (standby.directory / "follow.log").open("w") as log,
        subprocess.Popen(command, stderr=log, cwd=REPOSITORY) as replicator,
    ):
        try:
            yield replicator
        finally:
            replicator.kill()


def test_a_revocation_on_the_source_cancels_only_the_watches_concerned_on_both_clusters(tmp_path: Path) -> None:
    source = lone_member("trioetcd", tmp_path / "source", extra=["--bcrypt-cost=4"])
    standby, snapshot = lone_member("trioetcd", tmp_path / "standby"), tmp_path / "source.snap"
    with running(source), connect(source, credentials=("root", "pw")) as root:
        root.call(m.AuthRoleAddRequest(name="app"))
        for name in (b"kept", b"lost"):
            permission = m.Permission(permType=m.PermissionType.READ, key=name)
            root.call(m.AuthRoleGrantPermissionRequest(name="app", perm=permission))
        for user, role in (("root", "root"), ("copier", "root"), ("app", "app")):
            root.call(m.AuthUserAddRequest(name=user, password="pw"))
            root.call(m.AuthUserGrantRoleRequest(user=user, role=role))
        root.call(m.AuthEnableRequest())
        assert run("snapshot", "save", snapshot, f"--endpoints={source.client_url}", "--user=root:pw").exit_code == 0
        flags = [flag for flag in standby.command if flag.startswith(("--name", "--data-dir", "--initial-"))]
        assert run("standby", "init", snapshot, *flags).exit_code == 0

        with (
            running(standby),
            connect(standby, credentials=("root", "pw")) as copy,
            connect(source, credentials=("app", "pw")) as source_app,
            connect(standby, credentials=("app", "pw")) as standby_app,
            source_app.watch("kept") as source_kept,
            source_app.watch("lost") as source_lost,
            standby_app.watch("kept") as standby_kept,
            standby_app.watch("lost") as standby_lost,
        ):
            with following(source, standby) as replicator:
                root.put("lost", "public")
                assert next(source_lost).kv.value == next(standby_lost).kv.value == b"public"

                root.call(m.AuthRoleRevokePermissionRequest(role="app", key=b"lost"))
                for watch in (source_lost, standby_lost):
                    with pytest.raises(PermissionDenied):
                        next(watch)
                root.put("kept", "1")
                assert next(source_kept).kv.value == next(standby_kept).kv.value == b"1"

                root.call(m.AuthUserRevokeRoleRequest(name="copier", role="root"))
                root.put("kept", "2")
                assert replicator.wait(60) > 0
            assert "permission denied" in (standby.directory / "follow.log").read_text()
            assert contents(copy, "kept") == {b"kept": b"1"}

            root.call(m.AuthUserGrantRoleRequest(user="copier", role="root"))
            with following(source, standby):
                assert next(source_kept).kv.value == next(standby_kept).kv.value == b"2"
                assert copy.call(m.HashKVRequest()).hash == root.call(m.HashKVRequest()).hash
