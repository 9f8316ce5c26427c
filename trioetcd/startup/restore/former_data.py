"""Reads what a restore keeps from the data that it replaces: the members, and the revisions that clients have seen.

That data is often damaged, or too large for the member's memory. So this loads no index, and skips a damaged WAL.
Without the database, the WAL helps only if it begins with the cluster's first entry.
"""

from bisect import bisect_left
from typing import Final, NamedTuple

from trioetcd.config.layout import Layout
from trioetcd.log import Logger
from trioetcd.raft.types import Entry, EntryType, HardState
from trioetcd.startup.files.log_end import read_log_end
from trioetcd.startup.restore.restore import UNREADABLE
from trioetcd.startup.rules.marks import read_directory_id
from trioetcd.storage.disk.filesystem import FileSystem
from trioetcd.storage.engine import Engine, EngineDamage
from trioetcd.storage.engine.closed_copy import open_copy
from trioetcd.storage.internal_ops import RevisionsSkipped
from trioetcd.storage.large_deletions import roll_back
from trioetcd.storage.machine import AppliedPosition, load_position
from trioetcd.storage.members import MalformedContext, Member
from trioetcd.storage.mvcc.gaps import SKIPPED_REVISIONS, floor_above
from trioetcd.storage.mvcc.revision import MAIN_SHIFT, record_key
from trioetcd.storage.mvcc.scan import load_compact_revision
from trioetcd.storage.requests import MalformedProposal, decode_proposal
from trioetcd.storage.schema import REVISION_PREFIX, prefix_end
from trioetcd.storage.wal import WalContents, WalDamage
from trioetcd.storage.wal.salvage import SalvagedLog

_REVISIONS: Final = range(2**63 - 1)


class FormerData(NamedTuple):
    """`own` is the directory's member, if it has recorded that. No client has seen the revision `floor`."""

    members: tuple[Member, ...] = ()
    own: Member | None = None
    floor: int = floor_above(0)


class _Database(NamedTuple):
    engine: Engine
    applied: AppliedPosition


def read_former_data(layout: Layout, filesystem: FileSystem, log: Logger) -> FormerData:
    """Raises `CopyFailed` or `OSError` if the files cannot be read for another reason than damage."""
    for is_empty in (False, True):
        try:
            with open_copy(layout.database, is_empty=is_empty) as engine:
                return read_open_data(engine, layout, filesystem)
        except (EngineDamage, WalDamage, MalformedContext, MalformedProposal, *UNREADABLE) as damage:
            log.warning(
                "the former data is missing or damaged, so its revisions may be unknown",
                reason=str(damage),
                remedy='if that is so on every member, see "Skipped revisions" in docs/RECOVERY.md',
            )
    return FormerData()


def read_open_data(engine: Engine, layout: Layout, filesystem: FileSystem) -> FormerData:
    """Like `read_former_data`, for an open copy of the database. Raises errors for damage too."""
    roll_back(engine)  # the member may have been killed during a large deletion
    applied = load_position(engine)
    wal = SalvagedLog(filesystem, layout.wal, after=applied.index)
    entries = list(wal)
    end = read_log_end(WalContents(b"", HardState(commit=wal.last_index), entries), _Database(engine, applied))
    directory_id = read_directory_id(filesystem, layout.data_dir)
    own = next((one for one in end.members if end.lineage.directories.get(one.id) == directory_id), None)
    revision = _stored_revision(engine) + SKIPPED_REVISIONS * sum(map(_count_gaps, entries))
    return FormerData(end.members, own, max(floor_above(revision), end.lineage.floor))


def _stored_revision(engine: Engine) -> int:
    def is_unused(revision: int) -> bool:
        return next(engine.range(record_key(revision << MAIN_SHIFT), prefix_end(REVISION_PREFIX)), None) is None

    return max(bisect_left(_REVISIONS, True, key=is_unused) - 1, load_compact_revision(engine))


def _count_gaps(entry: Entry) -> int:
    requests = decode_proposal(entry.data).requests if entry.type is EntryType.NORMAL and entry.data else ()
    return sum(isinstance(one.op, RevisionsSkipped) for one in requests)
