"""Checks of the starts that operators rarely need: `--force-new-cluster`, a restore, and an interrupted first start.

All run on copies of a member's disk, and may lose power at any operation.
"""

from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from random import Random

from tests.simulation.member import ThreadedMember
from tests.simulation.model import Checkpoint, Model
from tests.simulation.recovery import recover
from tests.simulation.state_checks import check_state
from trioetcd.config import MemberConfig, StartRefused
from trioetcd.log import null_logger
from trioetcd.node.environment import Environment
from trioetcd.node.recovered import Recovered
from trioetcd.raft import decode_conf_change_entry
from trioetcd.raft.types import NORMAL, Entry
from trioetcd.scheduling.slicing import UNLIMITED
from trioetcd.startup.restore.restore import restore
from trioetcd.startup.rules.initial_cluster import initial_members
from trioetcd.storage.engine.transfer import write_engine
from trioetcd.storage.machine import Committed
from trioetcd.storage.members import Member
from trioetcd.storage.requests import decode_proposal
from trioetcd.storage.wal import WriteAheadLog
from trioetcd.testing.disk import CrashMode, MemoryFileSystem
from trioetcd.testing.engines import MemoryEngineFolder


class _PowerLost(BaseException):
    pass


def entries_of(recovered: Recovered) -> list[Entry]:
    log = recovered.raft_log
    first, last = log.first_index(), log.last_index()
    return list(log.entries(first, last + 1, 1 << 40)) if first <= last else []


def _replay(recovered: Recovered) -> tuple[Member, ...]:
    """Apply the whole log, and return the members."""
    machine = recovered.machine
    for entry in entries_of(recovered):
        term, index, kind, data = entry
        if index <= machine.applied.index:
            continue
        if kind is NORMAL:
            machine.apply([Committed(index, term, decode_proposal(data) if data else None)])
        else:
            change, conf_state = decode_conf_change_entry(entry), machine.applied.conf_state
            refusal = machine.members.check(change)
            machine.apply_conf_change(index=index, term=term, change=change, conf_state=conf_state, refusal=refusal)
    return machine.members.members()


def check_forced_start(config: MemberConfig, environment: Environment, entries: list[Entry], random: Random) -> None:
    """A forced start keeps the whole log, durably leaves one voter, and takes effect only once."""
    logs = []
    for _ in range(2):
        try:
            with recover(replace(config, force_new_cluster=True), environment) as recovered:
                logs.append((recovered.hard_state, entries_of(recovered)))
                left = [(one.id, one.is_learner) for one in _replay(recovered)]
                assert left == [(recovered.member_id, False)], f"a forced start left the wrong members: {left}"
                assert recovered.hard_state.commit == recovered.raft_log.last_index(), "a forced start lost entries"
        except StartRefused as refusal:
            if logs or "missing from the membership" not in str(refusal):
                raise
            with recover(config, environment) as recovered:
                is_member = any(one.id == recovered.member_id for one in _replay(recovered))
            assert not is_member, "a forced start was refused for a member that its log lists"
            return
        environment.filesystem.crash(random, CrashMode.DROP)
    assert logs[0] == logs[1], "a forced start was not durable, or was repeated"
    assert logs[0][1][: len(entries)] == entries, "a forced start changed the log"


class NewDisk:
    """An empty disk for a member, which loses power at one of the operations of a piece of work."""

    def __init__(self, member: ThreadedMember, random: Random) -> None:
        self._random = random
        self.filesystem = MemoryFileSystem()
        directory = member.config.data_dir / "member"
        self.engines = MemoryEngineFolder(filesystem=self.filesystem, directory=directory, random=random)
        self.environment = replace(
            member._environment(),
            filesystem=self.filesystem,
            engine_folder=self.engines,
            log=null_logger(),
            slice_size=UNLIMITED,
        )

    def interrupt(self, work: Callable[[], object], operations: int) -> bool:
        """Lose power within `operations` or after the work, and return whether it had finished."""
        left, is_finished = iter(range(self._random.randrange(operations))), False

        def count(_: str) -> None:
            if next(left, None) is None:
                raise _PowerLost

        self.filesystem.before_operation = count
        with suppress(_PowerLost):
            work()
            is_finished = True
        self.filesystem.before_operation = None
        mode = self._random.choice([CrashMode.DROP, *CrashMode])
        self.filesystem.crash(self._random, mode)
        self.engines.crash(mode)
        return is_finished


def check_first_start(member: ThreadedMember, random: Random) -> None:
    """However often the first start is interrupted, the next one writes the same first entries."""
    disk, logs = NewDisk(member, random), []
    config = replace(member.config, initial_cluster_state="new")  # the member may have joined

    def start() -> None:
        with recover(config, disk.environment) as recovered:
            logs.append((recovered.member_id, recovered.hard_state, entries_of(recovered), recovered.initial_peers))

    for _ in range(2):
        disk.interrupt(start, 35)
    start()
    _, hard_state, entries, peers = logs[-1]
    size = len(initial_members(config))
    assert len(entries) == hard_state.commit == len(peers) + 1 == size, f"wrong first entries: {logs[-1]}"
    assert logs == logs[-1:] * len(logs), f"a repeated first start changed the member: {logs}"


def check_restore(member: ThreadedMember, model: Model, at: Checkpoint, random: Random) -> None:
    """A restore leaves the complete state, no data at all, or a directory that refuses to start."""
    disk, config = NewDisk(member, random), member.config
    with member.parts.machine.view()[1] as view:
        stream = list(write_engine(view))
    places = {"filesystem": disk.filesystem, "engine_folder": disk.engines, "wal_segment_bytes": 8000}
    is_finished = disk.interrupt(lambda: restore(stream, config=config, log=null_logger(), **places), 70)
    has_log = WriteAheadLog.exists(disk.filesystem, config.wal_directory)
    has_data = has_log or disk.filesystem.list_directory(config.data_dir / "member")
    try:
        with recover(config, disk.environment) as recovered:
            if has_data or is_finished:
                machine, expected = recovered.machine, [one.id for one in initial_members(config)]
                machine.store.compaction.finish()
                full_ttls = {lease_id: (ttl, 0) for lease_id, (ttl, _) in at.leases.items()}
                check_state(machine, model, at._replace(leases=full_ttls), "after a restore")
                ids = [one.id for one in machine.members.members()]
                assert ids == list(recovered.raft_log.initial_state()[1].voters) == expected, "wrong restored members"
                assert recovered.hard_state.term >= machine.applied.term, "a restored member's term is too low"
    except StartRefused:
        if is_finished:
            raise
    if is_finished:
        _check_lost_files(disk, config, random)


def _check_lost_files(disk: NewDisk, config: MemberConfig, random: Random) -> None:
    """A member must not start after it has lost its WAL, its snapshot file or its database's contents."""
    lost = random.choice([config.wal_directory, config.snapshot_directory, "database", "contents"])
    if isinstance(lost, str):
        disk.engines.remove()
        if lost == "contents":
            disk.engines.open(create=True).close()
    else:
        for name in disk.filesystem.list_directory(lost):
            disk.filesystem.unlink(lost / name)
    with suppress(StartRefused), recover(config, disk.environment):
        raise AssertionError(f"a member started without its {lost}")
