"""Writes the data directories and snapshots of real members. Each writer returns the values that they must contain."""

import shutil
import signal
import subprocess
import sys
from contextlib import suppress

from tests.compatibility.frozen.members import (
    LAGGING_FLAGS,
    LEASE,
    contents,
    directory_flags,
    portable,
    quota_flag,
)
from tests.harness.calls import wait_for
from tests.harness.servers import REPOSITORY, running
from tests.memory.deletion import KILLED_AT_WRITE
from tests.memory.filling import puts, under, write
from tests.process import stored_data
from tests.process.client import b64, call, everything, put
from tests.process.operating import run
from trioetcd.client import blocking

_EMBEDDED_AT = 1_800_000_000.0


def _fill(server):
    call(server, "/v3/lease/grant", {**LEASE, "TTL": 3600})
    call(server, "/v3/kv/put", {"key": b64("leased"), "value": b64("v"), "lease": LEASE["ID"]})
    call(server, "/v3/auth/role/add", {"name": "reader"})
    call(server, "/v3/auth/role/grant", {"name": "reader", "perm": {"key": b64("a"), "range_end": b64("b")}})
    call(server, "/v3/auth/user/add", {"name": "ada", "options": {"no_password": True}})
    call(server, "/v3/auth/user/grant", {"user": "ada", "role": "reader"})
    for number in range(40):
        put(server, f"key{number % 25}", str(number) * 1000)
    call(server, "/v3/kv/compaction", {"revision": 10})
    call(server, "/v3/kv/deleterange", {"key": b64("key1"), "range_end": b64("key2")})


def _save(server, snapshot):
    run("snapshot", "save", snapshot, f"--endpoints={server.client_url}")  # the member writes its content


def _save_and_kill(servers):
    expected = {"contents": contents(servers[0]), "revision": everything(servers[0])[0]}
    _save(servers[0], servers[0].directory / "saved")
    for server in servers:
        server.kill()
    return expected


def member(release, folder):
    servers = release.members(folder, extra=["--snapshot-count=20"])
    with running(*servers):
        _fill(servers[0])
        return _save_and_kill(servers)


def cluster(release, folder):
    """The first member has stopped earlier, and needs entries that the others have only in their WALs."""
    behind, *others = servers = release.members(folder, count=3, extra=LAGGING_FLAGS)
    with running(*servers):
        _fill(behind)
        for number in range(4):
            put(behind, f"ballast{number}", 500_000 * "x")
        assert behind.stop() == 0
        for number in range(60):
            put(others[0], f"missed{number}", 10_000 * "x")
        return _save_and_kill(others)


def near_quota(release, folder):
    (server,) = release.members(folder, extra=[quota_flag(release.version)])
    with running(server):
        for number in range(40):
            stored_data.put_large(server, number)
            if number % 10 == 9:
                stored_data.defragment(server)
        return stored_data.read_all(server)


def split_keys(release, folder):
    stored_data.compact_deleted_keys_during_a_backup(*release.members(folder))


def _wal_flags(folder):
    return [f"--wal-dir={folder / 'wal'}"]


def _put(server):
    with running(server):
        put(server, "k", "v")


def _restore(release, folder):
    (server,) = release.members(folder, extra=_wal_flags(folder))
    snapshot = stored_data.save_and_delete(server)
    shutil.rmtree(folder / "wal")
    release.run("utl", "snapshot", "restore", snapshot, *directory_flags(server))
    snapshot.unlink()
    return server


def restored(release, folder):
    _restore(release, folder)


def restored_over_old_log(release, folder):
    (server,) = release.members(folder, extra=_wal_flags(folder))
    *flags, _ = directory_flags(server)  # --wal-dir is forgotten
    release.run("utl", "snapshot", "restore", stored_data.save_and_delete(server), *flags)
    _put(server)


def forced(release, folder):
    server = _restore(release, folder)
    server.command = [*server.command, "--force-new-cluster"]
    _put(server)


