"""The *tally*: a summary of a database's contents, which reveals pairs that LevelDB has lost without an error.

LevelDB verifies a table's index once, and then reads it from the mapped file. If the disk damages the index later, a
scan can skip blocks or the entire table, and a merge makes that permanent. Checking the files cannot cover that,
because a merge deletes its input. So every batch also writes the tally, under a key that readers never see:

    offset  size  field
         0     8  serial    the number of batches so far, which reveals that the newest tally itself is lost
         8     8  records   the number of MVCC records
        16     8  checksum  of all other pairs: the sum of their CRC-32s

Records are only counted, so that a write need not read the ones that it deletes (see `protocol.Batch`). Other pairs can
be overwritten, and their count would stay the same if a lost table uncovered older values.

Releases up to 1.6.0 keep the key without updating it. LevelDB starts a new manifest whenever it opens a database, so
the file TALLIED names the last manifest under which the tally was maintained. If CURRENT names another one, the tally
is rebuilt from the contents. A crash between LevelDB's opening and the update of TALLIED has the same effect.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Callable
from pathlib import Path
from struct import Struct
from typing import Final, NamedTuple
from zlib import crc32

from trioetcd.storage.disk.filesystem import OsFileSystem, replace_file
from trioetcd.storage.engine.leveldb_files import CURRENT, TALLIED
from trioetcd.storage.engine.protocol import Batch
from trioetcd.storage.schema import META_TALLY, REVISION_PREFIX, prefix_end
from trioetcd.util import file_checks

AFTER_RECORDS: Final = prefix_end(REVISION_PREFIX)
STORED_TALLY: Final = Struct(">Qqq")


class Tally(NamedTuple):
    """The fields of a tally."""

    serial: int = 0
    records: int = 0
    checksum: int = 0


def checksum_of(key: bytes, value: bytes | None) -> int:
    """Return a pair's share of the tally's checksum."""
    return 0 if value is None else crc32(value, crc32(key))


class TallyChange:
    """The effect of one batch on the tally.

    `get` reads the database. No stored record sorts after `last_record`, so new ones need no lookup.
    """

    def __init__(self, get: Callable[[bytes], bytes | None], before: Tally, last_record: bytes) -> None:
        self._get = get
        self._serial = before.serial
        self._stored_last = last_record
        self.last_record = last_record  # the bound after this batch
        self.deletes_last = False  # if so, that bound is too high for records that are then written again
        self._records = 0
        self._added: dict[bytes, int] = {}  # the new checksums of the other pairs
        self._removed = 0  # the sum of their former checksums

    def add(self, batch: Batch) -> None:
        changes = dict(batch)
        changes.pop(META_TALLY, None)  # in a snapshot from 1.6.0
        keys = sorted(changes)
        start, end = bisect_left(keys, REVISION_PREFIX), bisect_left(keys, AFTER_RECORDS)
        first_new = bisect_right(keys, self._stored_last, start, end)
        if first_new < end:
            self._records += end - first_new - [*map(changes.get, keys[first_new:end])].count(None)
            self.last_record = max(self.last_record, keys[end - 1])
        for key in keys[start:first_new]:
            if changes[key] is None:
                self._records -= 1
                self.deletes_last |= key == self._stored_last
            else:
                self._records += self._get(key) is None
        for key in keys[:start] + keys[end:]:
            if key not in self._added:
                self._removed += checksum_of(key, self._get(key))
            self._added[key] = checksum_of(key, changes[key])

    def applied_to(self, tally: Tally) -> Tally:
        if tally.serial != self._serial:  # another batch was written while this one was built
            self._removed = sum(checksum_of(key, self._get(key)) for key in self._added)
        checksum = tally.checksum - self._removed + sum(self._added.values())
        return Tally(tally.serial + 1, tally.records + self._records, checksum)


def is_tallied(directory: Path) -> bool:
    """Return whether the last program that opened this closed database maintained its tally."""
    note = directory / TALLIED
    return file_checks.is_file(note) and note.read_bytes() == (directory / CURRENT).read_bytes()


def note_tallied(directory: Path) -> None:
    """Durably record that the tally of this open database is valid. The tally must be durable."""
    replace_file(OsFileSystem(), directory / TALLIED, (directory / CURRENT).read_bytes())
