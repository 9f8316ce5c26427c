"""Turns expected failures of offline commands into error messages."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

import click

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

_EXPECTED: Final = (
    *(ConfigError, StartRefused, DiskFailure, CopyFailed),
    *(WalDamage, EngineDamage, BackupDamage, MalformedContext, MalformedProposal),
    *(BoltDamage, EntryDamage, RaftLogDamage, SourceRefused, StateDamage),
)
_IN_A_CONTAINER: Final = (
    ". It is a container's first process, so run this command in another container on the same volume. On Kubernetes, "
    "`contrib/kubernetes/members.sh pause POD` starts one (see docs/CONTAINERS.md)"
)


def in_use(error: DirectoryInUse) -> str:
    """Describe which process holds a data directory's lock."""
    return f"data directory {error.path} is in use by process {error.holder or 'unknown'}"


@contextmanager
def explained() -> Iterator[None]:
    """Report expected errors as a message instead of a traceback."""
    try:
        yield
    except BrokenPipeError:  # `| head` is not an error; click exits silently
        raise
    except DirectoryInUse as error:
        hint = _IN_A_CONTAINER if error.holder == "1" else ""
        raise click.ClickException(f"{in_use(error)}: stop that process first{hint}") from error
    except OSError as error:
        raise click.ClickException(f"{error.filename}: {error.strerror}" if error.filename else str(error)) from error
    except _EXPECTED as error:
        raise click.ClickException(message_of(error)) from error
