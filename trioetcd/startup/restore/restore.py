"""Creates the data directory of a new cluster's member from an existing state.

The result looks like the directory of a member that has just installed a snapshot, so startup needs no special case.
A marker file is created first and removed last, so that an interrupted restore cannot start as an empty member.
"""

import struct
from collections.abc import Callable, Iterable, Iterator
from contextlib import AbstractContextManager, ExitStack, closing, contextmanager, nullcontext
from hashlib import sha256
from typing import Final, NamedTuple

import msgpack

from trioetcd.config import MemberConfig, StartRefused
from trioetcd.log import Logger
from trioetcd.raft.types import HardState, SnapshotMetadata
from trioetcd.startup.files.bootstrap import encode_identity
from trioetcd.startup.files.ownership import RESTORING, is_empty, lock_out_etcd, lock_wal, write_owner
from trioetcd.startup.restore.restore_progress import Meter, Progress, no_progress
from trioetcd.startup.rules.initial_cluster import initial_members, own_member
from trioetcd.storage.disk.filesystem import FileSystem
from trioetcd.storage.engine import Engine
from trioetcd.storage.engine.folder import EngineFolder
from trioetcd.storage.engine.transfer import Chunk
from trioetcd.storage.machine import AppliedPosition, StateMachine
from trioetcd.storage.members import Member, compute_cluster_id
from trioetcd.storage.snapshots import SnapshotFiles
from trioetcd.storage.wal import WalSnapshot, WriteAheadLog
from trioetcd.storage.wal.segment import SEGMENT_BYTES
from trioetcd.util import file_checks

_RECEIVED_INDEX: Final = 0
"""An arbitrary index for naming the staging directory."""

UNREADABLE: Final = (LookupError, OverflowError, TypeError, ValueError, struct.error, msgpack.UnpackException)
"""Errors raised when decoding malformed records."""


class Restored(NamedTuple):
    """The restored member's identity and latest revision."""

    member_id: int
    cluster_id: int
    revision: int


class Identity(NamedTuple):
    member_id: int
    cluster_id: int
    members: list[Member]
    is_converted: bool = True
    """Whether the IDs are those of an etcd member."""
    floor: int = 0
    """See `Lineage.floor`."""


def _identity_from_flags(config: MemberConfig) -> Identity:
    members = initial_members(config)
    return new_identity(own_member(config, members), members)


def new_identity(own: Member, members: Iterable[Member]) -> Identity:
    """Return the identity of `own` in a new cluster of `members`."""
    listed = sorted(members)
    return Identity(own.id, compute_cluster_id(one.id for one in listed), listed, is_converted=False)


def _replay_nothing(_: StateMachine) -> None:
    """Do nothing. This is the default, for a stream that is already complete."""


