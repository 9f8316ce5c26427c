"""Recovers a member from its data directory, or initializes a new one.

A member must never start with empty state by mistake. Startup fails with an error naming the path if the directory
belongs to another program, or if the WAL or the engine is missing or damaged.
"""

import errno
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from itertools import takewhile
from pathlib import Path
from typing import NamedTuple, NoReturn

import msgpack
import msgspec

from trioetcd.config import MemberConfig, StartRefused
from trioetcd.config.advice import Command, advise, message_of, then
from trioetcd.node.environment import Environment
from trioetcd.node.identity.announcer import draw_id
from trioetcd.node.identity.own_record import chosen_peer_urls
from trioetcd.node.identity.statement import Statement, is_founder
from trioetcd.node.recovered import Recovered, peers_of
from trioetcd.raft import decode_conf_change
from trioetcd.raft.types import Entry, EntryType, SnapshotMetadata
from trioetcd.startup.files.bootstrap import (
    check_position,
    first_members,
    log_of,
    make_engine,
    make_log,
    open_engine,
    open_log,
    tidy,
    write_first_entries,
)
from trioetcd.startup.files.force_new_cluster import must_remove_others, remove_others, with_registered_urls, write_note
from trioetcd.startup.files.log_end import is_unused, read_log_end
from trioetcd.startup.files.ownership import (
    check_not_truncated_by_etcd,
    check_owner,
    lock_out_etcd,
    lock_wal,
    write_owner,
)
from trioetcd.startup.rules.decision import Action, Directory, StartRefusal
from trioetcd.startup.rules.joining import Joining, peer_urls_to_query
from trioetcd.startup.rules.marks import clear_mark, read_directory_id, read_mark, write_directory_id, write_mark
from trioetcd.storage.disk.filesystem import (
    TEMPORARY_SUFFIX,
    DirectoryInUse,
    DiskFailure,
    how_to_fix,
    how_to_grant_access,
    replace_file,
)
from trioetcd.storage.engine import Engine, EngineDamage
from trioetcd.storage.identity.claims import BOOTSTRAP_TERM
from trioetcd.storage.machine import StateMachine
from trioetcd.storage.members import (
    MalformedContext,
    Member,
    decode_member_context,
)
from trioetcd.storage.requests import MalformedProposal
from trioetcd.storage.snapshots import SnapshotFiles
from trioetcd.storage.wal import WalContents, WalDamage, WriteAheadLog, newest


class _Files(NamedTuple):
    """A member's open WAL and database."""

    wal: WriteAheadLog
    contents: WalContents
    snapshot: SnapshotMetadata
    machine: StateMachine
    directory_id: int


@contextmanager
def open_directory(config: MemberConfig, environment: Environment) -> Iterator[DataDirectory]:
    """Open a member's files, if it has any, and keep them open and locked for the duration of the block.

    Here and in `DataDirectory`, problems that an operator can fix raise `StartRefused` with the remedy.
    """
    with ExitStack() as stack:
        with _explained(config):
            directory = DataDirectory(config, environment, stack)
        yield directory


