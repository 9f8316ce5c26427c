"""Storage for users, roles, the enabled flag and the auth revision, mirrored in memory and in the engine."""

from __future__ import annotations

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


class AuthState:
    """Replicated auth state. All changes go through this class to keep the engine and caches consistent."""

    def __init__(self, *, engine: Reader, writes: PendingWrites) -> None:
        self._writes = writes
        self._permitted: dict[str, Permitted] = {}  # cache by user name, cleared on every change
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

    def put_user(self, user: User) -> None:
        self.users[user.name] = user
        self._writes.put(user_key(user.name), encode_record(user))

    def delete_user(self, name: str) -> None:
        del self.users[name]
        self._writes.delete(user_key(name))

    def put_role(self, role: Role) -> None:
        self.roles[role.name] = role
        self._writes.put(role_key(role.name), encode_record(role))

    def delete_role(self, name: str) -> None:
        del self.roles[name]
        self._writes.delete(role_key(name))

    def set_enabled(self, *, enabled: bool) -> None:
        """Enable or disable auth without changing the auth revision."""
        self.enabled = enabled
        self._store_config()

    def next_revision(self) -> None:
        """Increment the auth revision and invalidate cached permissions."""
        self.revision += 1
        self._permitted.clear()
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
        self._permitted.clear()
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
