"""Raft snapshot files, which record the points that recovery can start from.

The state itself is in the engine, which is synced before the file is written. The file holds only the index, term and
configuration. It is written atomically and durably before a marker is added to the WAL, so a file without a marker
belongs to an unfinished snapshot.

    offset  size  field                          all integers little-endian
         0     8  magic   "tesnap01"
         8     4  length  of the body
        12     4  crc     CRC-32C of the body
        16     n  body    msgpack [index, term, [voters, learners, outgoing voters, next learners, auto leave]]

Files are named `%016x-%016x.snap` (term and index), so they sort chronologically.
"""

import re
import struct
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from trioetcd.raft.types import SnapshotMetadata
from trioetcd.storage.disk.filesystem import TEMPORARY_SUFFIX, DiskFailure, FileSystem, read_file, replace_file
from trioetcd.storage.wal.record import WalSnapshot, crc32c, decode_snapshot, pack, snapshot_file_name

_MAGIC: Final = b"tesnap01"
_HEADER: Final = struct.Struct("<8sII")
_FILE_BYTES_MAX: Final = 1 << 20
_NAME: Final = re.compile(r"[0-9a-f]{16}-[0-9a-f]{16}\.snap")
_BROKEN_SUFFIX: Final = ".broken"


class SnapshotFiles:
    """Manages the snapshot files in a directory, creating it if necessary. `DiskFailure` is fatal.

    `save` may run in a thread concurrently with other methods.
    """

    def __init__(self, *, fs: FileSystem, directory: Path) -> None:
        self._fs = fs
        self._directory = directory
        self._failure: DiskFailure | None = None
        self._damaged: list[str] = []
        self._unfinished: list[str] = []
        fs.make_directory(directory)

    def save(self, metadata: SnapshotMetadata) -> None:
        """Durably write a snapshot file. The caller can then add its marker to the WAL."""
        if self._failure is not None:
            raise self._failure
        body: bytes = pack((metadata.index, metadata.term, metadata.conf_state))
        target = self._directory / snapshot_file_name(metadata)
        try:
            replace_file(self._fs, target, _HEADER.pack(_MAGIC, len(body), crc32c(0, body)) + body)
        except OSError as error:
            self._failure = DiskFailure(target, "writing", error)
            raise self._failure from error

    def load_newest(self, markers: Sequence[WalSnapshot]) -> SnapshotMetadata | None:
        """Return the newest snapshot that has both a WAL marker and an intact file, or None.

        Corrupt and unmarked files are skipped and left for `tidy` to clean up.
        """
        marked = {(marker.index, marker.term) for marker in markers}
        for name in reversed(self._names()):
            metadata = self._read(name)
            if metadata is None:
                self._damaged.append(name)
            elif (metadata.index, metadata.term) in marked:
                return metadata
            else:
                self._unfinished.append(name)
        return None

    @property
    def damaged(self) -> Sequence[Path]:
        """The damaged files that `load_newest` skipped."""
        return [self._directory / name for name in self._damaged]

    def tidy(self) -> None:
        """Clean up temporary files and the files that `load_newest` skipped.

        Corrupt files are renamed to `.broken`. Unmarked files are deleted, because `purge` might otherwise keep them
        instead of a valid older snapshot.
        """
        for path in self.damaged:
            self._fs.rename(path, path.with_name(path.name + _BROKEN_SUFFIX))
        half_written = [name for name in self._fs.list_directory(self._directory) if name.endswith(TEMPORARY_SUFFIX)]
        for name in (*self._unfinished, *half_written):
            self._fs.unlink(self._directory / name)
        if self._damaged or self._unfinished:
            self._fs.sync_directory(self._directory)
        self._damaged.clear()
        self._unfinished.clear()

    def purge(self, max_files: int, *, newest: WalSnapshot) -> list[str]:
        """Delete the oldest files in excess of `max_files` and return their names.

        `newest` is the latest snapshot with a durable marker. Newer files are ignored.
        """
        names = [name for name in self._names() if name <= snapshot_file_name(newest)]
        removed = names[: max(len(names) - max(max_files, 1), 0)]
        for name in removed:
            self._fs.unlink(self._directory / name)
        return removed

    def _names(self) -> list[str]:
        return [name for name in self._fs.list_directory(self._directory) if _NAME.fullmatch(name)]

    def _read(self, name: str) -> SnapshotMetadata | None:
        metadata = _decode(read_file(self._fs, self._directory / name, _FILE_BYTES_MAX))
        return metadata if metadata is not None and snapshot_file_name(metadata) == name else None


def has_snapshot_file(fs: FileSystem, directory: Path) -> bool:
    """Return whether a directory has a snapshot file in this format. etcd gives its own the same names."""
    names = filter(_NAME.fullmatch, fs.list_directory(directory))
    return any(read_file(fs, directory / name, len(_MAGIC)) == _MAGIC for name in names)


def _decode(data: bytes) -> SnapshotMetadata | None:
    if len(data) < _HEADER.size:
        return None
    magic, length, crc = _HEADER.unpack_from(data)
    body = data[_HEADER.size :]
    if magic != _MAGIC or length != len(body) or crc32c(0, body) != crc:
        return None
    try:
        index, term, conf_state = decode_snapshot(body)
    except ValueError, TypeError:
        return None
    return SnapshotMetadata(conf_state, index, term)
