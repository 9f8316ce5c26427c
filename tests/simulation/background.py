"""Invariants and deadlines that are polled during traffic, because a restart or a pause would hide their violation."""

import math
from collections.abc import Callable, Iterator

import trio

from tests.simulation.final_state import check_restart
from tests.simulation.health import compaction_seconds
from tests.simulation.member import ThreadedMember
from tests.simulation.operations import MEMBERS_MAX, Rig
from tests.simulation.world import World
from trioetcd.node.consensus import wal_pins, write_behind
from trioetcd.node.leases.lessor import _BUCKET_SECONDS, _SPREAD_RATE, RETRY_SECONDS
from trioetcd.raft.progress import ProgressState
from trioetcd.storage.machine import StateMachine
from trioetcd.storage.mvcc.watch_hub import WatchHub
from trioetcd.storage.mvcc.watcher import Watcher, WatcherSet

_POLL_SECONDS = 0.3
_STEP_DOWN_SECONDS = 3.0  # a leader checks its quorum once per election timeout

_Job = tuple[str, float, Callable[[], bool]]
"""Pending work: its name, the seconds that it may take, and a function that returns whether it is done."""


class BackgroundChecks:
    def __init__(self, world: World, rig: Rig) -> None:
        self._world = world
        self._cluster = rig.cluster
        self._model = rig.model
        self._monitor = rig.monitor
        self._health = rig.health
        self._processor = rig.processor
        self._has_parts = world.settings["slice_size"].size_bytes == 1  # each tombstone then takes a disk write
        self._auth_revision = 0  # as of the last `check_restart`
        self._deadlines: dict[tuple[object, str], tuple[float, Callable[[], bool]]] = {}  # by store and job name

    async def run(self) -> None:
        while True:
            await trio.sleep(_POLL_SECONDS)
            previous, self._deadlines = self._deadlines, {}
            for member in self._cluster.running:
                if not member.serves_peers or member.has_failed:
                    continue  # it has failed or stopped, and only waits for canceled lock calls to clean up
                self._check_membership(member)
                self._check_stored_access(member)
                self._check_lease_timers(member)
                self._check_timeouts(member)
                for name, seconds, is_done in self._pending_jobs(member):
                    key = member.parts.machine.store, name
                    if key not in previous or previous[key][1]():
                        previous[key] = trio.current_time() + seconds, is_done
                    deadline, _ = self._deadlines[key] = previous[key]
                    assert trio.current_time() <= deadline, (
                        f"{name} missed its deadline: it was due on {member.name} at {deadline} s"
                    )

    def _check_membership(self, member: ThreadedMember) -> None:
        machine, peers = member.parts.machine, member.parts.driver._transport._peers
        listed = {one.id for one in machine.members.members()}
        if member.id in listed and machine.applied.index > MEMBERS_MAX:  # until then, flags name the peers
            actual = {member.id, *(peer_id for peer_id, peer in peers.items() if peer.is_member)}
            assert actual == listed, (
                f"transport peers differ from the member list: {member.name}: expected {listed}, got {actual}"
            )

    def _check_stored_access(self, member: ThreadedMember) -> None:
        """Reload one member's state after each change to users or roles."""
        machine = member.parts.machine
        if (
            machine.auth.revision > self._auth_revision
            and machine.is_written
            and not member.parts.snapshotter.is_installing
        ):
            self._auth_revision = machine.auth.revision
            check_restart(member)

    def _check_timeouts(self, member: ThreadedMember) -> None:
        """Every proposal and read gets an outcome and is forgotten. Clients that time out first would not notice."""
        overdue = trio.current_time() - member.config.request_timeout_seconds - 2 * member.config.tick_seconds
        late = [batch for batch in member.parts.proposals._in_flight if batch.proposed_at < overdue]
        for component in (member.parts.proposals, member.parts.reads):
            waiters = self._monitor.waiters[component]
            while waiters and waiters[0][0] < overdue:
                late += [waiter for _, waiter in [waiters.popleft()] if waiter.is_waiting]
        assert member.is_exiting or not late, f"requests were kept past their timeout: {member.name}: {late}"

    def _check_lease_timers(self, member: ThreadedMember) -> None:
        """Check the deadlines themselves, because the next election replaces them before most are due."""
        parts, now = member.parts, member.parts.lessor._clock()
        stalled_seconds = trio.current_time() - now
        lessor, applied = parts.lessor, parts.machine.applied
        is_current = applied.term == lessor._term == parts.leadership.term and lessor._leases is parts.machine.leases
        if not (is_current and member.is_leader and self._monitor.is_latest(applied)):
            return
        extension = member.config.election_timeout_ms / 1000 + self._model.grants / _SPREAD_RATE  # by a new leader
        buckets = sorted(lessor._expiries._buckets.items(), reverse=True)
        checked_at = {lease: (bucket - 1) * _BUCKET_SECONDS for bucket, leases in buckets for lease in leases}
        for lease in parts.machine.leases.all.values():
            earliest = self._model.promised_until.get(lease.id, 0) - stalled_seconds - 1e-6
            latest = now + lease.ttl_seconds + extension + 1e-6
            assert earliest <= lease.expires_at <= latest, (
                f"a lease has the wrong deadline: {lease.id:x} at {lease.expires_at}, expected {earliest} to {latest}"
            )
            assert checked_at.get(lease, math.inf) <= max(lease.expires_at + extension, now + RETRY_SECONDS), (
                f"a lease is not scheduled to expire on time: {lease.id:x}"
            )

    def _pending_jobs(self, member: ThreadedMember) -> Iterator[_Job]:
        """Yield the work that a member has now. A job that is not yielded at the next poll is excused."""
        if member.is_exiting:
            return
        if member.is_leader and self._lacks_quorum(member):
            before = member.parts.leadership.term, member.late_messages  # a late message restarts the deadline
            yield (
                "stepping down",
                _STEP_DOWN_SECONDS,
                lambda: (member.parts.leadership.term, member.late_messages) > before,
            )
        if member.is_leader and self._awaits_finished_transfer(member):
            yield "resuming replication after a snapshot transfer", _POLL_SECONDS / 2, lambda: False
        yield from self._hold_jobs(member)
        if not (member.is_slower_than(self._world.disk_seconds) or self._processor.slow_slices):
            yield from self._storage_jobs(member)
            yield from self._watch_jobs(member)

    def _receivers(self, member: ThreadedMember) -> set[int]:
        return {one.message.to for one, sender in self._monitor.transfers.items() if sender is member.parts.snapshotter}

    def _awaits_finished_transfer(self, leader: ThreadedMember) -> bool:
        """Return whether replication to a follower is paused for a snapshot that is not being sent."""
        sending, followers = self._receivers(leader), leader.parts.raw_node._core.tracker.progress
        return any(one.state is ProgressState.SNAPSHOT and to not in sending for to, one in followers.items())

    def _hold_jobs(self, member: ThreadedMember) -> Iterator[_Job]:
        """Only a leader pins WAL segments, for a live member. `check_at_rest` covers one that has caught up."""
        parts, late_messages = member.parts, member.late_messages
        for to, pin in parts.pins._pins.items():

            def is_over(to: int = to, pin: object = pin) -> bool:
                return parts.pins._pins.get(to) is not pin or member.late_messages > late_messages

            is_down = not any(one.id == to for one in self._cluster.running) and to not in self._receivers(member)
            if to not in parts.raw_node.status().progress:
                yield f"releasing the WAL for former follower {to:x}", 2 * member.config.tick_seconds, is_over
            elif is_down and "tick" not in vars(parts.raw_node):
                seconds = (wal_pins.SILENT_ELECTIONS + 1) * member.config.election_timeout_ms / 1000 + _POLL_SECONDS
                yield f"releasing the WAL for dead follower {to:x}", seconds, is_over

    def _lacks_quorum(self, leader: ThreadedMember) -> bool:
        if "tick" in vars(leader.parts.raw_node):
            return False  # its clock is frozen
        voters, is_cut = leader.parts.machine.applied.conf_state.voters, self._cluster.network.is_cut
        peers = [one for one in self._cluster.running if one.id in voters and one is not leader]
        silent = [one for one in peers if is_cut(one.name, leader.name)]
        return len(voters) - len(silent) <= len(voters) // 2

    def _storage_jobs(self, member: ThreadedMember) -> Iterator[_Job]:
        parts, machine = member.parts, member.parts.machine
        compaction, engine = machine.store.compaction, machine.engine
        batches, revision = engine.accepted_batches, compaction.revision
        seconds = self._health.bound_seconds + 1  # a short fault may fall between two polls
        if not machine.is_written:
            yield self._deletion_job(machine, seconds)
        if engine.flushed_batches < batches:
            yield "a flush", seconds + write_behind.FLUSH_SECONDS, lambda: engine.flushed_batches >= batches
        if parts.snapshotter.is_due and not (self._has_parts and machine.store.pending_deletions):
            saved = parts.driver.status().snapshot_index
            yield "a snapshot", 2 * seconds, lambda: parts.driver.status().snapshot_index > saved
        if compaction.is_pending and not machine.is_behind:
            backlog = sum(due < revision for due in machine.store.compaction_hashes._due)
            seconds = 0.5 + compaction_seconds(self._world, self._model, backlog=backlog)
            yield "a compaction", seconds, lambda: compaction.finished_revision >= revision

    def _deletion_job(self, machine: StateMachine, seconds: float) -> _Job:
        """A later deletion is finished together with this one, so its parts restart the deadline."""
        index, revision, store = machine.applied.index, machine.store.revision, machine.store
        parts = self._has_parts * sum(len(one.keys) for one in store.pending_deletions)

        def is_done_or_extended() -> bool:
            is_extended = self._has_parts and any(one.main > revision for one in store.pending_deletions)
            return machine.written.index >= index or is_extended

        return "a large deletion", seconds + parts * self._world.disk_seconds, is_done_or_extended

    def _watch_jobs(self, member: ThreadedMember) -> Iterator[_Job]:
        """A lagging watcher with space in its queue must be served. Clients would hide this bug by reconnecting."""
        hub = member.parts.machine.watch_hub
        if positions := self._ready_positions(hub):
            yield "a lagging watcher", _POLL_SECONDS / 2, lambda: self._ready_positions(hub) != positions

    def _ready_positions(self, hub: WatchHub) -> dict[Watcher, int]:
        return {
            watcher: watcher.next_revision
            for watcher in hub._unsynced
            if watcher.stream.has_capacity
            and not (hub._is_compacted(watcher) or watcher in hub._replaying)
            and (watcher.next_revision <= hub.store.written_revision or not self._awaits_deletion(watcher))
        }

    def _awaits_deletion(self, watcher: Watcher) -> bool:
        """Return whether the watcher's next revision deletes one of its keys."""
        changes = (event.kv for event in self._model.events if event.kv.mod_revision == watcher.next_revision)
        return any(not kv.version and WatcherSet([watcher]).of(kv.key) for kv in changes)
