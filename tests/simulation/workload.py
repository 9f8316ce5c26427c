"""Random application traffic: key-value requests, Kubernetes-style transactions, leases, locks and permissions."""

from random import Random

import trio

from tests.simulation.clients import Clients, Route
from tests.simulation.locks import Locks
from tests.simulation.model import Model
from tests.simulation.permissions import Permissions
from tests.simulation.requests import ALL_KEYS, KEYS, TTL_SECONDS_MAX, Requests, ops
from tests.simulation.world import World
from trioetcd.api import messages as m
from trioetcd.api.errors import ErrorKind

BULK_KEYS = [b"w/%02d" % number for number in range(48)]
"""Written and deleted in groups that are large enough for the algorithms meant for large ranges."""


class Workload:
    def __init__(self, world: World, clients: Clients, model: Model) -> None:
        self._clients = clients
        self._model = model
        self._random = Random(f"{world.seed} workload")
        self._requests = Requests(self._random, model, KEYS, lambda: clients.revision)
        self._numbers = self._requests.numbers
        self._has_bulk = world.has_bulk
        self.locks = Locks(clients, model, self._requests, self._random)
        self.permissions = access = Permissions(world, clients, model, self._requests, self._random)
        weights = {self._request: 20, self.write_then_read: 4, self._lease: 1.5, self._renew_all: 1, self.compact: 1}
        weights |= {self._invalid_request: 0.5, self.bulk: 1.5 * world.has_bulk, self.locks.contend: 0.5}
        weights |= {self._list_members: 0.5}
        if world.has_auth:
            weights |= {access.guest_request: 8, access.change_access: 3, access.unauthorized_request: 3}
            weights |= {access.read_access: 1}
        emphasized = {
            "leases": (self._lease, self._renew_all),
            "locks": (self.locks.contend,),
            "auth": (access.unauthorized_request,),
            "membership": (self._list_members,),
        }
        weights |= {kind: 7 * weights[kind] for kind in emphasized.get(world.focus, ())}
        self._weights = {kind: weight * self._random.choice([0.3, 1, 1, 3]) for kind, weight in weights.items()}

    async def step(self) -> None:
        await self._random.choices(list(self._weights), list(self._weights.values()))[0]()

    def put(self, key: bytes | None = None, lease: int = 0) -> m.PutRequest:
        return self._requests.put(key, lease)

    async def _request(self) -> None:
        make = self._requests
        reads = (
            make.range,
            lambda: make.range(serializable=True, revision=make.past_revision() if make.flip() else 0),
            lambda: make.range(revision=make.any_revision()),
            make.read_only_txn,
        )
        rare = self._random.choice([make.partial_put, lambda: self.put(lease=make.any_lease())])
        writes = self.put, make.update, make.update, make.large_txn, make.delete, rare
        await self._clients.call(self._random.choice(writes + reads)())

    async def _invalid_request(self) -> None:
        key = self._random.choice(KEYS)
        again = self._random.choice([self.put(key), self._requests.update(key), m.DeleteRangeRequest(**ALL_KEYS)])
        requests = [
            (m.TxnRequest(success=ops(self.put(key), again)), ErrorKind.DUPLICATE_KEY),
            (m.TxnRequest(success=ops(*[m.RangeRequest(key=key)] * 129)), ErrorKind.TOO_MANY_OPS),
            (self._random.choice([m.PutRequest(), m.RangeRequest(), m.DeleteRangeRequest()]), ErrorKind.EMPTY_KEY),
            (m.PutRequest(key=key, value=b"new", ignore_value=True), ErrorKind.VALUE_PROVIDED),
            (m.PutRequest(key=key, lease=1, ignore_lease=True), ErrorKind.LEASE_PROVIDED),
        ]
        await self._clients.expect_refusal(*self._random.choice(requests))

    async def write_then_read(self, reader: Route | None = None) -> None:
        await self._clients.call(self.put())
        await self._clients.call(self._requests.range(), reader)

    async def compact(self) -> None:
        await self._clients.call(
            m.CompactionRequest(revision=self._requests.any_revision(), physical=self._requests.flip())
        )

    def _bulk_put(self, lease: int = 0) -> m.TxnRequest:
        keys = self._random.sample(BULK_KEYS, self._random.choice([8, 20, 44]))
        puts = [m.PutRequest(key=key, value=b"%d" % next(self._numbers), lease=lease) for key in keys]
        return m.TxnRequest(success=ops(*puts))

    async def bulk(self) -> None:
        """Write many keys, and then read, delete and rewrite them concurrently."""
        choice = self._random.choice
        await self._clients.call(self._bulk_put())
        spans = [{"key": choice(BULK_KEYS[:16]), "range_end": choice([b"\0", *BULK_KEYS[-4:]])} for _ in range(3)]
        order = {"sort_order": self._random.randint(1, 2), "sort_target": self._random.randint(1, 4)}
        requests = [
            m.RangeRequest(**spans[0], **order, limit=choice([0, 1, 5])),
            self._requests.range(spans[1], revision=choice([0, self._requests.past_revision()])),
            *(m.DeleteRangeRequest(**span, prev_kv=self._requests.flip()) for span in spans[: choice([0, 1, 2])]),
            self.put(choice(BULK_KEYS)),
        ]
        async with trio.open_nursery() as nursery:
            for request in requests:
                nursery.start_soon(self._clients.call, request)

    async def _lease(self) -> None:
        call, choice = self._clients.call, self._random.choice
        grant = m.LeaseGrantRequest(TTL=self._random.randint(2, TTL_SECONDS_MAX), ID=choice([0, next(self._numbers)]))
        if not (lease := await call(grant)):
            return
        puts = m.TxnRequest(success=ops(*(self.put(key, lease.ID) for key in self._random.sample(KEYS, 3))))
        await call(self._bulk_put(lease.ID) if self._has_bulk and self._requests.flip() else puts)
        renew, query = m.LeaseKeepAliveRequest(ID=lease.ID), m.LeaseTimeToLiveRequest(ID=lease.ID, keys=True)
        for _ in range(self._random.randrange(4)):
            await trio.sleep(self._random.uniform(0, lease.TTL))
            await call(choice([renew, renew, renew, query]))
        if self._random.random() < 0.3 and await call(m.LeaseRevokeRequest(ID=lease.ID)):
            late = await call(choice([renew, query]))
            assert late is None or late.TTL <= 0, f"a revoked lease is still alive: {late}"
        if self._random.random() < 0.3:
            await call(m.LeaseGrantRequest(TTL=lease.TTL, ID=lease.ID))

    async def _renew_all(self) -> None:
        """Renew many leases through one member at once, so that they share batches and checkpoint resets."""
        route, known = self._clients.route(), [*self._model.grant_numbers][-6:]
        async with trio.open_nursery() as nursery:
            for lease_id in self._random.choices(known, k=len(known)):
                nursery.start_soon(self._clients.call, m.LeaseKeepAliveRequest(ID=lease_id), route)

    async def _list_members(self) -> None:
        await self._clients.call(m.MemberListRequest(linearizable=True), self._clients.voter_route())
