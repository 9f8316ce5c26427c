"""Implements `trioetcd utl hashkv`, the offline equivalent of `endpoint hashkv`."""

from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Final

import click

from trioetcd.api.errors import ApiError
from trioetcd.cli.files.errors import explained
from trioetcd.cli.files.output import Row, show
from trioetcd.cli.files.stopped import stopped_member
from trioetcd.cli.files.waiting import when_free
from trioetcd.scheduling.slicing import run_to_completion
from trioetcd.startup.files.ownership import OWN_NAME, owner_of
from trioetcd.storage.disk.filesystem import OsFileSystem
from trioetcd.storage.engine.read_only import ReadOnlyEngine
from trioetcd.storage.etcd_files.source import open_source
from trioetcd.storage.etcd_files.state import engine_pairs
from trioetcd.storage.legacy_snapshots import is_former, read_pairs, summarize
from trioetcd.storage.machine import StateMachine
from trioetcd.storage.mvcc.hash import CompactionHashes
from trioetcd.util import file_checks
from trioetcd.util.fatal_signals import exit_on_signals

_SERVER: Final = "etcdserver: "


@explained()
@exit_on_signals()
def hash_files(source: Path, *, revision: int, write_out: str, wait_seconds: float) -> None:
    """Print the hash of the key-value history up to `revision`; 0 means the latest."""
    with when_free(partial(_opened, source), wait_seconds) as machine:
        try:
            found = run_to_completion(CompactionHashes(machine.store).for_revision(revision))
        except ApiError as error:
            raise click.ClickException(error.message.removeprefix(_SERVER)) from error
    show(
        write_out,
        Row("hash", "Hash", "hash", found.hash),
        Row("hash revision", "Hash revision", "hashRevision", found.revision),
        Row("compact revision", "Compact revision", "compactRevision", found.compact_revision),
    )


@contextmanager
def _opened(source: Path) -> Iterator[StateMachine]:
    """Open the state of a snapshot, or of a stopped trioetcd or etcd member."""
    if file_checks.is_directory(source) and owner_of(OsFileSystem(), source) == OWN_NAME:
        member = stopped_member(source)
        with member.held(), member.open_state() as machine:
            yield machine
    elif file_checks.is_file(source) and is_former(source):
        stream_bytes = summarize(source, check_hash=False).stream_bytes
        yield StateMachine.open(engine=ReadOnlyEngine(partial(read_pairs, source, stream_bytes)))
    else:
        with open_source(source, check_hash=False) as found:
            yield StateMachine.open(engine=ReadOnlyEngine(partial(engine_pairs, found.database)))
