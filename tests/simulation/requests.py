"""Random key-value requests, chosen to be near the edges of the model's current state."""

from collections.abc import Callable, Sequence
from itertools import count, pairwise
from random import Random
from typing import Any

from tests.simulation.model import TARGETS, Model
from trioetcd.api import messages as m

KEYS = [b"k/%c" % letter for letter in b"abcdef"]
TTL_SECONDS_MAX = 3
ALL_KEYS = {"key": b"k/", "range_end": b"k0"}
_FILTERS = ("min_mod_revision", "max_mod_revision", "min_create_revision", "max_create_revision")
_FIELDS = {
    m.RangeRequest: "request_range",
    m.PutRequest: "request_put",
    m.DeleteRangeRequest: "request_delete_range",
    m.TxnRequest: "request_txn",
}


def ops(*requests: object) -> list[m.RequestOp]:
    return [m.RequestOp(**{_FIELDS[type(request)]: request}) for request in requests]


class Requests:
    """`keys` are sorted and within `ALL_KEYS`. `known_revision` returns the revision that the sender has seen."""

    def __init__(self, random: Random, model: Model, keys: Sequence[bytes], known_revision: Callable[[], int]) -> None:
        self.numbers = count(1)  # every value is unique, so that a repeated write is noticed
        self._random = random
        self._model = model
        self._keys = keys
        self._known_revision = known_revision

    def flip(self) -> bool:
        return self._random.random() < 0.5

    def past_revision(self) -> int:
        return max(1, self._known_revision() - self._random.choice([0, 1, 3, 10, 30]))

    def any_revision(self) -> int:
        """Return a revision that is often at the edge of the readable history, or just outside it."""
        edges = self._model.compacted - 1, self._model.compacted, self._model.revision + 1
        return max(1, self._random.choice(edges)) if self._random.random() < 0.3 else self.past_revision()

    def any_lease(self) -> int:
        return self._random.choice([*self._model.leases] or [-1])

    def span(self) -> dict[str, bytes]:
        key, end = sorted(self._random.sample(self._keys, 2))
        spans = {"key": self._random.choice(self._keys)}, ALL_KEYS, ALL_KEYS | {"key": key}
        return self._random.choice([*spans, {"key": key, "range_end": end}])

    def put(self, key: bytes | None = None, lease: int = 0) -> m.PutRequest:
        value = (b"%d" % next(self.numbers)).ljust(self._random.choice([0, 0, 300]), b".")
        return m.PutRequest(key=key or self._random.choice(self._keys), value=value, lease=lease, prev_kv=self.flip())

    def partial_put(self, key: bytes | None = None) -> m.PutRequest:
        """Change only a key's value or only its lease."""
        put = self.put(key)
        if self.flip():
            put.ignore_lease = True
        else:
            put.ignore_value, put.value, put.lease = True, b"", self._random.choice([0, *self._model.leases])
        return put

    def delete(self) -> m.DeleteRangeRequest:
        return m.DeleteRangeRequest(**self.span(), prev_kv=self.flip())

    def range(self, span: dict[str, bytes] | None = None, **options: Any) -> m.RangeRequest:
        choice = self._random.choice
        order = {"sort_order": self._random.randrange(3), "sort_target": self._random.randrange(5)}
        options |= choice([{}, order])
        options |= choice([{}, {}, {"count_only": True}, {"keys_only": True}, {choice(_FILTERS): self.past_revision()}])
        limit = choice([0, 1, 2, self._random.randrange(len(self._keys))])
        return m.RangeRequest(**span or self.span(), limit=limit, **options)

    def compare(self) -> m.Compare:
        span, target = self.span(), self._random.randrange(len(TARGETS))
        known = self._model.states[self.past_revision()].get(span["key"], m.KeyValue())
        operand = {TARGETS[target]: getattr(known, TARGETS[target])}
        return m.Compare(result=self._random.randrange(4), target=target, **span, **operand)

    def compares(self) -> list[m.Compare]:
        return [self.compare() for _ in range(self._random.choice([0, 1, 1, 2]))]

    def read_only_txn(self) -> m.TxnRequest:
        return m.TxnRequest(self.compares(), ops(self.range(), self.range()), ops(self.range()))

    def update(self, key: bytes | None = None) -> m.TxnRequest:
        """Create, update or delete an object as kube-apiserver does."""
        key = key or self._random.choice(self._keys)
        known = self._model.states[self.past_revision()].get(key, m.KeyValue())
        return m.TxnRequest(
            compare=[m.Compare(target=m.CompareTarget.MOD, key=key, mod_revision=known.mod_revision)],
            success=ops(self.put(key) if self._random.random() < 0.8 else m.DeleteRangeRequest(key=key)),
            failure=ops(m.RangeRequest(key=key)),
        )

    def large_txn(self) -> m.TxnRequest:
        """Mix writes, reads and nested transactions. Only its puts or only its ranges may be refused."""
        may_refuse = self._random.choice([None, None, m.PutRequest, m.RangeRequest])
        return m.TxnRequest(self.compares(), self._branch(self._keys, may_refuse), self._branch(self._keys, may_refuse))

    def _branch(self, keys: Sequence[bytes], may_refuse: type | None) -> list[m.RequestOp]:
        """Give each write its own keys, because a transaction must not put a key that it also changes elsewhere."""
        cuts = sorted({0, len(keys), *self._random.choices(range(len(keys)), k=self._random.randrange(4))})
        requests = [one for start, end in pairwise(cuts) for one in self._writes(keys[start:end], may_refuse)]
        for _ in range(self._random.randrange(3)):
            is_past = may_refuse is m.RangeRequest and self.flip()
            requests.append(self.range(revision=self.any_revision() if is_past else 0))
        self._random.shuffle(requests)
        return ops(*requests)

    def _writes(self, keys: Sequence[bytes], may_refuse: type | None) -> list[object]:
        key, kind = self._random.choice(keys), self._random.randrange(5)
        if kind == 0 and len(keys) > 1:
            middle = len(keys) // 2
            branches = self._branch(keys[:middle], may_refuse), self._branch(keys[middle:], may_refuse)
            return [m.TxnRequest(self.compares(), *branches)]
        if kind == 1:  # deletions may overlap
            starts = [keys[0], key][: self._random.randint(1, 2)]
            return [m.DeleteRangeRequest(start, keys[-1] + b"\0", prev_kv=self.flip()) for start in starts]
        if kind == 2 and may_refuse is m.PutRequest:
            return [self.partial_put(key) if self.flip() else self.put(key, self.any_lease())]
        return [self.put(key)]
