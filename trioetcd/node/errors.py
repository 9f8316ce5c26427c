"""The errors that stop a member even when they are raised while serving a connection.

Each connection's task is an error boundary: an unexpected exception is logged and closes that connection. Otherwise a
client that retries a request that triggers a bug would stop one member after another. `supervisor.py` has the rules for
the other tasks.
"""

from typing import Final

from trioetcd.raft.errors import RaftInvariantError
from trioetcd.storage.disk.filesystem import DiskFailure, FilesLost
from trioetcd.storage.engine import EngineDamage
from trioetcd.storage.wal.record import WalDamage
from trioetcd.util.error_groups import leaves

STORAGE_FAILURES: Final = (DiskFailure, EngineDamage, FilesLost, WalDamage)
"""Each of these has a message that names the file, the cause and the remedy."""

_FATAL: Final = (*STORAGE_FAILURES, RaftInvariantError)


def is_fatal(error: Exception) -> bool:
    """Return True if the error, or any error in a group, means that the member's data can no longer be trusted."""
    return any(isinstance(one, _FATAL) for one in leaves(error))
