"""Locks and elections on one queue, with contenders that give up, lose their leases or call twice."""

from collections.abc import Callable
from contextlib import suppress
from random import Random

import trio

from tests.simulation.clients import Clients
from tests.simulation.model import Keys, Model
from tests.simulation.requests import TTL_SECONDS_MAX, Requests
from trioetcd.api import messages as m
from trioetcd.client import EtcdError
from trioetcd.client.transport import BROKEN, Untouched
from trioetcd.client.transport.methods import METHODS
from trioetcd.testing.cluster import MemoryCluster

_NAME = b"lock"
_OBSERVE = METHODS[m.LeaderRequest]._replace(grpc_path="/v3electionpb.Election/Observe", is_streamed=True)


class Locks:
    def __init__(self, clients: Clients, model: Model, requests: Requests, random: Random) -> None:
        self._clients = clients
        self._model = model
        self._numbers = requests.numbers
        self._random = random

    async def contend(self) -> None:
        kind = self._random.choice([m.LockRequest, m.CampaignRequest])
        async with trio.open_nursery() as contenders:
            for _ in range(self._random.randint(2, 4)):
                contenders.start_soon(self._contend, kind)

    async def _contend(self, kind: type) -> None:
        call, random = self._clients.call, self._random
        if not (lease := await call(m.LeaseGrantRequest(TTL=TTL_SECONDS_MAX))):
            return
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._hold, kind, lease.ID)
            await trio.sleep(random.random())
            match random.randrange(8):
                case 0:
                    nursery.cancel_scope.cancel()
                case 1:
                    await call(m.LeaseRevokeRequest(ID=lease.ID))
                case 2:
                    await self._hold(kind, lease.ID)
                case 3:  # the key returns, but at the end of the queue
                    await call(m.UnlockRequest(key=b"%s/%x" % (_NAME, lease.ID)))
                    await self._hold(kind, lease.ID)
                case 4:
                    await self._check_leader()

    async def _hold(self, kind: type, lease_id: int) -> None:
        call = self._clients.call
        value = {} if kind is m.LockRequest else {"value": b"%d" % next(self._numbers)}
        if won := await call(kind(name=_NAME, lease=lease_id, **value)):
            # As in etcd, a campaign reports the revision at which it joined the queue.
            states = self._model.states[won.header.revision :][: 1 if kind is m.LockRequest else None]
            owners = [(owner.lease, owner.create_revision) for owner in map(_owner, states)]
            claim = lease_id, owners[0][1] if kind is m.LockRequest else won.leader.rev
            assert claim in owners, f"a lock was granted out of queue order: {won}"
            await trio.sleep(self._random.random())
            if kind is m.CampaignRequest:
                for step in self._random.choice([1, 2]) * (self._proclaim, self._resign):
                    await step(won.leader)
            else:
                await call(m.UnlockRequest(key=won.key))

    async def _proclaim(self, leader: m.LeaderKey) -> None:
        """Only the current leader can change the value, even if its lease has just expired."""
        value = b"%d" % next(self._numbers)
        if done := await self._clients.call(m.ProclaimRequest(leader=leader, value=value)):
            kv = self._model.states[done.header.revision].get(leader.key, m.KeyValue())
            actual = kv.value, kv.create_revision, kv.lease
            assert actual == (value, leader.rev, leader.lease), (
                f"Proclaim left the leader key with the wrong value, create revision or lease: {leader}: {kv}"
            )

    async def _resign(self, leader: m.LeaderKey) -> None:
        if done := await self._clients.call(m.ResignRequest(leader=leader)):
            kv = self._model.states[done.header.revision].get(leader.key, m.KeyValue())
            assert kv.create_revision != leader.rev, f"a leader is still in the queue after resigning: {leader}"

    async def _check_leader(self) -> None:
        oldest = self._clients.revision
        if found := await self._clients.call(m.LeaderRequest(name=_NAME)):
            assert found.header.revision >= oldest, f"a leader was read from a stale state: {found}"
            assert found.kv == _owner(self._model.states[found.header.revision]), f"wrong leader: {found}"

    async def observe(self) -> None:
        """Follow the queue's owner until canceled. Only a compaction may hide an owner or a value."""
        while True:
            route = self._clients.route()._replace(transport="grpc")
            channel, previous = await self._clients.channel(route), None
            with suppress(EtcdError, Untouched, *BROKEN):
                channel = channel.forwarding(await channel._get_token(), _OBSERVE, m.LeaderRequest)
                async with channel.stream(m.LeaderRequest(name=_NAME)) as stream:
                    while (found := await stream.receive()) is not None:
                        self._check_observed(previous, found)
                        previous = found
            await trio.sleep(1)

    def _check_observed(self, previous: m.LeaderResponse | None, found: m.LeaderResponse) -> None:
        states, revision = self._model.states, found.header.revision
        assert found.kv == _owner(states[revision]), f"an observer saw the wrong leader: {found}"
        if previous is not None and self._model.compacted <= previous.header.revision:
            between = map(_owner, states[previous.header.revision : revision])
            missed = [owner for owner in between if owner.key and owner != previous.kv]
            assert found.kv != previous.kv and not missed, f"an observer missed or repeated a leader: {missed}: {found}"  # noqa: PT018

    async def check_handover(self, cluster: MemoryCluster, bound_seconds: float) -> None:
        """In a healthy cluster, a waiter that leaves passes its turn on promptly, and only its turn."""
        clients, name = self._clients, b"handover"
        leases = [(await clients.call(m.LeaseGrantRequest(TTL=60), clients.voter_route())).ID for _ in range(3)]
        scopes, granted = [trio.CancelScope() for _ in leases], []

        async def lock(number: int) -> None:
            with scopes[number]:
                if await clients.call(m.LockRequest(name, leases[number]), clients.voter_route(), timeout_seconds=60):
                    granted.append(number)

        async def wait(what: str, is_done: Callable[[], object]) -> None:
            await cluster.wait_for(is_done, what, timeout_seconds=3 * bound_seconds)

        async with trio.open_nursery() as nursery:
            for number, lease in enumerate(leases):
                nursery.start_soon(lock, number)
                await wait("a waiter to join the queue", lambda lease=lease: self._model.keys_of(lease))
            await trio.sleep(bound_seconds)  # a call that is canceled while it joins may leave its key
            if self._random.random() < 0.5:
                scopes[1].cancel()
            else:
                await clients.call(m.LeaseRevokeRequest(leases[1]), clients.voter_route())
            await wait("a waiter to leave the queue", lambda: not self._model.keys_of(leases[1]))
            await clients.call(m.LeaseRevokeRequest(leases[0]), clients.voter_route())
            await wait("the lock to be handed over", lambda: 2 in granted)
            nursery.cancel_scope.cancel()
        assert granted == [0, 2], f"a lock was granted to the wrong waiters: {granted}"
        for lease in leases[1:]:
            await clients.call(m.LeaseRevokeRequest(lease), clients.voter_route())


def _owner(keys: Keys) -> m.KeyValue:
    queue = [kv for key, kv in keys.items() if key.startswith(_NAME + b"/")]
    return min(queue, key=lambda kv: kv.create_revision, default=m.KeyValue())
