"""Random application traffic: key-value requests, Kubernetes-style transactions, leases, locks and permissions."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from itertools import count
from random import Random
from typing import Any

import trio

from tests.simulation.clients import PASSWORD, Clients, Route
from tests.simulation.model import GUEST, TARGETS, Keys, Model
from tests.simulation.world import World
from trioetcd.api import messages as m
from trioetcd.api.errors import ErrorKind
from trioetcd.testing.member import MemoryMember

KEYS = [b"k/%c" % letter for letter in b"abcdef"]
ALL_KEYS = {"key": b"k/", "range_end": b"k0"}
BULK_KEYS = [b"w/%02d" % number for number in range(48)]
"""Written and deleted in groups that are large enough for the algorithms meant for large ranges."""
TTL_SECONDS_MAX = 3
_GUEST_SPANS = [(KEYS[0], b""), (KEYS[1], KEYS[2]), (KEYS[2], KEYS[4]), (KEYS[3], b"\0")]
"""Their starts differ. Otherwise a grant may be added to an earlier one instead of replacing it, as in etcd."""
_FILTERS = ("min_mod_revision", "max_mod_revision", "min_create_revision", "max_create_revision")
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
        self._numbers = count(1)
        self._has_bulk, self._has_auth = world.has_bulk, world.has_auth
        self._weights = {self._request: 20, self.write_then_read: 4, self._lease: 1, self._lock: 0.5, self.compact: 1}
        self._weights |= {self._invalid_request: 0.5, self.bulk: 1.5 * world.has_bulk}
        if world.has_auth:
            self._weights |= {self._guest_request: 8, self._change_access: 3, self._unauthorized_request: 1}

    async def step(self) -> None:
        await self._random.choices(list(self._weights), list(self._weights.values()))[0]()

    def put(self, key: bytes | None = None, lease: int = 0) -> m.PutRequest:
        value = (b"%d" % next(self._numbers)).ljust(self._random.choice([0, 0, 300]), b".")
        return m.PutRequest(key=key or self._random.choice(KEYS), value=value, lease=lease, prev_kv=self._flip())

    def past_revision(self) -> int:
        return max(1, self._clients.revision - self._random.choice([0, 1, 3, 10, 30]))

    def _any_revision(self) -> int:
        """Return a revision that is often at the edge of the readable history, or just outside it."""
        edges = self._model.compacted - 1, self._model.compacted, self._model.revision + 1
        return max(1, self._random.choice(edges)) if self._random.random() < 0.3 else self.past_revision()

    def _any_lease(self) -> int:
        return self._random.choice([*self._model.leases] or [-1])

    def _flip(self) -> bool:
        return self._random.random() < 0.5

    def _span(self) -> dict[str, bytes]:
        key, end = sorted(self._random.sample(KEYS, 2))
        spans = {"key": self._random.choice(KEYS)}, ALL_KEYS, ALL_KEYS | {"key": key}, {"key": key, "range_end": end}
        return self._random.choice(spans)

    def _range(self, span: dict[str, bytes] | None = None, **options: Any) -> m.RangeRequest:
        choice = self._random.choice
        order = {"sort_order": self._random.randrange(3), "sort_target": self._random.randrange(5)}
        options |= choice([{}, order])
        options |= choice([{}, {}, {"count_only": True}, {"keys_only": True}, {choice(_FILTERS): self.past_revision()}])
        return m.RangeRequest(**span or self._span(), limit=choice([0, 1, 2]), **options)

    def _delete(self) -> m.DeleteRangeRequest:
        return m.DeleteRangeRequest(**self._span(), prev_kv=self._flip())

    def _partial_put(self) -> m.PutRequest | m.TxnRequest:
        """Change only a key's value or only its lease."""
        put = self.put()
        if self._flip():
            put.ignore_lease = True
        else:
            put.ignore_value, put.value = True, b""
        return put if self._flip() else m.TxnRequest(success=_ops(put))

    def _compare(self) -> m.Compare:
        span, target = self._span(), self._random.randrange(len(TARGETS))
        known = self._model.states[self.past_revision()].get(span["key"], m.KeyValue())
        operand = {TARGETS[target]: getattr(known, TARGETS[target])}
        return m.Compare(result=self._random.randrange(4), target=target, **span, **operand)

    def _compares(self) -> list[m.Compare]:
        return [self._compare() for _ in range(self._random.choice([0, 1, 1, 2]))]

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
        puts = _ops(self._range(), *map(self.put, others), self._update(first), self._range())
        if self._flip():
            puts.insert(2, *_ops(m.TxnRequest([self._compare()], _ops(self._range()), _ops(self._range()))))
        deletion = _ops(
            self._range(), self._delete(), self._range(revision=self._random.choice([0, self._any_revision()]))
        )
        return m.TxnRequest(self._compares(), *self._random.sample([deletion, puts], 2))

    async def _request(self) -> None:
        reads = (
            self._range,
            lambda: self._range(serializable=True),
            lambda: self._range(revision=self._any_revision()),
            lambda: m.TxnRequest(self._compares(), _ops(self._range(), self._range()), _ops(self._range())),
        )
        rare = self._random.choice([self._partial_put, lambda: self.put(lease=self._any_lease())])
        writes = self.put, self._update, self._update, self._large_txn, self._delete, rare
        await self._clients.call(self._random.choice(writes + reads)())

    async def _invalid_request(self) -> None:
        key = self._random.choice(KEYS)
        again = self._random.choice([self.put(key), self._update(key), m.DeleteRangeRequest(**ALL_KEYS)])
        requests = [
            (m.TxnRequest(success=_ops(self.put(key), again)), ErrorKind.DUPLICATE_KEY),
            (m.TxnRequest(success=_ops(*[m.RangeRequest(key=key)] * 129)), ErrorKind.TOO_MANY_OPS),
            (self._random.choice([m.PutRequest(), m.RangeRequest(), m.DeleteRangeRequest()]), ErrorKind.EMPTY_KEY),
            (m.PutRequest(key=key, value=b"new", ignore_value=True), ErrorKind.VALUE_PROVIDED),
            (m.PutRequest(key=key, lease=1, ignore_lease=True), ErrorKind.LEASE_PROVIDED),
        ]
        await self._clients.expect_refusal(*self._random.choice(requests))

    async def write_then_read(self, reader: Route | None = None) -> None:
        await self._clients.call(self.put())
        await self._clients.call(self._range(), reader)

    async def compact(self) -> None:
        await self._clients.call(m.CompactionRequest(revision=self._any_revision(), physical=self._flip()))

    def _bulk_put(self, lease: int = 0) -> m.TxnRequest:
        keys = self._random.sample(BULK_KEYS, self._random.choice([8, 20, 44]))
        puts = [m.PutRequest(key=key, value=b"%d" % next(self._numbers), lease=lease) for key in keys]
        return m.TxnRequest(success=_ops(*puts))

    async def bulk(self) -> None:
        """Write many keys, and then read, delete and rewrite them concurrently."""
        choice = self._random.choice
        await self._clients.call(self._bulk_put())
        spans = [{"key": choice(BULK_KEYS[:16]), "range_end": choice([b"\0", *BULK_KEYS[-4:]])} for _ in range(3)]
        order = {"sort_order": self._random.randint(1, 2), "sort_target": self._random.randint(1, 4)}
        requests = [
            m.RangeRequest(**spans[0], **order, limit=choice([0, 1, 5])),
            self._range(spans[1], revision=choice([0, self.past_revision()])),
            *(m.DeleteRangeRequest(**span, prev_kv=self._flip()) for span in spans[: choice([0, 1, 2])]),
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
        puts = m.TxnRequest(success=_ops(*(self.put(key, lease.ID) for key in self._random.sample(KEYS, 3))))
        await call(self._bulk_put(lease.ID) if self._has_bulk and self._flip() else puts)
        renew, query = m.LeaseKeepAliveRequest(ID=lease.ID), m.LeaseTimeToLiveRequest(ID=lease.ID, keys=True)
        for _ in range(self._random.randrange(4)):
            await trio.sleep(self._random.uniform(0, lease.TTL))
            await call(choice([renew, renew, renew, query]))
        if self._random.random() < 0.3 and await call(m.LeaseRevokeRequest(ID=lease.ID)):
            late = await call(choice([renew, query]))
            assert late is None or late.TTL <= 0, f"a revoked lease is still alive: {late}"
        if self._random.random() < 0.3:
            await call(m.LeaseGrantRequest(TTL=lease.TTL, ID=lease.ID))

    async def _lock(self) -> None:
        kind = self._random.choice([m.LockRequest, m.CampaignRequest])
        async with trio.open_nursery() as contenders:
            for _ in range(self._random.randint(2, 3)):
                contenders.start_soon(self._contend, kind)

    async def _contend(self, kind: type) -> None:
        call = self._clients.call
        lease = await call(m.LeaseGrantRequest(TTL=TTL_SECONDS_MAX))
        if lease and (won := await call(kind(name=b"lock", lease=lease.ID))):
            # As in etcd, a campaign reports the revision at which it joined the queue.
            states = self._model.states[won.header.revision :][: 1 if kind is m.LockRequest else None]
            assert lease.ID in map(_lock_owner, states), f"a lock was granted out of queue order: {won}"
            await trio.sleep(self._random.random())
            if kind is m.CampaignRequest:
                await self._proclaim(won.leader)
            await call(m.UnlockRequest(key=won.key) if kind is m.LockRequest else m.ResignRequest(leader=won.leader))

    async def _proclaim(self, leader: m.LeaderKey) -> None:
        """Only the current leader can change the value, even if its lease has just expired."""
        value = b"%d" % next(self._numbers)
        if done := await self._clients.call(m.ProclaimRequest(leader=leader, value=value)):
            kv = self._model.states[done.header.revision].get(leader.key, m.KeyValue())
            actual = kv.value, kv.create_revision, kv.lease
            assert actual == (value, leader.rev, leader.lease), (
                f"Proclaim left the leader key with the wrong value, create revision or lease: {leader}: {kv}"
            )

    async def _guest_request(self) -> None:
        choice = self._random.choice
        key, (start, end) = (
            choice([KEYS[0], choice(KEYS)]),
            choice([*_GUEST_SPANS, (KEYS[0], KEYS[1]), (KEYS[1], KEYS[3])]),
        )
        part = choice(
            [
                self.put(key),
                self.put(key, self._any_lease()),
                self._update(key),
                m.RangeRequest(key=key),
                m.RangeRequest(key=start, range_end=end),
                m.DeleteRangeRequest(key=start, range_end=end.strip(b"\0"), prev_kv=self._flip()),
                m.TxnRequest([m.Compare(key=start, range_end=end)], _ops(self.put(key))),
            ]
        )
        wrapped = m.TxnRequest(**{choice(["success", "failure"]): _ops(part)})
        request = m.LeaseRevokeRequest(ID=self._any_lease()) if self._random.random() < 0.1 else choice([part, wrapped])
        await self._clients.call(request, self._clients.route()._replace(user=GUEST))

    async def _change_access(self) -> None:
        choice, (has_role, grants, role_exists) = self._random.choice, self._model.guest_access[-1]
        key, end = choice(_GUEST_SPANS)
        kind = choice([m.PermissionType.READWRITE, *m.PermissionType])
        requests = [m.AuthRoleGrantPermissionRequest(name=GUEST, perm=m.Permission(kind, key, end))] * 3
        requests += [m.AuthRoleRevokePermissionRequest(role=GUEST, key=key, range_end=end) for key, end in grants]
        requests.append(choice([m.AuthUserRevokeRoleRequest(name=GUEST, role=GUEST), m.AuthRoleDeleteRequest(GUEST)]))
        if not role_exists:  # its users must not get the new role
            requests = requests[:1]
            await self._clients.call(m.AuthRoleAddRequest(name=GUEST))
        elif not has_role:
            requests = [m.AuthUserGrantRoleRequest(user=GUEST, role=GUEST)]
        if await self._clients.call(choice(requests)):
            await self._guest_request()

    async def _unauthorized_request(self) -> None:
        clients, route, read = self._clients, self._clients.route(), m.RangeRequest(key=KEYS[0])
        administration = [
            m.AuthRoleGrantPermissionRequest(name=GUEST, perm=m.Permission(m.PermissionType.READWRITE, KEYS[-1])),
            m.AuthUserListRequest(),
            m.CompactionRequest(revision=self.past_revision()),
            m.MemberRemoveRequest(ID=1),
            m.DefragmentRequest(),
        ]
        match self._random.randrange(5):
            case 0:
                request = self._random.choice(administration)
                await clients.expect_refusal(request, ErrorKind.PERMISSION_DENIED, route._replace(user=GUEST))
            case 1:
                await clients.expect_refusal(self._random.choice([read, self.put()]), ErrorKind.USER_EMPTY, token="")
            case 2:
                login = m.AuthenticateRequest(name=GUEST, password="wrong")
                await clients.expect_refusal(login, ErrorKind.AUTH_FAILED, token="")
            case 3:
                login = await clients.call(m.AuthenticateRequest(name=GUEST, password=PASSWORD))
                if login and await clients.call(m.AuthUserChangePasswordRequest(name=GUEST, password=PASSWORD)):
                    await clients.expect_refusal(read, ErrorKind.INVALID_AUTH_TOKEN, token=login.token)
            case 4:
                await self._reuse_user_name()

    @asynccontextmanager
    async def revoking_token(self, member: MemoryMember) -> AsyncIterator[None]:
        """Change a password as the block starts. Afterward `member` must reject the old token, however it caught up."""
        call, route = self._clients.call, self._clients.route(member)
        login = self._has_auth and await call(m.AuthenticateRequest(name=GUEST, password=PASSWORD), route)
        changed = trio.Event()

        async def change() -> None:
            await trio.sleep(0.01)
            if login and await call(m.AuthUserChangePasswordRequest(name=GUEST, password=PASSWORD)):
                changed.set()

        async with trio.open_nursery() as nursery:
            nursery.start_soon(change)
            yield
        if changed.is_set() and self._clients.is_voter(member):
            read = m.RangeRequest(key=KEYS[0])
            await self._clients.expect_refusal(read, ErrorKind.INVALID_AUTH_TOKEN, route, token=login.token)

    async def _reuse_user_name(self) -> None:
        """A deleted user's token must not work for a new user with the same name."""
        call, name = self._clients.call, f"user{next(self._numbers)}"
        add = m.AuthUserAddRequest(name=name, password=PASSWORD)
        login = await call(add) and await call(m.AuthenticateRequest(name=name, password=PASSWORD))
        if login and await call(m.AuthUserDeleteRequest(name=name)) and await call(add):
            read = m.RangeRequest(key=KEYS[0])
            await self._clients.expect_refusal(read, ErrorKind.INVALID_AUTH_TOKEN, token=login.token)


def _lock_owner(keys: Keys) -> int:
    queue = [kv for key, kv in keys.items() if key.startswith(b"lock/")]
    return min(queue, key=lambda kv: kv.create_revision, default=m.KeyValue()).lease


def _ops(*requests: object) -> list[m.RequestOp]:
    return [m.RequestOp(**{_FIELDS[type(request)]: request}) for request in requests]
