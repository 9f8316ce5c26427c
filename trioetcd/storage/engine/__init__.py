"""The storage engine: an ordered map of bytes to bytes, with atomic batches and point-in-time views.

`protocol` defines the interface, which `leveldb` implements on disk and `memory` implements for tests and simulations.
`leveldb_reader` provides its views, `leveldb_check` verifies a database before it is opened, and `live_files` reduces
latency spikes from LevelDB's file operations. `transfer` streams an engine between members, and `folder` installs a
received engine.
"""

from __future__ import annotations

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
