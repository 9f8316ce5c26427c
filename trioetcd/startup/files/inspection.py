"""Read-only inspection of a stopped member's files."""

import shlex
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from itertools import combinations
from pathlib import Path
from typing import NamedTuple

import msgpack

from trioetcd.config import StartRefused
from trioetcd.config.layout import Layout
from trioetcd.log import Logger
from trioetcd.node.identity.sides import difference
from trioetcd.node.identity.statement import Statement
from trioetcd.raft.types import Entry, EntryType
from trioetcd.startup.files.bootstrap import check_log_follows_restore
from trioetcd.startup.files.log_end import read_log_end
from trioetcd.startup.files.ownership import OWN_NAME, OWNER_FILE, check_not_truncated_by_etcd, check_owner, owner_of
from trioetcd.startup.rules.marks import read_directory_id, read_mark
from trioetcd.storage.disk.filesystem import FileSystem, is_media_error
from trioetcd.storage.engine import EngineDamage
from trioetcd.storage.engine.closed_copy import open_copy
from trioetcd.storage.engine.folder import received_path
from trioetcd.storage.engine.leveldb_files import CURRENT
from trioetcd.storage.machine import Committed, StateMachine
from trioetcd.storage.members import Member
from trioetcd.storage.requests import decode_proposal
from trioetcd.storage.snapshots import SnapshotFiles
from trioetcd.storage.wal import WalContents, WalDamage, WalSnapshot, read_markers
from trioetcd.storage.wal.reading import read_log
from trioetcd.storage.wal.salvage import SalvagedLog


class Finding(NamedTuple):
    """The result of checking the WAL or the database. `fault` is empty if it is usable."""

    part: str
    text: str
    fault: str = ""
    is_log_fault: bool = False


class StoppedLog(NamedTuple):
    """A stopped member's WAL contents since its latest snapshot."""

    member_id: int
    cluster_id: int
    start: WalSnapshot
    contents: WalContents
    skipped: Sequence[str] = ()
    """The damage in earlier segments."""

    @property
    def last_index(self) -> int:
        return self.contents.entries[-1].index if self.contents.entries else self.start.index

    @property
    def last_term(self) -> int:
        return self.contents.entries[-1].term if self.contents.entries else self.start.term


class Survivor(NamedTuple):
    """A stopped member from which its cluster could be recovered. `mark` is why it may not simply be started."""

    layout: Layout
    log: StoppedLog
    own: Statement
    revision: int
    mark: str | None
    committed: tuple[int, int]
    """The index and term of the last entry that this member knows to be committed."""
    committed_members: tuple[Member, ...]
    """The members as of that entry. `own.members` are those at the end of the log."""

    @property
    def data_dir(self) -> Path:
        return self.layout.data_dir

    @property
    def last(self) -> tuple[int, int]:
        return self.log.last_index, self.log.last_term

    def entry_in(self, members: Iterable[Member]) -> Member | None:
        return next((one for one in members if one.id == self.log.member_id), None)

    def has_entry(self, index: int, term: int) -> bool:
        """Members of one history agree on their committed entries, so only later ones need comparing."""
        entries = self.log.contents.entries
        return index <= self.committed[0] or any((one.index, one.term) == (index, term) for one in entries)


def most_up_to_date(survivors: Sequence[Survivor]) -> Survivor:
    """Choose the member from which the fewest acknowledged writes can be missing. They must have one history.

    It has every entry that is known to be committed, and no other log extends its own. A mark matters only between
    logs whose ends contradict each other: a rolled-back member may have reached a later term without a right to it.
    """
    committed = max(one.committed for one in survivors)
    complete = [one for one in survivors if one.has_entry(*committed)]
    longest = [
        one for one in complete if not any(other.last > one.last and other.has_entry(*one.last) for other in complete)
    ]
    return max(longest, key=lambda one: (one.mark is None, one.log.last_term, one.log.last_index))


