"""Opens or creates a member's WAL and database, and checks that they belong together. `directory.py` calls these."""

from collections.abc import Sequence
from contextlib import ExitStack

import msgpack

from trioetcd.config import MemberConfig, StartRefused, how_to_replace
from trioetcd.config.advice import advise, then
from trioetcd.config.layout import Layout
from trioetcd.log import Logger
from trioetcd.node.environment import Environment
from trioetcd.raft import encode_conf_change
from trioetcd.raft.storage import MemoryStorage
from trioetcd.raft.types import ConfChange, ConfChangeType, Entry, EntryType, HardState, Snapshot, SnapshotMetadata
from trioetcd.startup.rules.initial_cluster import initial_members, own_member
from trioetcd.startup.rules.joining import Joining
from trioetcd.storage.engine import Engine
from trioetcd.storage.identity.claims import BOOTSTRAP_TERM
from trioetcd.storage.machine import StateMachine
from trioetcd.storage.members import (
    Member,
    compute_cluster_id,
    encode_member_context,
)
from trioetcd.storage.snapshots import SnapshotFiles
from trioetcd.storage.wal import WalContents, WalDamage, WalSnapshot, WriteAheadLog, read_markers


def encode_identity(member_id: int, cluster_id: int, *, has_joined: bool = False) -> bytes:
    """Encode the WAL metadata. `has_joined` marks a member that must not write bootstrap entries."""
    packed: bytes = msgpack.packb((member_id, cluster_id, has_joined))
    return packed


def make_engine(config: MemberConfig, environment: Environment, stack: ExitStack) -> Engine:
    """Open an empty engine for a member without a WAL. Raise `StartRefused` rather than discard existing data."""
    engine = environment.engine_folder.open(create=True)
    applied = StateMachine.open(engine=engine).applied
    if applied.index:
        engine.close()
        raise StartRefused(
            advise(
                f"the database in {config.layout.member} has entries up to {applied.index}, but there is no "
                f"write-ahead log in {config.wal_directory}",
                then(": ", "use the original --wal-dir, or restore the log"),
                then(
                    ". ",
                    "If you have just restored a snapshot, move the data directory aside, and repeat the restore "
                    "with this member's --wal-dir",
                ),
            )
        )
    stack.callback(engine.close)
    return engine


def make_log(
    config: MemberConfig, environment: Environment, joining: Joining | None
) -> tuple[WriteAheadLog, WalContents, SnapshotMetadata]:
    if joining is None:
        members = initial_members(config)
        metadata = encode_identity(own_member(config, members).id, compute_cluster_id([one.id for one in members]))
    else:
        metadata = encode_identity(joining.own.id, joining.cluster_id, has_joined=True)
    wal = WriteAheadLog.create(
        fs=environment.filesystem,
        directory=config.wal_directory,
        metadata=metadata,
        segment_bytes=environment.wal_segment_bytes,
    )
    return wal, WalContents(metadata, HardState(), []), SnapshotMetadata()


def first_members(config: MemberConfig, cluster_id: int) -> Sequence[Member]:
    """Return the initial members, checking that the flags have not changed since an interrupted first start."""
    members = initial_members(config)
    if compute_cluster_id([one.id for one in members]) != cluster_id:
        raise StartRefused(
            advise(
                "the first start of this member was interrupted, and --initial-cluster or --initial-cluster-token "
                "have changed since",
                then(": ", "use the original values"),
                then(", ", f"or move {config.data_dir} aside (and its --wal-dir, if any); it holds no data yet"),
            )
        )
    return members


def write_first_entries(wal: WriteAheadLog, contents: WalContents, members: Sequence[Member]) -> WalContents:
    """Write the bootstrap entries: one committed configuration change per member, identical on all members."""
    entries = []
    for index, member in enumerate(members, 1):
        change = ConfChange(ConfChangeType.ADD_NODE, member.id, encode_member_context(member))
        entries.append(Entry(BOOTSTRAP_TERM, index, EntryType.CONF_CHANGE, encode_conf_change(change)))
    hard_state = HardState(term=BOOTSTRAP_TERM, commit=len(entries))
    wal.append(hard_state, entries)
    wal.sync()
    return contents._replace(hard_state=hard_state, entries=entries)


