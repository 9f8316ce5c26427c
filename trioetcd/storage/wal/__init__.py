"""The write-ahead log (WAL). Only synced records are guaranteed to survive a crash.

`log` writes the WAL and `reading` replays it. `record` defines the record format and `segment` the files. `tail`
decides whether an invalid final record is a torn write or corruption. `index` finds committed entries for a follower.
"""

from __future__ import annotations

from trioetcd.storage.disk.filesystem import DiskFailure
from trioetcd.storage.wal.index import WalIndex
from trioetcd.storage.wal.log import WalStatus, WriteAheadLog
from trioetcd.storage.wal.reading import WalContents, read_markers
from trioetcd.storage.wal.record import WalDamage, WalSnapshot
from trioetcd.storage.wal.segment import TornTail

__all__ = [
    "DiskFailure",
    "TornTail",
    "WalContents",
    "WalDamage",
    "WalIndex",
    "WalSnapshot",
    "WalStatus",
    "WriteAheadLog",
    "read_markers",
]