def restore(
    stream: Iterable[Chunk],
    *,
    config: MemberConfig,
    filesystem: FileSystem,
    engine_folder: EngineFolder,
    log: Logger,
    wal_segment_bytes: int = SEGMENT_BYTES,
    replay: Callable[[StateMachine], None] = _replay_nothing,
    identity: Identity | None = None,
    cleanup: Callable[[], AbstractContextManager[object]] = nullcontext,
    progress: Progress = no_progress,
    size_bytes: int = 0,
) -> Restored:
    """Create a member's data directory from an engine stream. Everything is durable on return.

    `replay` applies changes that the stream lacks. `identity` defaults to the one that the `--initial-*` flags define.
    The `cleanup` context is entered only once the directory is locked and known to be empty, so it may delete files on
    failure. `size_bytes` estimates the size of the stream, for `progress`.

    Raises `StartRefused` if the directory is not empty, and any error of the disk or the stream.
    """
    require_empty(config, filesystem)
    identity = identity or _identity_from_flags(config)
    own_id, cluster_id = identity.member_id, identity.cluster_id
    filesystem.make_directory(config.data_dir)
    with _claim(config, filesystem), cleanup(), progress() as report:
        meter = Meter(report, size_bytes)
        filesystem.create(config.data_dir / RESTORING).close()
        filesystem.sync_directory(config.data_dir)
        write_owner(filesystem, config.data_dir)
        lock_out_etcd(filesystem, config.data_dir)
        _receive(meter.writing(stream), engine_folder)
        with closing(engine_folder.open(create=False)) as engine:
            position, revision = _regroup(meter.reading(engine), identity, replay)
        snapshots = SnapshotFiles(fs=filesystem, directory=config.snapshot_directory)
        snapshots.save(SnapshotMetadata(position.conf_state, position.index, position.term))
        wal = WriteAheadLog.create(
            fs=filesystem,
            directory=config.wal_directory,
            metadata=encode_identity(own_id, cluster_id),
            segment_bytes=wal_segment_bytes,
        )
        marker = WalSnapshot(position.index, position.term, position.conf_state)
        with closing(wal):
            wal.save_snapshot(marker, hard_state=HardState(term=position.term, commit=position.index))
        filesystem.unlink(config.data_dir / RESTORING)
        filesystem.sync_directory(config.data_dir)
        meter.finish()
    log.info(
        "restored snapshot",
        data_dir=str(config.data_dir),
        member_id=f"{own_id:x}",
        cluster_id=f"{cluster_id:x}",
        revision=revision,
    )
    return Restored(own_id, cluster_id, revision)


@contextmanager
def _claim(config: MemberConfig, filesystem: FileSystem) -> Iterator[None]:
    with filesystem.lock(config.data_dir), ExitStack() as stack:
        wal_directory, data_dir = map(file_checks.real_path, (config.wal_directory, config.data_dir))
        if not wal_directory.is_relative_to(data_dir):  # which must stay empty
            lock_wal(filesystem, config.wal_directory, stack)
        require_empty(config, filesystem)  # another process may have used the directory before we got the lock
        yield


def require_empty(config: MemberConfig, filesystem: FileSystem) -> None:
    """Raise `StartRefused` unless the data and WAL directories are empty or missing."""
    for directory in (config.data_dir, config.wal_directory):
        if not is_empty(filesystem, directory):
            raise StartRefused(
                f'data-dir "{directory}" not empty or could not be read: '
                "restore the snapshot to a new or empty directory"
            )


def _receive(stream: Iterable[Chunk], engine_folder: EngineFolder) -> None:
    receiver = engine_folder.receive(_RECEIVED_INDEX)
    try:
        for data in stream:
            receiver.feed(data)
        receiver.finish()
    except BaseException:
        receiver.abort()  # an open database would keep its lock, and write to the directory during the cleanup
        raise
    engine_folder.swap_in(_RECEIVED_INDEX)


def _regroup(engine: Engine, identity: Identity, replay: Callable[[StateMachine], None]) -> tuple[AppliedPosition, int]:
    try:
        machine = StateMachine.open(engine=engine)
        parent = machine.read_history()
        replay(machine)
        machine.leases.clear_checkpoints()  # from etcd, or from a snapshot of 1.5.0 or earlier
        position = machine.regroup(identity.members)
        machine.lineage.restart(
            parent,
            seed=_seed_of(machine),
            index=position.index,
            revision=machine.store.revision,
            is_seed_optional=identity.is_converted,  # stored conversions of etcd's directories may lack a seed
            floor=identity.floor,
        )
        machine.durable_barrier()
        return position, machine.store.revision
    except UNREADABLE as error:  # the snapshot was invalid when written, or its hash was not checked
        raise StartRefused(
            f"the snapshot's content is not the state of a member ({type(error).__name__}: {error}): save a new one"
        ) from error


def _seed_of(machine: StateMachine) -> int:
    """Hash everything on which the members of a restored cluster must agree, whichever file it came from."""
    state = msgpack.packb((machine.applied[:2], machine.store.revision, machine.digest()))
    return int.from_bytes(sha256(state).digest()[:8], "big") or 1
