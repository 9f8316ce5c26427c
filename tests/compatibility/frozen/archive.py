"""Data that earlier releases wrote, in one archive per release. `__main__.py` creates the archives.

An archive has one folder per data set. The folder's `frozen.json` holds the time at which the set was written, and the
values that it must contain. Files are stored without their trailing zeros, and their comment is their true size,
because a WAL segment is mostly preallocated space.
"""

import json
import re
import time
from pathlib import Path
from typing import Any, NamedTuple
from zipfile import ZIP_DEFLATED, ZipFile, ZipInfo

from tests.harness.releases import RELEASES, releases_since

ARCHIVES = Path(__file__).with_name("archives")
_RECENT = releases_since("3.0.0")

HOLDERS = {
    # write_members.py
    "member": [*RELEASES],
    "cluster": ["0.1.0", *_RECENT],
    "near_quota": ["0.1.0", "0.2.0", *_RECENT],
    "split_keys": ["0.3.0"],
    "restored": ["0.1.0", "2.0.0", *_RECENT],
    "restored_over_old_log": ["1.2.0"],
    "forced": ["0.2.0", *_RECENT],
    "converted": ["0.3.0", *_RECENT],
    "resynced": ["0.4.0", "0.5.0", *_RECENT],
    "v2_directory": ["1.1.0", *_RECENT],
    "partial_deletion": ["2.0.0", *_RECENT],
    "pending_restore": _RECENT,
    "embedded_deadline": ["2.0.0", *_RECENT],
    "embedded_renewal": ["1.6.0"],
    # write_copies.py
    "backup_directory": ["0.3.0", "0.4.0", "0.5.0", *_RECENT],
    "backup_s3": ["0.4.0"],
    "backup_encrypted_s3": ["0.4.0", *_RECENT],
    "standby_of_etcd": ["0.3.0"],
    "standby_without_identity": ["0.4.0"],
    "unfinished_resync": ["0.4.0"],
    "unproven_resync": ["0.4.0"],
    "overtaken_standby": ["0.5.0"],
    "fence": ["0.6.0", *_RECENT],
    # write_queue.py
    "queue": releases_since("4.0.0"),
    # write_simulated.py
    "mark_evicted": ["0.6.0", "0.7.0", *_RECENT],
    "mark_rolled_back": ["0.6.0", "0.7.0", *_RECENT],
    "mark_left_out_of_a_restore": ["0.7.0", *_RECENT],
    "mark_lost_directory": ["0.7.0", *_RECENT],
    "directory_ids": ["0.6.0"],
    "vacancy": ["0.6.0"],
    "revision_samples": ["0.7.0", *_RECENT],
    "limits": ["0.7.0", *_RECENT],
    "root_setup": ["1.1.0", *_RECENT],
}
"""The releases whose archives have each data set. Those that wrote nothing new have only a member."""

_RECORD = "frozen.json"
_NOT_DATA = re.compile(r"(^|/)(\.venv(/.*)?|LOG(\.old)?|lock|m\d\.log)$")
"""Programs, logs and locks, which contain paths and process IDs."""


class Frozen(NamedTuple):
    expected: Any
    clock_offset_seconds: float
    """Adding this to the wall clock gives the time at which the data was written."""


def archive_of(release: str) -> Path:
    return ARCHIVES / f"{release}.zip"


def thaw(release: str, name: str, folder: Path) -> Frozen:
    """Extract a data set into `folder`."""
    with ZipFile(archive_of(release)) as archive:
        record = json.loads(archive.read(f"{name}/{_RECORD}"))
        for entry in archive.infolist():
            owner, _, relative = entry.filename.partition("/")
            if owner != name or relative == _RECORD:
                continue
            path = folder / relative
            (path if entry.is_dir() else path.parent).mkdir(mode=0o700, parents=True, exist_ok=True)
            if not entry.is_dir():
                with path.open("xb") as file:
                    file.write(archive.read(entry))
                    file.truncate(int(entry.comment))
    return Frozen(record["expected"], record["time"] - time.time())


def freeze(release: str, name: str, folder: Path, expected: object, *, forbidden: list[bytes]) -> None:
    """Add a data set to a release's archive. Raises `ValueError` if a file contains a forbidden text."""
    (folder / _RECORD).write_text(json.dumps({"time": time.time(), "expected": expected}))
    entries = []
    for path in sorted(folder.rglob("*")):
        if _NOT_DATA.search(relative := path.relative_to(folder).as_posix()):
            continue
        entry = ZipInfo(f"{name}/{relative}{'/' if path.is_dir() else ''}")
        content = b"" if path.is_dir() else path.read_bytes()
        entry.comment, content = b"%d" % len(content), content.rstrip(b"\0")
        if found := [text for text in forbidden if text in content]:
            raise ValueError(f"{name}/{relative} of {release} contains {found}")
        entries.append((entry, content))
    with ZipFile(archive_of(release), "a") as archive:
        for entry, content in entries:
            archive.writestr(entry, content, ZIP_DEFLATED)
