"""Decides which leases' TTLs a replicator reads again.

A program can revoke a lease and grant its ID again, with another TTL, between two polls. Neither the watch nor the list
of leases shows that, and a lookup costs as much as dozens of events. But a revocation deletes the lease's keys. So the
TTL is right while a *witness*, a key that was attached when the TTL was read, still is. A *bare* lease has no witness.
Its TTL is read before its next key is copied, and polls read the bare leases in turn.

A session that releases and acquires a lock looks like a revocation and a grant, and so costs one lookup each time.
"""

from collections import OrderedDict
from collections.abc import Iterable, Mapping
from itertools import islice
from typing import Final

from trioetcd.storage.changes import Put, Revision

_POLLS_PER_LOOKUP: Final = 3
"""This keeps the lookups of bare leases below 5% of the work of an idle replicator."""
_THOROUGH_LOOKUPS_MAX: Final = 100
"""Writes are paused while a promotion makes these."""


class LeaseTtls:
    def __init__(self) -> None:
        self.known: dict[int, int] = {}  # as written; 0 if a key refers to the lease and its TTL is unknown
        self._witnesses: dict[bytes, int] = {}
        self._witness_of: dict[int, bytes] = {}
        self._bare: OrderedDict[int, None] = OrderedDict()
        self._polls = 0

    def follow(self, revisions: Iterable[Revision]) -> list[int]:
        """Note the next revisions, and return the leases to look up before they are written."""
        attached, witnesses = dict[int, None](), self._witnesses
        for op in (op for revision in revisions for op in revision.ops):
            if not isinstance(op, Put):
                for key in witnesses.keys() & op.keys:
                    self._lose_witness(key)
                continue
            if witnesses.get(op.key, op.lease) != op.lease:
                self._lose_witness(op.key)
            if op.lease and op.lease not in self._witness_of:
                witnesses[op.key], self._witness_of[op.lease] = op.lease, op.key
                self._bare.pop(op.lease, None)
                attached[op.lease] = None
        return list(attached)

    def due(self, *, is_thorough: bool) -> list[int]:
        """Return the bare leases that this poll looks up again."""
        self._polls += 1
        count = _THOROUGH_LOOKUPS_MAX if is_thorough else int(self._polls % _POLLS_PER_LOOKUP == 0)
        lease_ids = list(islice(self._bare, count))
        for lease_id in lease_ids:
            self._bare.move_to_end(lease_id)
        return lease_ids

    def news(self, found: Mapping[int, int]) -> dict[int, int]:
        """Return the results of lookups that must be written. Only the list of leases ends a lease."""
        known = self.known
        return {lease: ttl for lease, ttl in found.items() if lease not in known or ttl not in (0, known[lease])}

    def record(self, found: Mapping[int, int]) -> dict[int, int]:
        """Return the same as `news`, and remember the results."""
        news = self.news(found)
        self._bare |= dict.fromkeys(lease for lease in news if lease not in self._witness_of)
        self.known |= news
        return news

    def forget(self, lease_id: int) -> None:
        if lease_id in self._witness_of:
            self._lose_witness(self._witness_of[lease_id])
        del self.known[lease_id]
        self._bare.pop(lease_id, None)

    def _lose_witness(self, key: bytes) -> None:
        lease_id = self._witnesses.pop(key)
        del self._witness_of[lease_id]
        self._bare[lease_id] = None
