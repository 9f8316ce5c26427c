"""Keeps deleted keys from returning in directories that releases before 0.4.0 wrote.

Those releases used LevelDB snapshots, so a key's deletion marker and its old value may be in adjacent tables
(`leveldb_reader.py`). The first merge after opening could then revive the key. So before LevelDB runs, this module
finds the keys that span two tables, and appends a new deletion to the log for each one that is deleted. The new marker
descends from above both tables, and any merge that drops it also takes the old value.

A key whose newest version is a value needs nothing: that value hides the older ones until a new deletion does.
"""

from collections.abc import Iterable
from itertools import pairwise
from pathlib import Path

from trioetcd.storage.engine.leveldb_format import Broken, Manifest, Table, Version, read_changes, read_payloads
from trioetcd.storage.engine.leveldb_log import LevelDamage, append_deletions, live_logs
from trioetcd.storage.engine.leveldb_table import find_version, table_path


def split_keys(tables: Iterable[Table]) -> set[bytes]:
    """Return the keys that have versions in two tables of one level. Level 0 is exempt: its tables may overlap."""
    ordered = sorted((one.level, one.smallest, one.largest) for one in tables if one.level)
    return {key for (level, _, key), following in pairwise(ordered) if following[:2] == (level, key)}


def repeat_split_deletions(directory: Path, manifest: Manifest) -> None:
    """Durably delete the deleted split keys again. The database must be closed, and its logs intact."""
    keys = split_keys(manifest.tables)
    if not keys:
        return
    logs = live_logs(directory, manifest.log_number)
    logged: dict[bytes, Version] = {}
    sequence, last_log = manifest.last_sequence, logs[0]
    for path in logs:
        for batch, _ in read_payloads(path.read_bytes()):
            for key, version in read_changes(batch):
                sequence, last_log = version.sequence, path  # the manifest's number may include lost batches
                if key in keys:
                    logged[key] = version
    deleted = [key for key in sorted(keys) if (logged.get(key) or _newest(directory, manifest, key)).is_deletion]
    if deleted:
        append_deletions(last_log, sequence + 1, deleted)


def _newest(directory: Path, manifest: Manifest, key: bytes) -> Version:
    """Return the newest version of a key in the tables."""
    versions = []
    for table in manifest.tables:
        if table.smallest <= key <= table.largest:
            path = table_path(directory, table.number)
            try:
                versions.append(find_version(path, key))
            except Broken as broken:
                raise LevelDamage(f"its table {path.name} is damaged: {broken}") from broken
    return max(filter(None, versions))
