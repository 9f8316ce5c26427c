"""Changes copied from another cluster: their format, and how to replay them with the same revision numbers.

A `Changes` batch is encoded as a msgpack map. Standby log entries and backup segments both store that encoding, so
a change to it needs a new request number and a new backup format.
"""

from collections.abc import Iterable
from typing import Annotated, Final, Protocol
from zlib import crc32

import msgspec

from trioetcd.api import messages as m
from trioetcd.storage.auth.records import Role, User
from trioetcd.storage.auth.store import AuthStore
from trioetcd.storage.leases import TTL_SECONDS_MAX, Leases
from trioetcd.storage.mvcc.store import MvccStore

_ENDED_LEASE_SECONDS: Final = 10
"""The TTL of a lease that ended in the source before its real TTL could be read."""
_SHORT_RUN_KEYS: Final = 256

type _Int64 = Annotated[int, msgspec.Meta(ge=-(2**63), le=2**63 - 1)]
type _Key = Annotated[bytes, msgspec.Meta(min_length=1)]


class Diverged(Exception):
    """The source's history has diverged from the copy's."""


class _Strict(msgspec.Struct, forbid_unknown_fields=True):
    """A base class that rejects unknown fields, because ignoring them would lose changes."""


class Put(_Strict, array_like=True, tag=0):
    key: _Key
    value: bytes
    lease: _Int64
    create_revision: int
    version: int


class Delete(_Strict, array_like=True, tag=1):
    """A run of deletions in ascending key order, from a range deletion or a lease revocation."""

    keys: Annotated[list[_Key], msgspec.Meta(min_length=1)]


class Revision(_Strict, array_like=True):
    number: int
    ops: Annotated[list[Put | Delete], msgspec.Meta(min_length=1)]

    @property
    def checksum(self) -> int:
        return crc32(encode_changes(self))

    @property
    def deletions(self) -> int:
        return sum(len(op.keys) for op in self.ops if isinstance(op, Delete))


class Auth(_Strict):
    """The complete auth state. Every change increases the tuple `(revision, enabled)`."""

    revision: _Int64
    enabled: bool
    users: list[User]
    roles: list[Role]


class Changes(_Strict, omit_defaults=True):
    """Consecutive revisions, and polled state that watches do not report. Times are Unix times."""

    source_id: Annotated[int, msgspec.Meta(ge=0)] = 0
    source_revision: _Int64 = 0
    """The newest revision that the source was seen to have."""
    observed_ms: _Int64 = 0
    """Everything in this batch happened before this time."""
    synced_ms: _Int64 = 0
    """No revision after this batch was committed before this time."""
    leases: dict[_Int64, Annotated[int, msgspec.Meta(ge=1, le=TTL_SECONDS_MAX)]] = {}
    """Granted TTLs by lease ID."""
    revisions: list[Revision] = []
    ended_leases: list[int] = []
    has_all_leases: bool = False
    """If True, every lease that is not in `leases` has ended."""
    compact_revision: int = 0
    auth: Auth | None = None


encode_changes: Final = msgspec.msgpack.Encoder().encode
decode_changes: Final = msgspec.msgpack.Decoder(Changes).decode
"""Raises `msgspec.DecodeError`."""


def revision_of(number: int, versions: Iterable[m.KeyValue]) -> Revision:
    """Build a revision from its key-value pairs. A pair with version 0 is a deletion."""
    ops: list[Put | Delete] = []
    for kv in versions:
        if kv.version:
            ops.append(Put(kv.key, kv.value, kv.lease, kv.create_revision, kv.version))
        elif ops and isinstance(last := ops[-1], Delete) and last.keys[-1] < kv.key:
            last.keys.append(kv.key)
        else:
            ops.append(Delete([kv.key]))
    return Revision(number, ops)


class ChangeTarget(Protocol):
    """The parts of `StateMachine` that changes apply to."""

    store: MvccStore
    leases: Leases
    auth: AuthStore


def apply_changes(state: ChangeTarget, changes: Changes) -> None:
    """Apply a batch. Raises `Diverged` at the first inconsistent revision, which is not applied."""
    store, leases = state.store, state.leases
    for lease_id, ttl_seconds in changes.leases.items():
        if (lease := leases.find(lease_id)) is None:
            leases.grant(lease_id, ttl_seconds)
        elif lease.ttl_seconds != ttl_seconds:
            lease.ttl_seconds = ttl_seconds
            leases.checkpoint([m.LeaseCheckpoint(ID=lease_id)])  # stores the lease
    for revision in changes.revisions:
        _check(store, revision)
        for op in revision.ops:
            if isinstance(op, Delete):
                _delete(store, leases, op.keys)
                continue
            if op.lease and op.lease not in leases:
                leases.grant(op.lease, _ENDED_LEASE_SECONDS)
            store.put(op.key, op.value, op.lease)
        store.commit()
    ended = [one for one in leases.all if one not in changes.leases] if changes.has_all_leases else changes.ended_leases
    for lease_id in ended:
        # Only revisions delete keys. A lease that still has keys was granted again after the poll.
        if (lease := leases.find(lease_id)) is not None and not leases.keys_of(lease):
            leases.revoke(lease_id)
    if max(store.compact_revision, 0) < changes.compact_revision <= store.revision:
        store.compact(changes.compact_revision)
    auth = changes.auth
    if auth is not None and (auth.revision, auth.enabled) > (state.auth.revision, state.auth.enabled):
        state.auth.replace(users=auth.users, roles=auth.roles, revision=auth.revision, enabled=auth.enabled)


def _check(store: MvccStore, revision: Revision) -> None:
    """Check that the revision is the store's next one, and that its key versions continue the stored ones."""
    if revision.number != store.revision + 1:
        raise Diverged(f"revision {revision.number} does not follow revision {store.revision}")
    changed: set[bytes] = set()
    for op in revision.ops:
        if isinstance(op, Put):
            keys = [op.key]
            rev = store.index.newest(op.key)
            previous = store.load(rev) if rev else m.KeyValue(create_revision=revision.number)
            fits = op.key in changed or (op.create_revision, op.version - 1) == (
                previous.create_revision,
                previous.version,
            )
        else:
            keys = op.keys
            fits = all(key in changed or store.index.newest(key) for key in keys[:_SHORT_RUN_KEYS])
        if not fits:
            raise Diverged(f"revision {revision.number} changes a version of {keys[0][:200]!r} that the copy lacks")
        if op is not revision.ops[-1]:
            changed.update(keys)


def _delete(store: MvccStore, leases: Leases, keys: list[bytes]) -> None:
    """Delete a run of keys. A long run becomes a range or lease deletion, which finishes in the background."""
    if len(keys) <= _SHORT_RUN_KEYS:
        for key in keys:
            store.delete_range(key, b"")
        return
    start, end = keys[0], keys[-1] + b"\0"
    if store.index.count_live(start, end) == len(keys):
        store.delete_range(start, end)
        return
    first = store.get(start)
    lease = None if first is None else leases.find(first.lease)
    if lease is not None and len(attached := leases.keys_of(lease)) == len(keys) and list(attached) == keys:
        store.delete_leased(leases.revoke(lease.id))
        leases.grant(lease.id, lease.ttl_seconds)  # only a poll can tell whether the lease itself has ended
        return
    middle = len(keys) // 2
    _delete(store, leases, keys[:middle])
    _delete(store, leases, keys[middle:])
