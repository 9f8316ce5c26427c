"""The errors that stop a member even when they are raised while serving a connection.

Each connection's task is an error boundary: an unexpected exception is logged and closes that connection. Otherwise a
client that retries a request that triggers a bug would stop one member after another. The tasks that change the log and
the state have no such boundary, so any exception in them stops the member.
"""

from __future__ import annotations

from typing import Final

from trioetcd.raft.errors import RaftInvariantError
from trioetcd.storage.engine import EngineDamage
from trioetcd.storage.filesystem import DiskFailure
from trioetcd.storage.wal.record import WalDamage

_FATAL: Final = (DiskFailure, EngineDamage, WalDamage, RaftInvariantError)


def is_fatal(error: Exception) -> bool:
    """Return True if the error, or any error in a group, means that the member's data can no longer be trusted."""
    if isinstance(error, ExceptionGroup):
        return error.subgroup(_FATAL) is not None
    return isinstance(error, _FATAL)
