"""Random application traffic: key-value requests, Kubernetes-style transactions, leases, locks and permissions."""

from __future__ import annotations

from itertools import count
from random import Random
from typing import Any

import trio

from tests.simulation.clients import Clients, Route
from tests.simulation.model import GUEST, GUEST_KEY, Model
from tests.simulation.world import World
from trioetcd.api import messages as m

KEYS = [b"k/%c" % letter for letter in b"abcdef"]
ALL_KEYS = {"key": b"k/", "range_end": b"k0"}
TTL_SECONDS_MAX = 3
_FIELDS = {
    m.RangeRequest: "request_range",
    m.PutRequest: "request_put",
    m.DeleteRangeRequest: "request_delete_range",
    m.TxnRequest: "request_txn",
}


class Workload:
    def __init__(self, world: World, clients: Clients, model: Model) -> None:
        self._clients = clients
        self._model = model
        self._random = Random(f"{world.seed} workload")
        self._numbers = count()
        self._weights = {self._request: 20, self.write_then_read: 4, self._lease: 1, self._lock: 0.5, self.compact: 1}
        if world.has_auth:
            self._weights |= {self._guest_request: 6, self._change_permission: 2}

    async def step(self) -> None:
        await self._random.choices(list(self._weights), list(self._weights.values()))[0]()

    def put(self, key: bytes | None = None, lease: int = 0) -> m.PutRequest:
        value = (b"%d" % next(self._numbers)).ljust(self._random.choice([0, 0, 300]), b".")
        return m.PutRequest(key=key or self._random.choice(KEYS), value=value, lease=lease, prev_kv=self._flip())

    def past_revision(self) -> int:
        return max(1, self._clients.revision - self._random.choice([0, 1, 3, 10, 30]))

    def _flip(self) -> bool:
        return self._random.random() < 0.5

    def _span(self) -> dict[str, bytes]:
        key = self._random.choice(KEYS)
        return self._random.choice([{"key": key}, ALL_KEYS, ALL_KEYS | {"key": key}])

    def _range(self, **options: Any) -> m.RangeRequest:
        order = {"sort_order": self._random.randint(1, 2), "sort_target": self._random.randrange(5)}
        options |= self._random.choice(
            [{}, {}, order, {"count_only": True}, {"min_mod_revision": self.past_revision()}]
        )
        return m.RangeRequest(**self._span(), limit=self._random.choice([0, 1, 2]), **options)

    def _delete(self) -> m.DeleteRangeRequest:
        return m.DeleteRangeRequest(**self._span(), prev_kv=self._flip())

    def _update(self, key: bytes | None = None) -> m.TxnRequest:
        """Create, update or delete an object as kube-apiserver does."""
        key = key or self._random.choice(KEYS)
        known = self._model.states[self.past_revision()].get(key, m.KeyValue())
        return m.TxnRequest(
            compare=[m.Compare(target=m.CompareTarget.MOD, key=key, mod_revision=known.mod_revision)],
            success=_ops(self.put(key) if self._random.random() < 0.8 else m.DeleteRangeRequest(key=key)),
            failure=_ops(m.RangeRequest(key=key)),
        )

    def _large_txn(self) -> m.TxnRequest:
        first, *others = self._random.sample(KEYS, 4)
        compare = m.Compare(result=self._random.randrange(4), version=self._random.randrange(3), **self._span())
        puts = _ops(self._range(), *map(self.put, others), self._update(first), self._range())
        return m.TxnRequest([compare], _ops(self._range(), self._delete(), self._range()), puts)

    async def _request(self) -> None:
        reads = (
            self._range,
            lambda: self._range(serializable=True),
            lambda: self._range(revision=self.past_revision()),
            lambda: m.TxnRequest(success=_ops(self._range(), self._range())),
        )
        build = self._random.choice((self.put, self._update, self._update, self._large_txn, self._delete, *reads))
        await self._clients.call(build())

    async def write_then_read(self, reader: Route | None = None) -> None:
        await self._clients.call(self.put())
        await self._clients.call(self._range(), reader)

    async def compact(self) -> None:
        await self._clients.call(m.CompactionRequest(revision=self.past_revision(), physical=self._flip()))

    async def _lease(self) -> None:
        call = self._clients.call
        if lease := await call(m.LeaseGrantRequest(TTL=self._random.randint(2, TTL_SECONDS_MAX))):
            await call(m.TxnRequest(success=_ops(*(self.put(key, lease.ID) for key in self._random.sample(KEYS, 3)))))
            for _ in range(self._random.randrange(4)):
                await trio.sleep(self._random.uniform(0, lease.TTL))
                await call(m.LeaseKeepAliveRequest(ID=lease.ID))
            if self._random.random() < 0.3:
                await call(m.LeaseRevokeRequest(ID=lease.ID))

    async def _lock(self) -> None:
        async with trio.open_nursery() as contenders:
            for _ in range(2):
                contenders.start_soon(self._contend)

    async def _contend(self) -> None:
        call = self._clients.call
        lease = await call(m.LeaseGrantRequest(TTL=TTL_SECONDS_MAX))
        if lease and (lock := await call(m.LockRequest(name=b"lock", lease=lease.ID))):
            queue = [kv for key, kv in self._model.states[lock.header.revision].items() if key.startswith(b"lock/")]
            owner = min(queue, key=lambda kv: kv.create_revision, default=m.KeyValue())
            assert owner.key == lock.key, f"a lock was granted out of turn: {lock}, {queue}"
            await trio.sleep(self._random.random())
            await call(m.UnlockRequest(key=lock.key))

    async def _guest_request(self) -> None:
        key = self._random.choice([GUEST_KEY, GUEST_KEY, KEYS[-1]])
        nested = m.TxnRequest(success=_ops(self._update(key)))
        request = self._random.choice([self.put(key), m.RangeRequest(key=key), nested])
        await self._clients.call(request, self._clients.route()._replace(user=GUEST))

    async def _change_permission(self) -> None:
        grant = m.AuthRoleGrantPermissionRequest(name=GUEST, perm=m.Permission(m.PermissionType.READWRITE, GUEST_KEY))
        revoke = m.AuthRoleRevokePermissionRequest(role=GUEST, key=GUEST_KEY)
        await self._clients.call(revoke if self._model.guest_access[-1] else grant)


def _ops(*requests: object) -> list[m.RequestOp]:
    return [m.RequestOp(**{_FIELDS[type(request)]: request}) for request in requests]
