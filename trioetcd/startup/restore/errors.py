"""Describes the expected failures of work on the files of a member that is not running."""

from typing import Final

from trioetcd.config import ConfigError, StartRefused
from trioetcd.config.advice import message_of
from trioetcd.storage.disk.filesystem import DirectoryInUse, DiskFailure
from trioetcd.storage.engine import EngineDamage
from trioetcd.storage.engine.closed_copy import CopyFailed
from trioetcd.storage.etcd_files.bolt_format import BoltDamage
from trioetcd.storage.etcd_files.raft_log import RaftLogDamage
from trioetcd.storage.etcd_files.replay import EntryDamage
from trioetcd.storage.etcd_files.source import SourceRefused
from trioetcd.storage.etcd_files.state import StateDamage
from trioetcd.storage.legacy_snapshots import BackupDamage
from trioetcd.storage.members import MalformedContext
from trioetcd.storage.requests import MalformedProposal
from trioetcd.storage.wal import WalDamage

FAILURES: Final = (
    *(OSError, ConfigError, StartRefused, DirectoryInUse, DiskFailure, CopyFailed),
    *(WalDamage, EngineDamage, BackupDamage, MalformedContext, MalformedProposal),
    *(BoltDamage, EntryDamage, RaftLogDamage, SourceRefused, StateDamage),
)
"""The errors that need a message instead of a traceback."""
_IN_A_CONTAINER: Final = (
    ". It is a container's first process, so run this command in another container on the same volume. On Kubernetes, "
    "`contrib/kubernetes/members.sh pause POD` starts one (see docs/CONTAINERS.md)"
)


def in_use(error: DirectoryInUse) -> str:
    """Describe which process holds a data directory's lock."""
    return f"data directory {error.path} is in use by process {error.holder or 'unknown'}"


def describe(error: Exception) -> str:
    """Return the message for one of `FAILURES`."""
    if isinstance(error, DirectoryInUse):
        hint = _IN_A_CONTAINER if error.holder == "1" else ""
        return f"{in_use(error)}: stop that process first{hint}"
    if isinstance(error, OSError):
        return f"{error.filename}: {error.strerror}" if error.filename else str(error)
    return message_of(error)
