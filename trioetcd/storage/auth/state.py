"""Storage for users, roles, the enabled flag and the auth revision, mirrored in memory and in the engine."""

from typing import Final

import msgpack

from trioetcd.storage.auth.key_ranges import Permitted, permitted_by
from trioetcd.storage.auth.records import (
    Role,
    User,
    decode_role,
    decode_user,
    encode_record,
    role_key,
    user_key,
)
from trioetcd.storage.engine import Reader
from trioetcd.storage.schema import AUTH_CONFIG, AUTH_ROLE_PREFIX, AUTH_USER_PREFIX, prefix_end
from trioetcd.storage.writes import PendingWrites

FIRST_REVISION: Final = 1
"""The revision of a new auth store, as in etcd."""

_RECORD_BYTES: Final = 300
_ITEM_BYTES: Final = 170  # a grant, or one of a user's roles


def _memory_of(record: User | Role | None) -> int:
    if record is None:
        return 0
    return _RECORD_BYTES + _ITEM_BYTES * len(record[-1]) + len(encode_record(record))


class AuthState:
    """Replicated auth state. All changes go through this class to keep the engine and caches consistent."""

    def __init__(self, *, engine: Reader, writes: PendingWrites) -> None:
        self._writes = writes
        self._permitted: dict[str, Permitted] = {}  # cache by user name; dropped when the user or its roles change
        self._holders: dict[str, set[str]] = {}  # the names of the users that have each role
        self.enabled: bool = False
        self.revision: int = FIRST_REVISION
        raw = engine.get(AUTH_CONFIG)
        if raw is not None:
            self.enabled, self.revision = msgpack.unpackb(raw)
        self.users: dict[str, User] = {
            user.name: user
            for user in (decode_user(raw) for _, raw in engine.range(AUTH_USER_PREFIX, prefix_end(AUTH_USER_PREFIX)))
        }
        self.roles: dict[str, Role] = {
            role.name: role
            for role in (decode_role(raw) for _, raw in engine.range(AUTH_ROLE_PREFIX, prefix_end(AUTH_ROLE_PREFIX)))
        }
        for user in self.users.values():
            self._note_roles(user.name, (), user.roles)
        self.memory_bytes = sum(map(_memory_of, self.users.values())) + sum(map(_memory_of, self.roles.values()))

    def put_user(self, user: User) -> None:
        former = self.users.get(user.name)
        self._note_roles(user.name, () if former is None else former.roles, user.roles)
        self.memory_bytes += _memory_of(user) - _memory_of(former)
        self.users[user.name] = user
        self._writes.put(user_key(user.name), encode_record(user))

    def delete_user(self, name: str) -> None:
        self.memory_bytes -= _memory_of(self.users[name])
        self._note_roles(name, self.users.pop(name).roles, ())
        self._writes.delete(user_key(name))

    def _note_roles(self, name: str, before: tuple[str, ...], after: tuple[str, ...]) -> None:
        self._permitted.pop(name, None)
        for role in set(before).difference(after):
            self._holders[role].remove(name)
            if not self._holders[role]:
                del self._holders[role]
        for role in set(after).difference(before):
            self._holders.setdefault(role, set()).add(name)

    def holders(self, role: str) -> list[User]:
        """Return the users that have a role, sorted by name."""
        return [self.users[name] for name in sorted(self._holders.get(role, ()))]

    def put_role(self, role: Role) -> None:
        self._forget_permitted(role.name)
        self.memory_bytes += _memory_of(role) - _memory_of(self.roles.get(role.name))
        self.roles[role.name] = role
        self._writes.put(role_key(role.name), encode_record(role))

    def delete_role(self, name: str) -> None:
        self._forget_permitted(name)
        self.memory_bytes -= _memory_of(self.roles.pop(name))
        self._writes.delete(role_key(name))

    def _forget_permitted(self, role: str) -> None:
        for name in self._permitted.keys() & self._holders.get(role, ()):
            del self._permitted[name]

    def set_enabled(self, *, enabled: bool) -> None:
        """Enable or disable auth without changing the auth revision."""
        self.enabled = enabled
        self._store_config()

    def next_revision(self) -> None:
        self.revision += 1
        self._store_config()

    def replace(self, *, users: list[User], roles: list[Role], revision: int, enabled: bool) -> None:
        for name in list(self.users):
            self.delete_user(name)
        for name in list(self.roles):
            self.delete_role(name)
        for user in users:
            self.put_user(user)
        for role in roles:
            self.put_role(role)
        self.revision = revision
        self.set_enabled(enabled=enabled)

    def _store_config(self) -> None:
        self._writes.put(AUTH_CONFIG, msgpack.packb((self.enabled, self.revision)))

    def permitted(self, user: User) -> Permitted:
        """Return the keys that a user's roles allow it to read and write. Deleted roles are ignored."""
        found = self._permitted.get(user.name)
        if found is None:
            roles = (self.roles.get(name) for name in user.roles)
            found = permitted_by(grant for role in roles if role is not None for grant in role.grants)
            self._permitted[user.name] = found
        return found

    def digest_items(self) -> list[object]:
        """Return the state that must match on all members, in a deterministic order."""
        return [self.enabled, self.revision, sorted(self.users.items()), sorted(self.roles.items())]
