"""The storage engine: an ordered map of bytes to bytes, with atomic batches and point-in-time views.

Read `protocol.py` first. It defines the interface, which `leveldb.py` implements on disk and `memory.py` for tests and
simulations. A running member puts `buffered.py` in front of either, so that applying an entry never waits for the disk.
For a snapshot, `transfer.py` streams an engine between members, and `folder.py` installs it.

The `leveldb_*` modules keep LevelDB from losing data silently after a crash or a disk error. You can skip them.
"""

from trioetcd.storage.engine.errors import EngineClosed, EngineDamage, EngineMissing, TidyingFailed
from trioetcd.storage.engine.leveldb import LevelEngine
from trioetcd.storage.engine.memory import MemoryEngine
from trioetcd.storage.engine.protocol import Batch, Engine, Reader, View

__all__ = [
    "Batch",
    "Engine",
    "EngineClosed",
    "EngineDamage",
    "EngineMissing",
    "LevelEngine",
    "MemoryEngine",
    "Reader",
    "TidyingFailed",
    "View",
]
