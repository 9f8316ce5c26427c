"""The users and roles of a cluster, as far as the API reveals them. It reveals nothing about passwords."""

from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field
from enum import IntFlag
from typing import Final, NamedTuple

from trioetcd.api import messages as m
from trioetcd.api.errors import ErrorKind
from trioetcd.client import Client, EtcdError
from trioetcd.storage.auth.key_ranges import holds_keys
from trioetcd.storage.auth.records import ROOT_ROLE
from trioetcd.tools.batches import call_for_each
from trioetcd.tools.errors import ToolFailed

_CONCURRENT_READS_MAX: Final = 100
_ATTEMPTS_MAX: Final = 3
_DELETED: Final = (ErrorKind.USER_NOT_FOUND.message, ErrorKind.ROLE_NOT_FOUND.message)


class Access(IntFlag):
    NONE = 0
    READ = 1
    WRITE = 2
    READWRITE = 3

    @property
    def word(self) -> str:
        return str(self.name).lower()


class Keys(NamedTuple):
    """The range of a permission, as in a request."""

    key: bytes
    range_end: bytes


type Grants = dict[Keys, Access]


@dataclass
class Accounts:
    """The root role is built in, so it is never among `roles`."""

    roles: dict[str, Grants] = field(default_factory=dict)
    users: dict[str, frozenset[str]] = field(default_factory=dict)
    shared_starts: set[tuple[str, bytes]] = field(default_factory=set)
    """Each role and key at which several of that role's permissions start."""

    def add_role(self, name: str, permissions: Sequence[m.Permission]) -> None:
        """Combine the permissions on one range, and omit those that permit nothing, which old servers accepted."""
        grants = self.roles[name] = {}
        for one in permissions:
            if holds_keys(one.key, one.range_end) and one.permType in [*m.PermissionType]:
                keys = Keys(one.key, one.range_end)
                grants[keys] = grants.get(keys, Access.NONE) | Access[m.PermissionType(one.permType).name]
        starts = Counter(one.key for one in permissions)
        self.shared_starts |= {(name, key) for key, count in starts.items() if count > 1}


async def read_accounts(client: Client) -> tuple[Accounts, bool]:
    """Return the accounts at one auth revision, and whether authentication is enabled."""
    for _ in range(_ATTEMPTS_MAX):
        before = await client.call(m.AuthStatusRequest())
        try:
            accounts = await _read_each(client)
        except EtcdError as error:
            if error.message not in _DELETED:
                raise
            continue
        if (await client.call(m.AuthStatusRequest())).authRevision == before.authRevision:
            return accounts, before.enabled
    raise ToolFailed("another client keeps changing users or roles; try again when it has finished")


async def _read_each(client: Client) -> Accounts:
    accounts = Accounts()

    async def read_role(name: str) -> None:
        accounts.add_role(name, (await client.call(m.AuthRoleGetRequest(role=name))).perm)

    async def read_user(name: str) -> None:
        accounts.users[name] = frozenset((await client.call(m.AuthUserGetRequest(name=name))).roles)

    roles = (await client.call(m.AuthRoleListRequest())).roles
    await _for_each(read_role, [name for name in roles if name != ROOT_ROLE])
    await _for_each(read_user, (await client.call(m.AuthUserListRequest())).users)
    return accounts


async def _for_each(read: Callable[[str], Awaitable[None]], names: Sequence[str]) -> None:
    for start in range(0, len(names), _CONCURRENT_READS_MAX):
        await call_for_each(read, names[start : start + _CONCURRENT_READS_MAX])