def converted(release, folder):
    (server,) = portable(folder, kind="etcd", extra=_wal_flags(folder))
    _put(server)
    server.use_program(release.serve)
    _put(server)


def resynced(release, folder):
    (server,) = release.members(folder, extra=_wal_flags(folder))
    (source,) = release.members(folder / "source", first_port=11)
    snapshot = source.directory / "source.snap"
    with running(source), blocking.connect([source.client_url]) as client:
        client.put("common", "v")
        release.run("snapshot", "save", snapshot, f"--endpoints={source.client_url}")
        release.run("standby", "init", snapshot, *directory_flags(server))
        client.put("k", "missed")
        client.put("k", "v")
        client.compact(client.put("last", "v").header.revision, physical=True)
        follow = ["standby", "follow", f"--endpoints={server.client_url}", f"--source-endpoints={source.client_url}"]
        with (
            running(server),
            blocking.connect([server.client_url]) as copy,
            subprocess.Popen([*release.serve[:-1], *follow]) as replicator,
        ):
            try:
                wait_for(lambda: copy.get("last", serializable=True).count or None, "the resync", seconds_max=90)
            finally:
                replicator.kill()
    shutil.rmtree(source.directory)


def v2_directory(release, folder):
    (server,) = release.members(folder, extra=["--enable-v2"])
    with running(server):
        for target in ("d?dir=true&ttl=1000", "d/a?value=1"):
            assert stored_data.call_v2(server, "PUT", target)[0] == 201
        created = stored_data.v2_directory(server)
        assert stored_data.call_v2(server, "PUT", "d?ttl=2000&prevExist=true&refresh=true")[0] == 200
        renewed = stored_data.v2_directory(server)
        assert renewed["expiration"] > created["expiration"]
        server.kill()
    return renewed


def partial_deletion(release, folder):
    """The member is killed after it has written the first part of a large deletion."""
    (server,) = portable(folder)
    script = f"import sys; sys.path.insert(0, {str(release.tree)!r}){KILLED_AT_WRITE.format(number=1)}"
    if release.version == "2.0.0":
        script = script.replace("large_deletions", "machine").replace("DeletionWriter", "StateMachine")
    server.use_program([sys.executable, "-c", script, "serve"])
    with running(server):
        count = write(server, puts(b"jobs/", range(4000), key_bytes=1000))
        revision = put(server, "kept", "v")
        with suppress(OSError):  # the response may come before the kill or not
            call(server, "/v3/kv/deleterange", under(b"jobs/"))
        assert wait_for(server.exit_code, "the kill", seconds_max=60) == -signal.SIGKILL
    return {"count": count, "revision": revision}


def pending_restore(release, folder):
    (server,) = release.members(folder)
    with running(server):
        put(server, "a", "saved")
        _save(server, snapshot := folder / "saved")
        put(server, "a", "later")
    release.run("restore", snapshot, "--data-dir", server.data_dir)
    snapshot.unlink()


def _embed(tree, folder, statement):
    command = [*stored_data.embedding(statement, now=_EMBEDDED_AT), folder]
    subprocess.run(command, cwd=tree, stdin=subprocess.DEVNULL, check=True)
    return _EMBEDDED_AT


def embedded_deadline(release, folder):
    return _embed(release.tree, folder, "client.put('token', '', ttl=3600)")


def embedded_renewal(release, folder):
    """A release that knows no deadlines renews a lease whose deadline a later one has saved."""
    _embed(REPOSITORY, folder, "client.put('token', '', ttl=3600)")
    return _embed(release.tree, folder, "client.lease_keep_alive(client.get('token').kvs[0].lease)")


WRITERS = {
    writer.__name__: writer
    for writer in (
        *(member, cluster, near_quota, split_keys, restored, restored_over_old_log, forced, converted, resynced),
        *(v2_directory, partial_deletion, pending_restore, embedded_deadline, embedded_renewal),
    )
}
