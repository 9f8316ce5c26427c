"""Writes backups and standbys, together with their sources, so that a test can continue them."""

import os
import shutil
from dataclasses import replace
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from unittest.mock import patch

from tests.compatibility.frozen.members import portable
from tests.harness.object_storage import BUCKET, client_environment, explicit_client, new_key, s3_server
from tests.harness.servers import running
from tests.manual.page import Page
from tests.tools.backup.upgrading import Backup
from tests.tools.standby import upgrading
from tests.tools.standby.deployment import create_standby
from tests.tools.standby.upgrading import FOREIGN_FENCE, data_of, overwrite_and_compact, stop, wait_copied
from trioetcd.api import messages as m
from trioetcd.api.standby import Action, StandbyRequest
from trioetcd.client import blocking


def _record_backup(release, backup):
    kind = "etcd" if release.version in ("0.3.0", "0.4.0") else "trioetcd"  # later backups store a history's identity
    (source,) = portable(backup.folder / "source", kind=kind)
    if kind == "trioetcd":
        source.use_program(release.serve)
    with running(source):
        for _ in range(2):
            backup.record(release.serve[:-1], source)
    return {"source": kind, "recipient": backup.recipient, "hashes": [*backup.hashes.items()]}


def _backup_directory(release, folder):
    return _record_backup(release, Backup(str(folder / "backups"), folder))


def _backup_s3(release, folder, *, is_encrypted):
    """The objects are frozen as files in `backups`."""
    backup = Backup(f"s3://{BUCKET}/backups", folder, new_key(folder / "key") if is_encrypted else None)
    with (
        TemporaryDirectory() as scratch,
        s3_server(Path(scratch)) as port,
        patch.dict(os.environ, client_environment(f"http://127.0.0.1:{port}"), clear=True),
    ):
        expected, bucket = _record_backup(release, backup), explicit_client(port, seconds_max=60)
        for name in (one["path"] for one in bucket.list("backups").collect()):
            (folder / name).parent.mkdir(parents=True, exist_ok=True)
            (folder / name).write_bytes(bucket.get(name).bytes())
    return expected


def _standby(scenario, release, folder, *, source_kind="trioetcd", count=1):
    """Create a standby as the manual says, and pass it to `scenario` with its replicator."""
    page = Page("STANDBY.md", folder)
    source, standby = upgrading.clusters(page, source_kind, count)
    upgrading.use_release(page, release.serve)
    for member in (source, *standby):
        if member.kind == "trioetcd":
            member.use_program(release.serve)
    try:
        with running(source), blocking.connect([source.client_url]) as client:
            expected = scenario(release, page, client, standby, partial(create_standby, page, [source], standby))
    finally:
        page.stop_all()
    (folder / "source.snap").unlink()
    return {"source": source_kind, "members": count, **(expected or {})}


def _copy_a_write(release, page, client, standby):
    wait_copied(page, standby, revision := client.put("k", f"by {release.version}").header.revision)
    return revision


def _standby_of_etcd(release, page, client, standby, create):
    client.put("leased", "v", lease=client.lease_grant(900, lease_id=9).ID)
    replicator = create()
    with running(*standby):
        wait_copied(page, standby, client.put(f"by {release.version}", "v").header.revision)
        replicator.kill()


def _standby_without_identity(release, page, client, standby, create):
    replicator = create()
    with running(*standby):
        _copy_a_write(release, page, client, standby)
        stop(replicator)


def _interrupt_resyncs(release, page, member):
    """Leave the member's directory as `staging`, with a part of a snapshot, and as `installing`, with all of it."""
    with running(member), blocking.connect([member.client_url]) as copy:
        session = copy.call(StandbyRequest(Action.CLAIM)).session
        copy.call(StandbyRequest(Action.LOAD, session, 1, b"the first chunk"))
    shutil.copytree(data_of(page, member), page.folder / "staging")
    member.use_program(upgrading.with_full_disk(release.tree))
    replicator = page.talk(page.blocks("Creating a standby")[2])
    assert member.run_until_exit() != 0
    replicator.kill()
    data_of(page, member).rename(page.folder / "installing")


def _unfinished_resync(release, page, client, standby, create):
    client.put("old", "v")
    create().kill()
    revision = overwrite_and_compact(client)
    _interrupt_resyncs(release, page, *standby)
    return {"revision": revision}


def _unproven_resync(release, page, client, standby, create):
    replicator = create()
    with running(*standby):
        copied = _copy_a_write(release, page, client, standby)
        stop(replicator)
    shutil.copytree(data_of(page, *standby), page.folder / "behind")
    overwrite_and_compact(client)
    _interrupt_resyncs(release, page, *standby)
    return {"copied": copied}


def _overtaken_standby(release, page, client, standby, create):
    replicator = create()
    with running(*standby):
        _copy_a_write(release, page, client, standby)
        upgrading.leave_fence(page)
        client.call(FOREIGN_FENCE)
        page.wait_for(lambda: all(upgrading.status_of(one).error for one in standby), "the fence to be recorded")
        stop(replicator)
    client.call(replace(FOREIGN_FENCE, action=m.AlarmAction.DEACTIVATE))


def _fence(release, page, client, standby, create):
    replicator = create()
    with running(*standby):
        _copy_a_write(release, page, client, standby)
        stop(replicator)
        upgrading.leave_fence(page)


WRITERS = {
    "backup_directory": _backup_directory,
    "backup_s3": partial(_backup_s3, is_encrypted=False),
    "backup_encrypted_s3": partial(_backup_s3, is_encrypted=True),
    "standby_of_etcd": partial(_standby, _standby_of_etcd, source_kind="etcd"),
    "standby_without_identity": partial(_standby, _standby_without_identity, count=2),
    "unfinished_resync": partial(_standby, _unfinished_resync, source_kind="etcd"),
    "unproven_resync": partial(_standby, _unproven_resync),
    "overtaken_standby": partial(_standby, _overtaken_standby, count=2),
    "fence": partial(_standby, _fence, count=2),
}
