"""Computes the membership and the identity at the end of a WAL, without applying it to the database."""

from collections.abc import Iterable
from typing import Final, NamedTuple, Protocol

from trioetcd.node.identity.statement import Statement
from trioetcd.raft import decode_conf_change
from trioetcd.raft.types import Entry, EntryType
from trioetcd.storage.auth.root_setup import is_root_setup
from trioetcd.storage.engine import Engine
from trioetcd.storage.identity.claims import BLANK, BOOTSTRAP_TERM, claim_of
from trioetcd.storage.identity.encoding import CHANGE_START, decode_change
from trioetcd.storage.identity.lineage import Lineage, LineageStore
from trioetcd.storage.internal_ops import ClusterVersionSet, MemberAttributes, TokenGranted
from trioetcd.storage.machine import AppliedPosition
from trioetcd.storage.members import Member, Membership
from trioetcd.storage.requests import decode_proposal
from trioetcd.storage.wal import WalContents
from trioetcd.storage.writes import PendingWrites

_CHANGES: Final = frozenset({EntryType.CONF_CHANGE, EntryType.CONF_CHANGE_V2})
_BOOKKEEPING: Final = (MemberAttributes, ClusterVersionSet, TokenGranted)


class Database(Protocol):
    """The part of a `StateMachine` that needs no index."""

    @property
    def engine(self) -> Engine: ...

    @property
    def applied(self) -> AppliedPosition: ...


class LogEnd(NamedTuple):
    """`members` include uncommitted changes. The other fields reflect only committed entries.

    The revisions in `lineage` are wrong, because writes are skipped.
    """

    members: tuple[Member, ...]
    removed: frozenset[int]
    lineage: Lineage
    term: int
    commit: int
    identity_index: int
    """The last committed entry that changes the membership or the recorded directories, or 0."""
    committed_members: tuple[Member, ...]

    def statement(self, *, member_id: int, cluster_id: int, directory_id: int) -> Statement:
        own = next((one for one in self.members if one.id == member_id), None)
        is_added = own is not None or member_id in self.removed
        return Statement(
            member_id=member_id,
            cluster_id=cluster_id,
            directory_id=directory_id,
            peer_urls=() if own is None else own.peer_urls,
            members=self.members,
            claim=claim_of(self.lineage, term=self.term, applied=self.commit) if is_added else BLANK,
            lineage=self.lineage,
        )


def is_unused(entries: Iterable[Entry]) -> bool:
    """Return whether a whole log has only logins and what members propose by themselves, and no client's change."""

    def is_bookkeeping(entry: Entry) -> bool:
        if entry.type in _CHANGES:
            return entry.term == BOOTSTRAP_TERM
        if not entry.data:
            return True
        proposal = decode_proposal(entry.data)
        return all(isinstance(one.op, _BOOKKEEPING) for one in proposal.requests) or is_root_setup(proposal)

    return all(map(is_bookkeeping, entries))


def read_log_end(contents: WalContents, machine: Database, *, is_exact: bool = True) -> LogEnd:
    """Without `is_exact`, most entries are not decoded, so names and the learner limit may be out of date."""
    engine = machine.engine
    membership = Membership(engine=engine, writes=PendingWrites(engine))  # neither is ever flushed
    lineage = LineageStore(engine=engine, writes=PendingWrites(engine))
    commit, commit_term, identity_index = machine.applied.index, machine.applied.term, 0
    committed_members = None
    for entry in contents.entries:
        term, index, kind, data = entry
        if index <= machine.applied.index:
            continue
        directories = lineage.record.directories
        if is_committed := index <= contents.hard_state.commit:
            commit, commit_term = index, term
        if kind in _CHANGES:
            if not is_committed and committed_members is None:
                committed_members = membership.members()
            change = decode_conf_change(data)
            if membership.check(change) is None:
                membership.apply(change, index=index)
        elif data and (is_exact or CHANGE_START in data):
            for op, _, _ in decode_proposal(data).requests:
                if not isinstance(op, MemberAttributes):
                    # A request can change the learner limit, which decides whether later changes are valid.
                    if (apply := membership.changes.get(type(op))) is not None:
                        apply(op)
                elif (announced := decode_change(op, index)) is None:
                    membership.set_attributes(op.member_id, op.name, op.client_urls)
                elif is_committed:
                    lineage.apply(announced, term=term, index=index, revision=0)
        if is_committed and (kind in _CHANGES or lineage.record.directories is not directories):
            identity_index = index
    members = membership.members()
    committed_members = members if committed_members is None else committed_members
    return LogEnd(members, membership.removed(), lineage.record, commit_term, commit, identity_index, committed_members)
