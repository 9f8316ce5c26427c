"""`--force-new-cluster`: recovers from quorum loss by turning one member into a single-member cluster.

A committed removal entry is appended for every other member, so startup proceeds normally and future members see the
same history. The entire local log is treated as committed. This may include unacknowledged writes, but preserves every
acknowledged write that reached this member. (etcd discards entries not known to be committed.)

The other members may in fact be running. The removals are therefore preceded by a new origin
(`storage/identity/history.py`), so that those members are refused as another cluster, instead of being told to stop.

The flag takes effect only once, because leaving it in a unit file would otherwise remove new members on every restart.
A marker file records that it was used, and starting without the flag deletes the marker.
"""

from __future__ import annotations

from typing import Final

from trioetcd.config import MemberConfig, StartRefused
from trioetcd.log import Logger
from trioetcd.raft import decode_conf_change, encode_conf_change
from trioetcd.raft.types import ConfChange, ConfChangeType, Entry, EntryType, HardState
from trioetcd.storage.filesystem import FileSystem
from trioetcd.storage.identity.history import Cause
from trioetcd.storage.identity.lineage import ANNOUNCER, Announcement, Lineage, Record
from trioetcd.storage.internal_ops import MemberAttributes
from trioetcd.storage.machine import StateMachine
from trioetcd.storage.members import Member, Membership, encode_member_context
from trioetcd.storage.requests import Proposal, RaftRequest, decode_proposal, encode_proposal
from trioetcd.storage.wal import WalContents, WriteAheadLog
from trioetcd.storage.writes import PendingWrites

NOTE: Final = "forced-new-cluster"

_CHANGES: Final = frozenset({EntryType.CONF_CHANGE, EntryType.CONF_CHANGE_V2})


def must_remove_others(config: MemberConfig, filesystem: FileSystem, log: Logger) -> bool:
    """Return whether `--force-new-cluster` takes effect now. Delete the marker if the flag is no longer set."""
    note = config.data_dir / "member" / NOTE
    if not filesystem.exists(note):
        return config.force_new_cluster
    if config.force_new_cluster:
        log.warning(
            "--force-new-cluster has no effect because the previous start already used it; remove the flag; "
            "to force it again, start once without it, then with it",
            note=str(note),
        )
    else:
        filesystem.unlink(note)
        filesystem.sync_directory(note.parent)
    return False


def write_note(config: MemberConfig, filesystem: FileSystem) -> None:
    """Write the marker file. Call this after the other members have been removed, or before joining a cluster."""
    directory = config.data_dir / "member"
    if not filesystem.exists(directory / NOTE):
        filesystem.create(directory / NOTE).close()
    filesystem.sync_directory(directory)


def remove_others(
    wal: WriteAheadLog,
    contents: WalContents,
    *,
    machine: StateMachine,
    member_id: int,
    origin: int,
    peer_urls: tuple[str, ...],
    log: Logger,
) -> WalContents:
    """Durably append entries that remove all other members, and return the updated WAL contents.

    `peer_urls` replace this member's registered URLs, unless there are none.
    """
    members = members_at_end(contents, machine)
    if member_id not in {one.id for one in members}:
        raise StartRefused(
            f"member {member_id:x} is missing from the membership in its own log; use --force-new-cluster "
            "on a member that was not removed"
        )
    own = next(one for one in members if one.id == member_id)
    others = [one for one in members if one.id != member_id]
    last_index = contents.entries[-1].index if contents.entries else machine.applied.index
    term = contents.hard_state.term
    changes = [ConfChange(ConfChangeType.REMOVE_NODE, one.id, encode_member_context(one)) for one in others]
    if own.is_learner:  # promote first, because the last voter cannot be removed
        context = encode_member_context(own, is_promote=True)
        changes.insert(0, ConfChange(ConfChangeType.ADD_NODE, own.id, context))
    if peer_urls and set(peer_urls) != set(own.peer_urls):
        moved = encode_member_context(own._replace(peer_urls=peer_urls))
        changes.append(ConfChange(ConfChangeType.UPDATE_NODE, own.id, moved))
    announcement = Announcement(term, origin, cause=Cause.FORCE, evicted=tuple(one.id for one in others))
    announced = encode_proposal(Proposal(0, (RaftRequest(announcement.as_request()),)))
    entries = [Entry(term, last_index + 1, EntryType.NORMAL, announced)] + [
        Entry(term, index, EntryType.CONF_CHANGE, encode_conf_change(change))
        for index, change in enumerate(changes, last_index + 2)
    ]
    hard_state = HardState(term=term, vote=contents.hard_state.vote, commit=last_index + len(entries))
    wal.append(hard_state, entries)
    wal.sync()
    log.warning(
        "forced a new single-member cluster: all other members were removed",
        member_id=f"{member_id:x}",
        removed=[f"{one.id:x} {one.name} {','.join(one.peer_urls)}" for one in others],
        history=f"{origin:x}",
        peer_urls=list(peer_urls or own.peer_urls),
        known_commit=contents.hard_state.commit,
        last_index=last_index,
    )
    return contents._replace(hard_state=hard_state, entries=[*contents.entries, *entries])


def lineage_at_end(contents: WalContents, machine: StateMachine) -> Record:
    """Return the origin and seed that result from applying the committed entries."""
    lineage = Lineage(engine=machine.engine, writes=PendingWrites(machine.engine))  # never flushed
    for term, index, kind, data in contents.entries:
        if machine.applied.index < index <= contents.hard_state.commit and kind is EntryType.NORMAL and data:
            for op, _, _ in decode_proposal(data).requests:
                if isinstance(op, MemberAttributes) and op.member_id == ANNOUNCER:
                    lineage.announce(op, term=term, index=index, revision=0)
    record = lineage.record
    return Record(origin=record.origin, seed=record.seed, is_seed_optional=record.is_seed_optional)


def members_at_end(contents: WalContents, machine: StateMachine) -> tuple[Member, ...]:
    """Return the membership that results from applying the entire log."""
    membership = Membership(engine=machine.engine, writes=PendingWrites(machine.engine))  # never flushed
    for entry in contents.entries:
        if entry.index <= machine.applied.index:
            continue
        if entry.type in _CHANGES:
            change = decode_conf_change(entry.data)
            if membership.check(change) is None:
                membership.apply(change, index=entry.index)
        elif entry.data:  # a request can change the learner limit, which decides whether later changes are valid
            for op, _, _ in decode_proposal(entry.data).requests:
                if isinstance(op, MemberAttributes):
                    membership.set_attributes(op.member_id, op.name, op.client_urls)
                elif (apply := membership.changes.get(type(op))) is not None:
                    apply(op)
    return membership.members()
