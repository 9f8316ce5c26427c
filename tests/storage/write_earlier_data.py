"""Creates an archive of a data directory for `test_earlier_data.py`, with an earlier release.

    python -m tests.storage.write_earlier_data RELEASE

The directory is in the state that `kill -9` leaves: data in tables and in LevelDB's log, a snapshot, released WAL
segments, and entries after the snapshot. `told.json` in the archive holds the member's responses for that data.
"""

import json
import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path
from typing import Any
from zipfile import ZIP_LZMA, ZipFile

ARCHIVES = {release: Path(__file__).with_name(f"earlier_data_{release}.zip") for release in ("0.1.0", "0.3.0", "0.4.0")}
SEGMENT_BYTES = 8192
SECONDS_UNTIL_PURGE = 60
PASSWORD = "secret"
COMPACTED = 30
OLD_REVISION = 100  # after the compact revision


def main(arguments: Sequence[str]) -> None:
    """Create a release's archive. With a directory as well, run as that release and write the data there."""
    release, *directory = arguments
    if directory:
        write_directory(Path(*directory))
        return
    from tests.harness.releases import extract_earlier_version
    from tests.harness.servers import REPOSITORY

    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        tree = extract_earlier_version(folder / "earlier", release)
        environment = {**os.environ, "PYTHONPATH": f"{tree}:{REPOSITORY}"}
        subprocess.run([sys.executable, "-P", __file__, release, name], env=environment, cwd=folder, check=True)
        with ZipFile(ARCHIVES[release], "w", ZIP_LZMA) as archive:
            for path in sorted(
                path for part in ("data", "told.json") for path in (folder / part, *(folder / part).rglob("*"))
            ):
                if path.is_file() and path.name not in ("LOG", "lock"):  # they contain local paths and a process ID
                    archive.write(path, path.relative_to(folder))


def write_directory(folder: Path) -> None:
    """Run a member of the earlier release, and copy its files to `folder`/data."""
    import trio
    import trio.testing

    import trioetcd

    assert Path(trioetcd.__file__).is_relative_to(folder), (
        f"expected to import the earlier release, but imported {trioetcd.__file__}"
    )

    told = trio.run(_write_directory, folder, clock=trio.testing.MockClock(autojump_threshold=0))
    (folder / "told.json").write_text(json.dumps(told, indent=1))


async def _write_directory(folder: Path) -> dict[str, Any]:
    import trio

    from trioetcd.api import messages as m
    from trioetcd.log import null_logger
    from trioetcd.storage.disk.filesystem import OsFileSystem
    from trioetcd.storage.engine.folder import LevelEngineFolder
    from trioetcd.testing.cluster import MemoryCluster

    running = folder / "running"
    settings = {"snapshot_count": 50, "snapshot_catchup_entries": 5, "max_wals": 2, "bcrypt_cost": 4}
    async with MemoryCluster(1, start=False, data_dir=running, wal_segment_bytes=SEGMENT_BYTES, **settings) as cluster:
        (member,) = cluster.members
        member.filesystem = OsFileSystem()
        member.engines = LevelEngineFolder(
            directory=running / "member", filesystem=member.filesystem, log=null_logger()
        )
        await member.start()
        client = member.client
        await client.call(m.LeaseGrantRequest(ID=7, TTL=100_000))
        await client.call(m.LeaseGrantRequest(ID=-8, TTL=200_000))
        for number in range(240):
            await client.put(f"key{number % 40:02}", f"value {number}", lease=7 if number % 10 == 3 else 0)
            if number % 9 == 0:
                await client.delete(f"key{number % 40:02}")
            if number == 60:
                await client.compact(COMPACTED, physical=True)
                await client.call(m.DefragmentRequest())
        for request in (
            m.AuthUserAddRequest(name="root", password=PASSWORD),
            m.AuthUserGrantRoleRequest(user="root", role="root"),
            m.AuthRoleAddRequest(name="reader"),
            m.AuthRoleGrantPermissionRequest(name="reader", perm=m.Permission(m.PermissionType.READ, b"key1", b"key2")),
            m.AuthUserAddRequest(name="alice", password=PASSWORD),
            m.AuthUserGrantRoleRequest(user="alice", role="reader"),
            m.AlarmRequest(action=m.AlarmAction.ACTIVATE, alarm=m.AlarmType.NOSPACE, memberID=99),
        ):
            await client.call(request)
        told = {
            "revision": (await client.get("key")).header.revision,
            "compacted": COMPACTED,
            "now": await describe_keys(client, 0),
            "before": await describe_keys(client, OLD_REVISION),
            "members": [one.ID for one in (await client.call(m.MemberListRequest())).members],
        }
        await client.call(m.AuthEnableRequest())
        await trio.sleep(SECONDS_UNTIL_PURGE)
        shutil.copytree(running, folder / "data")
        await member.stop()
    return told


async def describe_keys(client: Any, revision: int) -> list[list[Any]]:
    """Return every key with its value, revisions and lease, at a revision (0 for the latest)."""
    kvs = (await client.get("", prefix=True, revision=revision)).kvs
    return [
        [kv.key.decode(), kv.value.decode(), kv.create_revision, kv.mod_revision, kv.version, kv.lease] for kv in kvs
    ]


if __name__ == "__main__":
    main(sys.argv[1:])
