"""A guest whose permissions change, and requests and tokens that must be refused."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from random import Random

import trio

from tests.harness.password_hashes import salted_hash
from tests.simulation.clients import PASSWORD, TIMEOUT_SECONDS, Clients, Route
from tests.simulation.direct import renew_together
from tests.simulation.model import GUEST, Model
from tests.simulation.requests import KEYS, TTL_SECONDS_MAX, Requests, ops
from tests.simulation.world import World
from trioetcd.api import messages as m
from trioetcd.api.errors import ErrorKind
from trioetcd.testing.member import MemoryMember

_GUEST_SPANS = [(KEYS[0], b""), (KEYS[1], KEYS[2]), (KEYS[2], KEYS[4]), (KEYS[3], b"\0")]
"""Their starts differ. Otherwise a grant may be added to an earlier one instead of replacing it, as in etcd."""
_SECRET = b"a/"  # before all of the guest's spans
_LEADER_KEY = m.LeaderKey(name=_SECRET, key=_SECRET, rev=1, lease=1)
_FOR_ROOT = (
    *(m.AuthDisableRequest(), m.AuthUserListRequest(), m.AuthRoleListRequest(), m.AuthUserGetRequest("root")),
    *(m.AuthUserAddRequest("other"), m.AuthUserDeleteRequest(GUEST), m.AuthUserChangePasswordRequest(GUEST, "new")),
    *(m.AuthUserGrantRoleRequest(GUEST, "root"), m.AuthUserRevokeRoleRequest(GUEST, GUEST)),
    *(m.AuthRoleAddRequest("other"), m.AuthRoleDeleteRequest(GUEST), m.AuthRoleGetRequest("root")),
    m.AuthRoleGrantPermissionRequest(GUEST, m.Permission(m.PermissionType.READWRITE, _SECRET)),
    m.AuthRoleRevokePermissionRequest(GUEST, KEYS[0]),
    *(m.MemberAddRequest(["http://other:2380"]), m.MemberRemoveRequest(1), m.MemberPromoteRequest(1)),
    *(m.MemberUpdateRequest(1, ["http://other:2380"]), m.MoveLeaderRequest(1), m.DowngradeRequest()),
    *(m.CompactionRequest(1), m.DefragmentRequest(), m.HashRequest(), m.HashKVRequest()),
    *(m.AlarmRequest(action, 1, m.AlarmType.NOSPACE) for action in (m.AlarmAction.ACTIVATE, m.AlarmAction.DEACTIVATE)),
    *(m.LockRequest(_SECRET, 1), m.UnlockRequest(_SECRET), m.CampaignRequest(_SECRET, 1), m.LeaderRequest(_SECRET)),
    *(m.ProclaimRequest(_LEADER_KEY), m.ResignRequest(_LEADER_KEY)),
    m.RangeRequest(_SECRET),
    m.TxnRequest(failure=ops(m.RangeRequest(_SECRET))),
    m.TxnRequest([m.Compare(key=_SECRET)]),
)
_FOR_USERS = (
    *(m.MemberListRequest(), m.StatusRequest(), m.AlarmRequest(), m.RangeRequest(KEYS[0])),
    *(m.LeaseGrantRequest(TTL=2), m.LeaseRevokeRequest(1), m.LeaseKeepAliveRequest(1)),
    *(m.LeaseTimeToLiveRequest(1), m.LeaseLeasesRequest()),
)


class Permissions:
    def __init__(self, world: World, clients: Clients, model: Model, requests: Requests, random: Random) -> None:
        self._has_auth = world.has_auth
        self._token_seconds = world.settings.get("auth_token_ttl_seconds")
        self._clients = clients
        self._model = model
        self._requests = requests
        self._numbers = requests.numbers
        self._random = random

    async def guest_request(self) -> None:
        choice = self._random.choice
        key, (start, end) = (
            choice([KEYS[0], choice(KEYS)]),
            choice([*_GUEST_SPANS, (KEYS[0], KEYS[1]), (KEYS[1], KEYS[3])]),
        )
        part = choice(
            [
                self._requests.put(key),
                self._requests.put(key, self._requests.any_lease()),
                self._requests.update(key),
                m.RangeRequest(key=key),
                m.RangeRequest(key=start, range_end=end),
                m.DeleteRangeRequest(key=start, range_end=end.strip(b"\0"), prev_kv=self._requests.flip()),
                m.TxnRequest([m.Compare(key=start, range_end=end)], ops(self._requests.put(key))),
            ]
        )
        wrapped = m.TxnRequest(**{choice(["success", "failure"]): ops(part)})
        request = (
            m.LeaseRevokeRequest(ID=self._requests.any_lease())
            if self._random.random() < 0.1
            else choice([part, wrapped])
        )
        await self._clients.call(request, self._clients.route()._replace(user=GUEST))

    async def change_access(self) -> None:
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
            await self.guest_request()

    async def read_access(self) -> None:
        requests = m.AuthStatusRequest(), m.AuthUserGetRequest(GUEST), m.AuthRoleGetRequest(GUEST)
        await self._clients.call(self._random.choice(requests))

    async def unauthorized_request(self) -> None:
        refusals = self._as_guest, self._as_guest, self._anonymously, self._use_foreign_lease, self._wrong_password
        endings = self._change_password, self._reuse_user_name, self._race_password_change, self._let_token_expire
        await self._random.choice(refusals + endings)()

    async def _as_guest(self) -> None:
        for request in self._random.sample(_FOR_ROOT, 4):
            route = self._clients.route()._replace(user=GUEST)
            await self._clients.expect_refusal(request, ErrorKind.PERMISSION_DENIED, route)

    async def _anonymously(self) -> None:
        for request in self._random.sample([*_FOR_ROOT, *_FOR_USERS, self._requests.put()], 4):
            await self._clients.expect_refusal(request, ErrorKind.USER_EMPTY, self._clients.voter_route(), token="")

    async def _use_foreign_lease(self) -> None:
        """A lease is protected by each of its keys, also if the guest may use the others."""
        clients, member = self._clients, self._clients.voter()
        route = clients.route(member)
        if not (lease := await clients.call(m.LeaseGrantRequest(TTL=TTL_SECONDS_MAX), route)):
            return
        keys = _SECRET + b"%d" % next(self._numbers), self._random.choice(KEYS)
        if await clients.call(m.TxnRequest(success=ops(*(self._requests.put(key, lease.ID) for key in keys))), route):
            requests = [
                *(m.LeaseKeepAliveRequest(lease.ID), m.LeaseTimeToLiveRequest(lease.ID, keys=True)),
                *(m.LeaseRevokeRequest(lease.ID), m.LeaseLeasesRequest(), self._requests.put(lease=lease.ID)),
            ]
            for request in self._random.sample(requests, 2):
                await clients.expect_refusal(
                    request,
                    ErrorKind.PERMISSION_DENIED,
                    route._replace(user=GUEST),
                    unless=lambda: lease.ID not in self._model.leases,
                )
            if login := await clients.call(m.AuthenticateRequest(name=GUEST, password=PASSWORD), route):
                with trio.move_on_after(TIMEOUT_SECONDS):
                    responses = await renew_together(member, [1, lease.ID, 1], login.token)
                    assert len(responses) <= 1 or lease.ID not in self._model.leases, (
                        f"a renewal without permission was served in a batch: {responses}"
                    )

    async def _wrong_password(self) -> None:
        login = m.AuthenticateRequest(name=self._random.choice([GUEST, "nobody"]), password="wrong")
        await self._clients.expect_refusal(login, ErrorKind.AUTH_FAILED, token="")

    async def _expect_invalid(self, login: m.AuthenticateResponse, route: Route | None = None) -> None:
        """A token must not work for a linearizable read, which updates the member, nor for any request after it."""
        route, read = route or self._clients.voter_route(), m.RangeRequest(key=KEYS[0])
        others = [
            *(self._requests.put(), m.DeleteRangeRequest(KEYS[0]), m.TxnRequest(success=ops(read))),
            *(m.LockRequest(KEYS[0], 1), m.CampaignRequest(KEYS[0], 1), m.LeaderRequest(KEYS[0])),
            m.RangeRequest(key=KEYS[0], serializable=True),
        ]
        for request in (read, self._random.choice(others)):
            if not await self._clients.expect_refusal(request, ErrorKind.INVALID_AUTH_TOKEN, route, token=login.token):
                return

    def _new_hash(self) -> m.AuthUserChangePasswordRequest:
        """Log the guest out, but let it log in again."""
        return m.AuthUserChangePasswordRequest(name=GUEST, hashedPassword=salted_hash(PASSWORD, next(self._numbers)))

    async def _change_password(self) -> None:
        login = await self._clients.call(m.AuthenticateRequest(name=GUEST, password=PASSWORD))
        if login and await self._clients.call(self._new_hash()):
            await self._expect_invalid(login)

    async def _race_password_change(self) -> None:
        """After a change, neither the old password nor a token that it obtained meanwhile may work."""
        call, name, logins = self._clients.call, f"user{next(self._numbers)}", []
        request = m.AuthenticateRequest(name=name, password=PASSWORD)

        async def log_in() -> None:
            await trio.sleep(self._random.choice([0, 0.01, 0.05]) * self._random.random())
            logins.append(await call(request))

        if await call(m.AuthUserAddRequest(name=name, password=PASSWORD)):
            async with trio.open_nursery() as nursery:
                for _ in range(3):
                    nursery.start_soon(log_in)
                is_changed = await call(m.AuthUserChangePasswordRequest(name=name, password="new"))
            if is_changed:
                await self._clients.expect_refusal(request, ErrorKind.AUTH_FAILED, token="")
                for login in filter(None, logins):
                    await self._expect_invalid(login)

    async def _let_token_expire(self) -> None:
        route = self._clients.voter_route()  # each member has its own timer
        login = m.AuthenticateRequest(name="root", password=PASSWORD)
        if self._token_seconds and (login := await self._clients.call(login, route)):
            await trio.sleep(self._token_seconds + 0.01)
            await self._expect_invalid(login, route)

    @asynccontextmanager
    async def revoking_token(self, member: MemoryMember) -> AsyncIterator[None]:
        """Change a password as the block starts. Afterward `member` must reject the old token, however it caught up."""
        call, route = self._clients.call, self._clients.route(member)
        login = self._has_auth and await call(m.AuthenticateRequest(name=GUEST, password=PASSWORD), route)
        changed = trio.Event()

        async def change() -> None:
            await trio.sleep(0.01)
            if login and await call(self._new_hash()):
                changed.set()

        async with trio.open_nursery() as nursery:
            nursery.start_soon(change)
            yield
        if changed.is_set() and self._clients.is_voter(member):
            await self._expect_invalid(login, route)

    async def _reuse_user_name(self) -> None:
        """A deleted user's token must not work for a new user with the same name."""
        call, name = self._clients.call, f"user{next(self._numbers)}"
        add = m.AuthUserAddRequest(name=name, password=PASSWORD)
        login = await call(add) and await call(m.AuthenticateRequest(name=name, password=PASSWORD))
        if login and await call(m.AuthUserDeleteRequest(name=name)) and await call(add):
            await self._expect_invalid(login)
