"""`--force-new-cluster`: recovers from quorum loss by turning one member into a single-member cluster.

A committed removal entry is appended for every other member, so startup proceeds normally and future members see the
same history. The entire local log is treated as committed. This may include unacknowledged writes, but preserves every
acknowledged write that reached this member. (etcd discards entries not known to be committed.)

The other members may come back. The removals are therefore preceded by a new origin (`storage/identity/history.py`), so
that those members are not simply told that they were removed: `startup/rules/rules.py` decides which side stops.

Clients may have seen writes that this member lacks, even if it is the only voter: its directory may be an old copy. So
another entry skips their revisions (`storage/mvcc/gaps.py`).

The flag takes effect only once, because leaving it in a unit file would otherwise remove new members on every restart.
A marker file records that it was used, and starting without the flag deletes the marker.
"""

from contextlib import suppress
from dataclasses import replace

import trio

from trioetcd.config import (
    ConfigError,
    MemberConfig,
    StartRefused,
    parse_url,
    same_urls,
    url_keys,
    urls_except,
)
from trioetcd.log import Logger
from trioetcd.net.sockets.steps import LOOKUP_SECONDS
from trioetcd.node.identity.own_record import chosen_peer_urls, has_moved
from trioetcd.node.identity.statement import Statement
from trioetcd.raft import encode_conf_change
from trioetcd.raft.types import ConfChange, ConfChangeType, Entry, EntryType, HardState
from trioetcd.startup.files.log_end import read_log_end
from trioetcd.startup.files.stale_checkpoints import clearing_requests
from trioetcd.startup.rules.initial_cluster import Resolve
from trioetcd.storage.disk.filesystem import FileSystem
from trioetcd.storage.identity.encoding import encode_change
from trioetcd.storage.identity.history import Cause
from trioetcd.storage.identity.lineage import FIRST_RELEASE_WITH_GAPS, LineageChange
from trioetcd.storage.internal_ops import RevisionsSkipped
from trioetcd.storage.machine import StateMachine
from trioetcd.storage.members import encode_member_context
from trioetcd.storage.mvcc.scan import FIRST_REVISION
from trioetcd.storage.requests import Proposal, RaftRequest, encode_proposal
from trioetcd.storage.wal import WalContents, WriteAheadLog


async def with_registered_urls(config: MemberConfig, own: Statement, resolve: Resolve) -> MemberConfig:
    """Return `config` with the registered peer URLs in place of the advertised ones, if both resolve alike.

    As in etcd, a member may advertise its IP address and be registered by name. Such a member has not moved.
    """
    member = next((one for one in own.members if one.id == own.member_id), None)
    if member is None or not has_moved(config, own.members):
        return config
    # After a real move, the old name may be gone, so lookups are not retried.
    with trio.move_on_after(LOOKUP_SECONDS), suppress(OSError, ConfigError):
        registered, advertised = tuple(map(parse_url, member.peer_urls)), config.initial_advertise_peer_urls
        addresses = {url.host: await resolve(url.host) for url in (*registered, *advertised) if not url.is_path}
        if same_urls(registered, advertised, addresses=addresses):
            return replace(config, initial_advertise_peer_urls=registered)
    return config


def must_remove_others(config: MemberConfig, filesystem: FileSystem, log: Logger) -> bool:
    """Return whether `--force-new-cluster` takes effect now. Delete the marker if the flag is no longer set."""
    note = config.layout.force_note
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
    """Write the marker file. Call this after the other members have been removed, or if there are none to remove."""
    if not filesystem.exists(note := config.layout.force_note):
        filesystem.create(note).close()
    filesystem.sync_directory(note.parent)


def remove_others(
    wal: WriteAheadLog,
    contents: WalContents,
    *,
    config: MemberConfig,
    machine: StateMachine,
    member_id: int,
    directory_id: int,
    origin: int,
    now_seconds: float,
    log: Logger,
) -> WalContents:
    """Durably append entries that remove all other members, and return the updated WAL contents.

    The advertised peer URLs replace this member's registered ones, unless they are the default.
    """
    end, peer_urls = read_log_end(contents, machine), chosen_peer_urls(config)
    members = end.members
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
    if peer_urls and url_keys(peer_urls) != url_keys(own.peer_urls):
        moved = encode_member_context(own._replace(peer_urls=peer_urls))
        changes.append(ConfChange(ConfChangeType.UPDATE_NODE, own.id, moved))
    known = {url for one in members for url in one.peer_urls}.union(end.lineage.guarded_urls(now_seconds))
    has_served = any(one.client_urls for one in members) or machine.store.revision > FIRST_REVISION
    announcement = LineageChange(
        term,
        origin,
        cause=Cause.FORCE,
        evicted=tuple(one.id for one in others),
        directory=(member_id, directory_id),
        former_urls=() if has_moved(config, members) else tuple(urls_except(sorted(known), peer_urls or own.peer_urls)),
        forced_at=int(now_seconds),
        oldest_release=FIRST_RELEASE_WITH_GAPS if has_served else (),
    )
    requests = [RaftRequest(encode_change(announcement)), *clearing_requests(contents.entries, machine, term)]
    if has_served:  # otherwise the store must stay recognizable as empty
        requests.append(RaftRequest(RevisionsSkipped()))
    payloads = [
        *((EntryType.NORMAL, encode_proposal(Proposal(0, (request,)))) for request in requests),
        *((EntryType.CONF_CHANGE, encode_conf_change(change)) for change in changes),
    ]
    entries = [Entry(term, index, kind, data) for index, (kind, data) in enumerate(payloads, last_index + 1)]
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
