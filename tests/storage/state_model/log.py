"""A random committed log, with the model's results and a machine that applies it without slices or buffers."""

from collections.abc import Sequence
from random import Random
from typing import NamedTuple

from tests.simulation.model import CORRUPT, NOSPACE, Checkpoint, Model
from tests.simulation.requests import Requests, ops
from trioetcd.api import messages as m
from trioetcd.storage.engine.memory import MemoryEngine
from trioetcd.storage.internal_ops import AlarmEnded, AlarmRaised, HistoryExpired, LeaseExpired, LeasesRemaining
from trioetcd.storage.machine import Committed, StateMachine
from trioetcd.storage.requests import Proposal, RaftRequest, decode_proposal, encode_proposal


class LoggedEntry(NamedTuple):
    entry: Committed
    results: list[object]  # as in `Model.outcomes`, or None where the model predicts none
    state: Checkpoint  # after the entry


class Log:
    def __init__(self, random: Random, keys: Sequence[bytes]) -> None:
        self.model = Model(clock=lambda: 0.0)
        self.leader = StateMachine.open(engine=MemoryEngine())
        self.entries = [LoggedEntry(Committed(0, 0, None), [], self.model.checkpoint())]  # by index
        self._random = random
        self._keys = keys
        self._term = 1
        self.make = make = Requests(random, self.model, keys, lambda: self.model.revision)
        weights = {make.put: 6, make.update: 2, make.large_txn: 4, make.delete: 3, make.partial_put: 1}
        weights |= {self._put_many: 4, self._delete_tail: 1, self._compaction: 2, self._alarm: 0.2}
        weights |= {self._lease_change: 3, lambda: make.put(lease=make.any_lease()): 2}
        self._weights = {kind: weight * random.choice([0.2, 1, 1, 3]) for kind, weight in weights.items()}

    def append(self, *requests: object) -> None:
        """Commit an entry with these requests, or with random ones."""
        random, model, results = self._random, self.model, []
        self._term += random.random() < 0.05
        chosen = list(requests)
        for number in range(len(chosen) or random.choice([1, 1, 1, 2, 5])):
            if not requests:
                chosen.append(self._next_request())
            known = len(model.outcomes)
            model.apply(RaftRequest(chosen[number]), self._term)
            results.append(model.outcomes[known].result if model.outcomes[known:] else None)
        index = len(self.entries)
        proposal = decode_proposal(encode_proposal(Proposal(index, tuple(map(RaftRequest, chosen)))))
        entry = Committed(index, self._term, proposal)
        self.entries.append(LoggedEntry(entry, results, model.checkpoint()))
        self.leader.apply([entry])

    def _next_request(self) -> object:
        if self.model.alarms and self._random.random() < 0.25:
            alarm, member_id = self._random.choice([*self.model.alarms])
            manual = m.AlarmRequest(m.AlarmAction.DEACTIVATE, member_id, alarm)
            return self._random.choice([manual, AlarmEnded(member_id, alarm)])
        return self._random.choices(list(self._weights), list(self._weights.values()))[0]()

    def _put_many(self) -> m.TxnRequest:
        random = self._random
        keys = random.sample(self._keys, random.randint(1, len(self._keys)))
        leases = random.choices([0, *self.model.leases], k=random.randint(1, 2))
        return m.TxnRequest(success=ops(*(self.make.put(key, random.choice(leases)) for key in keys)))

    def _delete_tail(self) -> m.DeleteRangeRequest:
        return m.DeleteRangeRequest(self._random.choice([b"\0", *self._keys]), b"\0", prev_kv=self.make.flip())

    def _compaction(self) -> object:
        if self.make.flip():
            return HistoryExpired(self.make.past_revision())
        return m.CompactionRequest(self.make.any_revision())

    def _alarm(self) -> object:
        member_id, alarm = self._random.randint(1, 2), self._random.choice([NOSPACE, CORRUPT])
        manual = m.AlarmRequest(m.AlarmAction.ACTIVATE, member_id, alarm)
        return self._random.choice([manual, AlarmRaised(member_id, alarm)])

    def _lease_change(self) -> object:
        random = self._random
        lease_id, term = random.choice([1, 2, 3, 4, 5, -7, 2**63 - 1]), self._term - (random.random() < 0.2)
        checkpoints = [m.LeaseCheckpoint(one, random.randrange(3)) for one in (lease_id, self.make.any_lease())]
        grant = m.LeaseGrantRequest(TTL=random.randint(5, 7), ID=lease_id)
        ends = m.LeaseRevokeRequest(lease_id), LeaseExpired(term, self.make.any_lease())
        return random.choice([grant, grant, grant, *ends, LeasesRemaining(term, checkpoints)])
