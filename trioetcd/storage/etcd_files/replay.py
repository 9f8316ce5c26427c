"""Replays etcd's WAL on top of the state imported from its database."""

import base64
from collections.abc import Sequence
from typing import Final

import bcrypt

from trioetcd.api import messages as m
from trioetcd.api.proto_codec import ProtoError, decode
from trioetcd.api.schema import fields_of
from trioetcd.storage.auth.access import AuthInfo
from trioetcd.storage.auth.records import ROOT_USER
from trioetcd.storage.etcd_files.apply_rules import UnknownOutcome, was_permitted
from trioetcd.storage.etcd_files.raft_messages import InternalRaftRequest, RaftEntry, RequestHeader
from trioetcd.storage.etcd_files.v2_replay import replay_v2
from trioetcd.storage.etcd_files.v2_store import V2Snapshot, v2_request
from trioetcd.storage.internal_ops import LeasesRemaining
from trioetcd.storage.machine import Committed, StateMachine
from trioetcd.storage.requests import Proposal, RaftRequest

_NO_OPERATION: Final = frozenset(("header", "ID"))
_OPERATIONS: Final = tuple(one.name for one in fields_of(InternalRaftRequest) if one.name not in _NO_OPERATION)


class EntryDamage(Exception):
    """A WAL entry cannot be replayed."""


def replay(machine: StateMachine, entries: Sequence[RaftEntry], v2: V2Snapshot) -> None:
    """Apply the entries that are missing from the database or from the v2 snapshot.

    Configuration changes do not affect the members, because the new cluster has its own membership.
    """
    replay_v2(machine.v2, v2, entries, is_before_3_5=machine.applied.term == 0)  # see `state.position`
    applied = machine.applied.index
    for entry in entries:
        if entry.Index > applied:
            has_proposal = entry.Type == 0 and entry.Data and v2_request(entry.Data) is None
            machine.apply([Committed(entry.Index, entry.Term, _proposal(machine, entry) if has_proposal else None)])


def _proposal(machine: StateMachine, entry: RaftEntry) -> Proposal | None:
    try:
        request = decode(InternalRaftRequest, entry.Data)
    except ProtoError as error:
        raise EntryDamage(f"entry {entry.Index} of etcd's log cannot be read: {error}") from error
    op = next((one for name in _OPERATIONS if (one := getattr(request, name)) is not None), None)
    if op is None:  # a read, a token, or a member's attributes
        return None
    header = request.header or RequestHeader()
    try:
        if not was_permitted(machine, AuthInfo(header.username, header.auth_revision), op):
            return None
    except UnknownOutcome as error:
        raise EntryDamage(
            f"entry {entry.Index} of etcd's WAL is {error}, which only some etcd releases accept. Start etcd on this "
            "directory so that it applies the entry, wait until it is healthy, stop it with SIGTERM, and try again"
        ) from error
    # Applied as root, because the state machine's own permission checks are stricter than etcd's.
    return Proposal(entry.Index, (RaftRequest(_convert(op, entry.Term), ROOT_USER, machine.auth.revision),))


def _convert(op: object, term: int) -> object:
    """Convert an etcd operation to its trioetcd equivalent."""
    if isinstance(op, m.LeaseCheckpointRequest):
        return LeasesRemaining(term, op.checkpoints)
    if isinstance(op, m.AuthUserAddRequest | m.AuthUserChangePasswordRequest) and op.password and not op.hashedPassword:
        # etcd before 3.4.22 wrote plaintext passwords to its WAL.
        op.hashedPassword = base64.b64encode(bcrypt.hashpw(op.password.encode(), bcrypt.gensalt(10))).decode()
    return op
