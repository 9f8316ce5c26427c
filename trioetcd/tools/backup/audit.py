"""Checks that the store still has the files of the generation that is being recorded. These functions block.

A successful upload says nothing about earlier files, which a lifecycle rule or a person may have removed. One listing
shows every file that is missing or has another size. A file that is listed may still be unreadable, because it was
archived or its KMS key was disabled, so each check also reads the first byte of a few files. Contents are left to
`backup verify`, because comparing them would download the whole generation.
"""

from collections.abc import Mapping
from typing import Final

from trioetcd.tools.backup.archive import BackupError, reading
from trioetcd.tools.backup.stores import Store

_SEGMENT_PROBES: Final = 10
"""Segments are probed in turn, faster than the default upload interval creates them."""


class Audit:
    def __init__(self, store: Store, folder: str) -> None:
        self._store = store
        self._folder = folder
        self._next_segment = 0

    def check(self, written: Mapping[str, int]) -> None:
        """Raise `BackupError` if a file of these sizes is lost, and `OSError` if the store cannot be checked."""
        try:
            with reading(self._store.locate(self._folder)):
                listed = self._store.sizes(self._folder)
        except BackupError:
            self._store.list()  # if this fails too, the credentials are at fault, and a new snapshot would not help
            raise
        suspects = [name for name, size in written.items() if not _matches(name, listed.get(name, -1), size)]
        segments = [name for name in written if ".changes" in name]
        start = self._next_segment if self._next_segment < len(segments) else 0
        probes = [*(name for name in written if ".changes" not in name), *segments[start : start + _SEGMENT_PROBES]]
        for name in suspects[:1] + probes:  # some stores list a new file late, so only a read proves its loss
            self._probe(name, written[name])
        self._next_segment = start + _SEGMENT_PROBES  # only now, so that an unreadable segment is probed again

    def _probe(self, name: str, size_bytes: int) -> None:
        path = f"{self._folder}/{name}"
        with reading(self._store.locate(path)):
            found_bytes = self._store.read(path, 0, 1).total_bytes
        if not _matches(name, found_bytes, size_bytes):
            raise BackupError(f"{self._store.locate(path)} is damaged (it has {found_bytes} of {size_bytes} bytes)")


def _matches(name: str, found_bytes: int, size_bytes: int) -> bool:
    """An unencrypted segment may have grown, or end with a torn record."""
    return found_bytes >= size_bytes if name.endswith(".changes") else found_bytes == size_bytes
