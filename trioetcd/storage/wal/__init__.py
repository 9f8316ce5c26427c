"""The write-ahead log (WAL). Only synced records are guaranteed to survive a crash.

The WAL is a sequence of segment files, which hold Raft's entries, term and vote as checksummed records. A running
member appends and syncs (`log.py`), and acknowledges nothing before the sync. A start replays the records
(`reading.py`). If the last one is invalid, `tail.py` decides whether a crash tore it, which is harmless, or the disk
corrupted it.

Read `record.py` for the format, and then `log.py`.
"""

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