class DataDirectory:
    """`found` is None if there is no WAL. Then only `recover` creates files, so that a refusal leaves no trace."""

    def __init__(self, config: MemberConfig, environment: Environment, stack: ExitStack) -> None:
        self._config = config
        self._environment = environment
        self._filesystem = filesystem = environment.filesystem
        self._stack = stack
        self._files: _Files | None = None
        self._identity_index = 0
        self.found: Directory | None = None
        if WriteAheadLog.exists(filesystem, config.wal_directory):
            self._lock()
            lock_wal(filesystem, config.wal_directory, stack)
            self._open()

    async def resolve_flags(self) -> MemberConfig:
        """Return the flags by which to decide. Only a force changes them, because it registers their peer URLs."""
        if (found := self.found) is not None and found.is_forced:
            self._config = await with_registered_urls(self._config, found.own, self._environment.resolve)
            self.found = found._replace(own=_as_started(self._config, found.own, is_forced=True))
        return self._config

    def recover(self, start: Action | Joining) -> Recovered:
        """Carry out a decision, and return the member."""
        with _explained(self._config):
            return self._recover(start)

    def check_creatable(self) -> None:
        """Raise `StartRefused` if `recover` could not create a member, as when only the WAL is missing."""
        if self._files is None:
            with _explained(self._config), ExitStack() as stack:
                self._acquire(stack)
                if self._filesystem.exists(self._config.layout.database):
                    make_engine(self._config, self._environment, stack)
                self._check_wal_writable(stack)

    def refuse(self, refusal: StartRefusal) -> NoReturn:
        if refusal.mark is not None and self._files is not None:
            self.mark(refusal.mark, _last_index(self._files))
        if refusal.spends_force:
            with _explained(self._config):
                write_note(self._config, self._filesystem)
        raise StartRefused(refusal.message)

    def mark(self, reason: str, last_index: int) -> None:
        """Store why this directory, whose log ends at `last_index`, may not serve again."""
        with _explained(self._config):
            write_mark(self._filesystem, self._config.data_dir, last_index, reason)

    def _acquire(self, stack: ExitStack) -> None:
        config, filesystem = self._config, self._filesystem
        check_owner(filesystem, config.data_dir, self._environment.log)
        filesystem.make_directory(config.data_dir)
        stack.enter_context(filesystem.lock(config.data_dir))

    def _check_wal_writable(self, stack: ExitStack) -> None:
        directory = self._config.wal_directory
        if directory.absolute().is_relative_to(self._config.layout.member.absolute()):
            return  # before the format file exists, `member/wal` would look like etcd's
        lock_wal(self._filesystem, directory, stack)
        probe = directory / f"probe{TEMPORARY_SUFFIX}"
        replace_file(self._filesystem, probe, b"")
        self._filesystem.unlink(probe)

    def _lock(self) -> None:
        config, filesystem = self._config, self._filesystem
        self._acquire(self._stack)
        self._open_files = self._stack.enter_context(ExitStack())
        write_owner(filesystem, config.data_dir)
        lock_out_etcd(filesystem, config.data_dir)
        check_not_truncated_by_etcd(filesystem, config.wal_directory)
        self._snapshot_files = SnapshotFiles(fs=filesystem, directory=config.snapshot_directory)

    def _open(self) -> None:
        config, environment, filesystem = self._config, self._environment, self._filesystem
        environment.log.info("already initialized as member before, starting as etcd member", name=config.name)
        wal, contents, snapshot = open_log(config, environment, self._snapshot_files)
        self._open_files.callback(wal.close)
        engine = open_engine(environment, snapshot)
        self._open_files.callback(engine.close)  # closes the engine even if loading its state fails
        machine = self._load(engine)
        member_id, cluster_id, has_joined = msgpack.unpackb(contents.metadata)
        if machine.members.is_removed(member_id):
            raise StartRefused(
                # Deployment scripts wait for etcd's exact sentence.
                advise(
                    f"{member_id:x} ({config.name}): the member has been permanently removed from the cluster",
                    then(": ", f"move {config.data_dir} aside (and its --wal-dir, if any)"),
                    then(", and ", "start it with ", Command("trioetcd join", "OTHER-MEMBER-URL ..."), " to rejoin"),
                )
            )
        directory_id = read_directory_id(filesystem, config.data_dir)
        check_position(config, contents, snapshot, machine, has_run=bool(directory_id))
        is_forced = must_remove_others(config, filesystem, environment.log)
        end = read_log_end(contents, machine, is_exact=False)
        if is_forced or not any(one.id == member_id and one.name == config.name for one in end.members):
            end = read_log_end(contents, machine)
        # A directory that has lost only its ID file still has its own record.
        directory_id = directory_id or self._assign_id(end.lineage.directories.get(member_id))
        self._files = files = _Files(wal, contents, snapshot, machine, directory_id)
        self._identity_index = end.identity_index
        own = end.statement(member_id=member_id, cluster_id=cluster_id, directory_id=directory_id)
        self.found = Directory(
            own=_as_started(config, own, is_forced=is_forced),
            has_joined=has_joined,
            is_blank=not snapshot.index and all(map(_names_first_member, contents.entries)),
            is_unused=not snapshot.index and is_unused(contents.entries),
            is_forced=is_forced,
            mark=read_mark(filesystem, config.data_dir, _last_index(files)),
        )

    def _load(self, engine: Engine) -> StateMachine:
        slice_size, cache_bytes = self._environment.slice_size, self._config.cache_bytes
        machine = StateMachine.open(engine=engine, slice_size=slice_size, cache_bytes=cache_bytes)
        self._open_files.callback(machine.close)
        return machine

    def _assign_id(self, known: int | None = None) -> int:
        directory_id = known or draw_id(self._environment.secrets)
        write_directory_id(self._filesystem, self._config.data_dir, directory_id)
        return directory_id

    def _discard_blank(self, files: _Files) -> None:
        """Remove a log without data. The database goes first, because it may not be ahead of the WAL after a crash."""
        assert self.found is not None
        assert self.found.is_unused, "only a directory without data may be discarded"
        engine, directory = files.machine.engine, self._config.wal_directory
        engine.write([(key, None) for key, _ in engine.range(b"", None)], sync=True)
        self._open_files.close()
        for name in self._filesystem.list_directory(directory):
            if name.endswith((".wal", newest.NAME)):
                self._filesystem.unlink(directory / name)
        self._filesystem.sync_directory(directory)

    def _create(self, joining: Joining | None) -> _Files:
        config, environment, filesystem = self._config, self._environment, self._filesystem
        if self._files is None:
            self._lock()
            if WriteAheadLog.exists(filesystem, config.wal_directory):
                raise StartRefused(f"another process has just initialized {config.data_dir}: start this member again")
        else:
            self._discard_blank(self._files)
        engine = make_engine(config, environment, self._open_files)
        if self._files is None:  # not earlier, or a refusal for a missing WAL would leave an empty one behind
            lock_wal(filesystem, config.wal_directory, self._stack)
        if config.force_new_cluster:  # or the next restart would remove the members that the cluster has by then
            write_note(config, filesystem)
        clear_mark(filesystem, config.data_dir)
        directory_id = self._assign_id()
        wal, contents, snapshot = make_log(config, environment, joining)
        self._open_files.callback(wal.close)
        return _Files(wal, contents, snapshot, self._load(engine), directory_id)

    def _recover(self, start: Action | Joining) -> Recovered:
        config, environment, log = self._config, self._environment, self._environment.log
        joining = start if isinstance(start, Joining) else None
        is_created = start not in (Action.RESTART, Action.FORCE)
        files = self._create(joining) if is_created else self._files
        assert files is not None, f"{start} needs a directory with a WAL"
        wal, contents, snapshot, machine, directory_id = files
        member_id, cluster_id, has_joined = msgpack.unpackb(contents.metadata)
        identity_index = 0 if is_created else self._identity_index
        if not (has_joined or contents.hard_state.term or contents.entries or snapshot.index):
            contents = write_first_entries(wal, contents, first_members(config, cluster_id))
            identity_index = contents.hard_state.commit
        known = _known_members(contents, joining, has_joined=has_joined)
        if start is Action.FORCE:
            origin = draw_id(environment.secrets)
            contents = remove_others(
                wal,
                contents,
                config=config,
                machine=machine,
                member_id=member_id,
                directory_id=directory_id,
                origin=origin,
                now_seconds=environment.wall_seconds(),
                log=log,
            )
            clear_mark(self._filesystem, config.data_dir)
            known, identity_index = (), contents.hard_state.commit
        if config.force_new_cluster:  # a blank directory may restart without a force, which uses the flag up too
            write_note(config, self._filesystem)
        hard_state, raft_log = log_of(contents, snapshot, machine)
        tidy(environment, self._snapshot_files)
        log.info(
            "created a new member" if is_created else "recovered member",
            data_dir=str(config.data_dir),
            member_id=f"{member_id:x}",
            cluster_id=f"{cluster_id:x}",
            directory_id=f"{directory_id:x}",
            applied_index=machine.applied.index,
            revision=machine.store.revision,
        )
        return Recovered(
            member_id=member_id,
            cluster_id=cluster_id,
            directory_id=directory_id,
            has_joined=has_joined,
            initial_peers=peers_of(known, member_id),
            joins_as_learner=joining is not None and joining.own.is_learner,
            identity_index=identity_index,
            wal=wal,
            raft_log=raft_log,
            hard_state=hard_state,
            snapshot=snapshot,
            snapshot_files=self._snapshot_files,
            machine=machine,
        )