def open_log(
    config: MemberConfig, environment: Environment, snapshot_files: SnapshotFiles
) -> tuple[WriteAheadLog, WalContents, SnapshotMetadata]:
    skipped: list[str] = []
    markers = read_markers(environment.filesystem, config.wal_directory, skipped.append)
    snapshot = snapshot_files.load_newest(markers) or SnapshotMetadata()
    start = WalSnapshot(snapshot.index, snapshot.term, snapshot.conf_state)
    try:
        wal, contents = WriteAheadLog.open(fs=environment.filesystem, directory=config.wal_directory, start=start)
    except WalDamage as error:
        if not snapshot_files.damaged:
            raise
        damaged = ", ".join(map(str, snapshot_files.damaged))
        raise StartRefused(
            advise(f"{damaged}: the checksum does not match, and recovery without this file failed: ", error)
        ) from error
    for damage in skipped:
        environment.log.warning(
            "skipped a damaged WAL segment that recovery does not need; check the disk", damage=damage
        )
    _log_found(environment.log, contents, snapshot)
    return wal, contents, snapshot


def _log_found(log: Logger, contents: WalContents, snapshot: SnapshotMetadata) -> None:
    if contents.torn is not None:
        log.warning("truncated the torn tail of the write-ahead log, left by a crash", torn=str(contents.torn))
    log.info(
        "read the write-ahead log",
        snapshot_index=snapshot.index,
        entries=len(contents.entries),
        term=contents.hard_state.term,
        commit=contents.hard_state.commit,
    )


def open_engine(environment: Environment, snapshot: SnapshotMetadata) -> Engine:
    """Open the engine, first completing any snapshot installation that a crash interrupted."""
    folder = environment.engine_folder
    if folder.has_received(snapshot.index):
        environment.log.info("finishing the installation of a received snapshot", snapshot_index=snapshot.index)
        folder.swap_in(snapshot.index)
    return folder.open(create=False)


def tidy(environment: Environment, snapshot_files: SnapshotFiles) -> None:
    """Clean up unused files. Call this only after recovery has succeeded."""
    for path in snapshot_files.damaged:
        environment.log.warning("skipped a damaged snapshot file and recovered from the WAL", file=str(path))
    snapshot_files.tidy()
    # Any remaining received snapshot was superseded, or a crash occurred before its WAL marker was written.
    environment.engine_folder.discard_received()


def log_of(contents: WalContents, snapshot: SnapshotMetadata, machine: StateMachine) -> tuple[HardState, MemoryStorage]:
    """Build the core's log storage. Applied entries count as committed even if the saved commit index is lower."""
    applied = machine.applied
    hard_state = contents.hard_state._replace(commit=max(contents.hard_state.commit, applied.index))
    # The core starts at the applied index, so it needs the configuration at that index.
    start = snapshot._replace(conf_state=applied.conf_state)
    return hard_state, MemoryStorage(hard_state=hard_state, snapshot=Snapshot(start), entries=contents.entries)


def check_position(
    config: MemberConfig, contents: WalContents, snapshot: SnapshotMetadata, machine: StateMachine, *, has_run: bool
) -> None:
    """Raise `StartRefused` unless the WAL covers the database's applied index, and continues its history."""
    applied = machine.applied
    last_index = contents.entries[-1].index if contents.entries else snapshot.index
    if not snapshot.index <= applied.index <= last_index:
        raise StartRefused(
            advise(
                f"the database in {config.layout.member} is at entry {applied.index}, the write-ahead log in "
                f"{config.wal_directory} has {snapshot.index} to {last_index}: they do not match",
                then("; ", "restore both from the same backup"),
                then("; ", "or, ", how_to_replace(config.name)),
            )
        )
    check_log_follows_restore(config.layout, snapshot.index, last_index, machine, has_run=has_run)


def check_log_follows_restore(
    layout: Layout, start_index: int, last_index: int, machine: StateMachine, *, has_run: bool
) -> None:
    """Raise `StartRefused` if the WAL between these indexes would replay the writes that a restore discarded.

    A restored member's own WAL starts at the restored index. If the database is beyond that index, an earlier release
    may have replayed the old WAL and served since, and repeating the restore would lose those writes.

    The --wal-dir of an earlier restore of the same snapshot starts there too. Only its entries give it away, because
    the directory has written none before it `has_run`.
    """
    restored_index = machine.lineage.record.seed_index
    is_of_earlier_restore = bool(layout.wal_flag) and not has_run and 0 < restored_index < last_index
    if (start_index < restored_index or is_of_earlier_restore) and machine.applied.index == restored_index:
        raise StartRefused(
            advise(
                f"the database in {layout.member} was restored, but the write-ahead log in {layout.wal} is from "
                "before the restore, and would undo it",
                then(": ", "move the data directory and that log aside"),
                then(", and ", "repeat the restore with this member's --wal-dir"),
            )
        )