def require_one_history(survivors: Sequence[Survivor]) -> None:
    """Raise `StartRefused` if any two of these members would refuse each other."""
    if len({one.log.cluster_id for one in survivors}) > 1:
        names = ", ".join(f"{one.data_dir} ({one.log.cluster_id:x})" for one in survivors)
        raise StartRefused(f"the data directories belong to different clusters: {names}")
    for one, other in combinations(survivors, 2):
        if (reason := difference(one.own, other.own)) is not None:
            raise StartRefused(
                f"{one.data_dir} and {other.data_dir} have different histories. As seen from the first: {reason}. Run "
                "this command on each history's directories separately"
            )


class StoppedMember:
    """A stopped member's data. Use `held` to keep the member from starting during inspection."""

    def __init__(self, *, data_dir: Path, wal_dir: Path | None, filesystem: FileSystem, log: Logger) -> None:
        self.data_dir = data_dir
        self._layout = Layout(data_dir, wal_dir)
        self._wal_dir = self._layout.wal
        self._filesystem = filesystem
        self._log = log

    @contextmanager
    def held(self) -> Iterator[None]:
        """Lock the directory. Raises `StartRefused` if it is not a data directory, or `DirectoryInUse` if locked."""
        if not self._filesystem.exists(self.data_dir):
            raise StartRefused(f"{self.data_dir}: no such directory")
        owner = owner_of(self._filesystem, self.data_dir)
        if owner == "etcd":
            raise StartRefused(
                f"{self.data_dir} is the data directory of etcd: use `etcdutl` to inspect it, or "
                "`trioetcd utl import` to import it"
            )
        if owner != OWN_NAME:
            raise StartRefused(f"{self.data_dir} is not the data directory of a member: it has no {OWNER_FILE}")
        check_owner(self._filesystem, self.data_dir, self._log, may_be_partial=True)
        with self._filesystem.lock(self.data_dir):
            yield

    def read_log(self) -> StoppedLog:
        """Read and verify the WAL. May raise `WalDamage`."""
        check_not_truncated_by_etcd(self._filesystem, self._wal_dir)
        skipped: list[str] = []
        markers = read_markers(self._filesystem, self._wal_dir, skipped.append)
        snapshots = SnapshotFiles(fs=self._filesystem, directory=Layout(self.data_dir).snapshots)
        newest = snapshots.load_newest(markers)
        start = WalSnapshot() if newest is None else WalSnapshot(newest.index, newest.term, newest.conf_state)
        contents, _, _ = read_log(self._filesystem, self._wal_dir, start)
        member_id, cluster_id, *_ = msgpack.unpackb(contents.metadata)
        return StoppedLog(member_id, cluster_id, start, contents, skipped)

    def read_survivor(self, log: StoppedLog) -> Survivor:
        """Describe the member as it would when it starts. May raise `EngineDamage` or `CopyFailed`."""
        directory_id = read_directory_id(self._filesystem, self.data_dir)
        with self.open_state(log) as machine:
            end, revision = read_log_end(log.contents, machine), machine.store.revision
        own = end.statement(member_id=log.member_id, cluster_id=log.cluster_id, directory_id=directory_id)
        mark = read_mark(self._filesystem, self.data_dir, log.last_index)
        return Survivor(self._layout, log, own, revision, mark, (end.commit, end.term), end.committed_members)

    @contextmanager
    def open_state(self, log: StoppedLog | None = None) -> Iterator[StateMachine]:
        """Open a copy of the database for the duration of the block. May raise `EngineDamage` or `CopyFailed`.

        With `log`, this is the database that the next start would use, which may be a snapshot that is being installed.
        """
        path = Layout(self.data_dir).database
        if log is not None and self._filesystem.exists(
            (received := received_path(path.parent, log.start.index)) / CURRENT
        ):
            path = received
        with open_copy(path) as engine:
            yield StateMachine.open(engine=engine)

    @contextmanager
    def open_newest_state(self) -> Iterator[StateMachine]:
        """Open a copy of the database and replay the entire WAL, including uncommitted entries.

        Membership changes are skipped. May also raise `WalDamage`.
        """
        log = self.read_log()
        with self.open_state(log) as machine:
            self._check_position(log, machine)
            _replay(machine, log.contents.entries)
            yield machine

    @contextmanager
    def open_salvaged_state(self) -> Iterator[tuple[StateMachine, SalvagedLog]]:
        """Like `open_newest_state`, but stop at the last state that the readable files establish.

        If the database is damaged, the WAL is replayed from its first entry. Raises `StartRefused` if that is gone too.
        """
        with ExitStack() as stack:
            database = _finding("database", lambda: self._check_database([]))
            engine = stack.enter_context(open_copy(Layout(self.data_dir).database, is_empty=bool(database.fault)))
            machine = StateMachine.open(engine=engine)
            log = SalvagedLog(self._filesystem, self._wal_dir, after=machine.applied.index)
            _replay(machine, log)
            if database.fault:
                if not log.last_index:
                    raise StartRefused(
                        f"nothing can be salvaged: the WAL lacks its first entries, and {database.fault}"
                    )
                log.faults.insert(0, "the database is damaged, so the WAL was replayed from its first entry")
            yield machine, log

    def check(self) -> Iterator[Finding]:
        """Read the WAL and the database in full, yielding a finding for each."""
        logs: list[StoppedLog] = []
        yield _finding("log", lambda: self._check_log(logs))
        for damage in logs[0].skipped if logs else ():
            yield Finding(
                "log", "", f"{damage}. Recovery does not need this segment, so the member can start without it"
            )
        yield _finding("database", lambda: self._check_database(logs))

    def _check_log(self, logs: list[StoppedLog]) -> str:
        log = self.read_log()
        logs.append(log)
        contents = log.contents
        text = (
            f"member {log.member_id:x} of cluster {log.cluster_id:x}; entries up to {log.last_index} of term "
            f"{log.last_term}, committed {contents.hard_state.commit}"
        )
        if contents.torn is not None:
            text += f"; the next start will truncate {contents.torn.size_bytes} bytes left by a crash"
        return text

    def _check_database(self, logs: list[StoppedLog]) -> str:
        with self.open_state(*logs) as machine:
            applied = machine.applied.index
            records = sum(1 for _ in machine.engine.range(b"", None))
            size_bytes, revision = machine.size_bytes(), machine.store.revision
            for log in logs:
                self._check_position(log, machine)
        return f"{records} records, {size_bytes / 1e6:,.1f} MB, revision {revision}, applied up to entry {applied}"

    def _check_position(self, log: StoppedLog, machine: StateMachine) -> None:
        if not log.start.index <= (applied := machine.applied.index) <= log.last_index:
            what = f"it has entries {log.start.index} to {log.last_index}, but the database is at {applied}"
            raise WalDamage(self._wal_dir, 0, what)
        has_run = bool(read_directory_id(self._filesystem, self.data_dir))
        check_log_follows_restore(self._layout, log.start.index, log.last_index, machine, has_run=has_run)

    def how_to_salvage(self) -> str:
        """Return the advice for a damaged WAL."""
        separate = self._layout.wal_flag
        command = shlex.join(["trioetcd", "utl", "export", "--salvage", *separate, str(self.data_dir), "salvaged.snap"])
        return f"If no other member and no backup has this data, save what is still consistent: `{command}`"


def _replay(machine: StateMachine, entries: Iterable[Entry]) -> None:
    for entry in entries:
        if entry.index > machine.applied.index:
            if machine.standby.status.is_installing:
                raise StartRefused("this standby member stopped during a resync: start it once to finish that")
            is_request = entry.type is EntryType.NORMAL and entry.data
            proposal = decode_proposal(entry.data) if is_request else None
            machine.apply([Committed(entry.index, entry.term, proposal)])
    machine.durable_barrier()


def _finding(part: str, check: Callable[[], str]) -> Finding:
    """Run a check. Errors that do not show damage, such as a lack of permission, are raised."""
    try:
        return Finding(part, check())
    except (EngineDamage, OSError, StartRefused, WalDamage) as error:
        if isinstance(error, OSError) and not is_media_error(error):
            raise
        return Finding(part, "", str(error), is_log_fault=isinstance(error, WalDamage))
