"""Decides which leases' TTLs a replicator reads again.

A program can revoke a lease and grant its ID again, with another TTL, between two polls. Neither the watch nor the list
of leases shows that, and a lookup costs as much as dozens of events. So the leases are in one of three states:

    settled    its *witness*, a key that was attached when the TTL was read, still is; a revocation would delete it
    bare       it has no witness; polls read these in turn
    suspect    a key was attached to a bare lease; its TTL is read before that key is copied, or else by a poll

A session that releases and acquires a lock looks like a revocation and a grant. So these lookups are rationed, and a
lease that keeps raising false alarms waits for a poll. Every other turn goes to the suspect with the oldest witness,
which a lock's key seldom is. IDs are often granted again together, so a changed TTL lifts the limit for one poll.
"""

from collections import Counter, OrderedDict, deque
from collections.abc import Iterable, Mapping
from itertools import chain, islice
from typing import Final

from trioetcd.storage.changes import Put, Revision

_EVENTS_PER_LOOKUP: Final = 500
_POLLS_PER_LOOKUP: Final = 3
"""These keep the lookups that find no change below 5% of the work of a busy replicator, and of an idle one."""
_SAVED_LOOKUPS_MAX: Final = 100
_FALSE_ALARMS_MAX: Final = 2
"""The first key of a lease that a poll has already found raises one."""


class LeaseTtls:
    def __init__(self) -> None:
        self.known: dict[int, int] = {}  # as written; 0 if a key refers to the lease and its TTL is unknown
        self._witnesses: dict[bytes, int] = {}
        self._witness_of: dict[int, bytes] = {}
        self._bare: OrderedDict[int, None] = OrderedDict()
        self._suspects: OrderedDict[int, None] = OrderedDict()
        self._false_alarms: Counter[int] = Counter()
        self._saved_lookups = float(_SAVED_LOOKUPS_MAX)
        self._polls = 0
        self._has_seen_change = False

    def follow(self, revisions: Iterable[Revision]) -> list[int]:
        """Note the next revisions, and return the leases to look up before they are written."""
        attached, witnesses = dict[int, None](), self._witnesses
        for op in (op for one in revisions for op in one.ops):
            self._saved_lookups += 1 / _EVENTS_PER_LOOKUP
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
        suspects = [one for one in attached if one in self.known]
        self._suspects |= dict.fromkeys(suspects)
        urgent = [one for one in suspects if self._false_alarms[one] < _FALSE_ALARMS_MAX][: int(self._saved_lookups)]
        self._saved_lookups -= len(urgent)
        self._false_alarms.update(urgent)  # until `record` sees another TTL
        return [one for one in attached if one not in self.known] + self._take(urgent)

    def due(self) -> list[int]:
        """Return the known leases that a poll looks up again."""
        self._polls += 1
        turn, waiting = divmod(self._polls, _POLLS_PER_LOOKUP)
        spare = max(int(self._saved_lookups) - _SAVED_LOOKUPS_MAX, 0)
        self._saved_lookups -= spare
        held = [one for one in self._witness_of if one in self._suspects]
        queues = deque[Iterable[int]]([held, self._suspects, held, self._bare])
        queues.rotate(-turn)
        count = spare + (not waiting)
        extra, self._has_seen_change = held * self._has_seen_change, False
        return self._take([*extra, *islice(dict.fromkeys(chain(*queues)), count)])

    def doubtful(self) -> list[int]:
        """Return every suspect, and as many bare leases as can be looked up in a moment."""
        return self._take([*self._suspects, *islice(self._bare, _SAVED_LOOKUPS_MAX)])

    def news(self, found: Mapping[int, int]) -> dict[int, int]:
        """Return the results of lookups that must be written. Only the list of leases ends one."""
        return {one: ttl for one, ttl in found.items() if one not in self.known or ttl not in (0, self.known[one])}

    def record(self, found: Mapping[int, int]) -> dict[int, int]:
        """Like `news`, and remember the results."""
        news = self.news(found)
        for regranted in filter(self.known.get, news):
            self._saved_lookups += 1
            self._has_seen_change = True
            del self._false_alarms[regranted]
        self._bare |= dict.fromkeys(one for one in news if one not in self._witness_of)
        self.known |= news
        return news

    def forget(self, lease_id: int) -> None:
        if lease_id in self._witness_of:
            self._lose_witness(self._witness_of[lease_id])
        del self.known[lease_id]
        self._bare.pop(lease_id, None)
        self._suspects.pop(lease_id, None)
        del self._false_alarms[lease_id]

    def _lose_witness(self, key: bytes) -> None:
        lease_id = self._witnesses.pop(key)
        del self._witness_of[lease_id]
        self._bare[lease_id] = None

    def _take(self, lease_ids: list[int]) -> list[int]:
        """Clear the suspicions before the lookup, so that one that arises during it is kept."""
        for one in lease_ids:
            self._suspects.pop(one, None)
            if one in self._bare:
                self._bare.move_to_end(one)
        return lease_ids