@contextmanager
def _explained(config: MemberConfig) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise unusable_directory(config, error) from error
    except (DirectoryInUse, DiskFailure, EngineDamage, MalformedContext, MalformedProposal, WalDamage) as error:
        raise StartRefused(message_of(error)) from error


def _as_started(config: MemberConfig, own: Statement, *, is_forced: bool) -> Statement:
    """Add what follows from the flags. They give the address of a member that is forced, or not yet in its own log."""
    urls = (chosen_peer_urls(config) if is_forced else ()) or own.peer_urls
    urls = urls or tuple(map(str, config.initial_advertise_peer_urls))
    founded = is_founder(own.member_id, urls, config.initial_cluster_token)
    own = msgspec.structs.replace(own, flagged_urls=tuple(peer_urls_to_query(config)))
    return msgspec.structs.replace(own, peer_urls=urls, advertised_urls=chosen_peer_urls(config), is_founder=founded)


def _last_index(files: _Files) -> int:
    return files.contents.entries[-1].index if files.contents.entries else files.snapshot.index


def unusable_directory(config: MemberConfig, error: OSError) -> StartRefused:
    """Explain a file system error during startup."""
    hint = "choose a --data-dir that this user can create and write to"
    if isinstance(error, PermissionError):
        hint = advise(hint, then("; ", how_to_grant_access()))
    elif error.errno == errno.EIO:
        hint = "check the disk"
    elif remedy := how_to_fix(error.errno, Path(error.filename or config.layout.member)):
        hint = advise(hint, then(", ", "or ", remedy)) if error.errno == errno.EROFS else remedy
    path = error.filename or config.data_dir
    return StartRefused(advise(f"{path} cannot be used to store data: {error.strerror or error}", then("; ", hint)))


def _known_members(contents: WalContents, joining: Joining | None, *, has_joined: bool) -> Sequence[Member]:
    """Return the members known before replay, from `joining` or the log's bootstrap entries.

    A member that joined in an earlier run gets an empty list, because its log may start with an obsolete membership.
    """
    if joining is not None:
        return joining.members
    first = takewhile(_names_first_member, () if has_joined else contents.entries)
    return [_member_named_by(entry) for entry in first]


def _member_named_by(entry: Entry) -> Member:
    return decode_member_context(decode_conf_change(entry.data).context).member


def _names_first_member(entry: Entry) -> bool:
    return entry.term == BOOTSTRAP_TERM and entry.type is EntryType.CONF_CHANGE
