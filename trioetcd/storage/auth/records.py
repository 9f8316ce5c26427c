"""User and role records, stored as msgpack arrays with fields in declaration order."""

from typing import NamedTuple

import msgpack

from trioetcd.storage.schema import AUTH_ROLE_PREFIX, AUTH_USER_PREFIX

ROOT_USER = "root"
ROOT_ROLE = "root"


class User(NamedTuple):
    """A user account. `password_hash` is a bcrypt hash; an empty hash matches no password."""

    name: str
    password_hash: bytes = b""
    no_password: bool = False
    roles: tuple[str, ...] = ()  # sorted and unique

    @property
    def is_root(self) -> bool:
        """Whether the user has the root role, which permits everything."""
        return ROOT_ROLE in self.roles


class Grant(NamedTuple):
    r"""A `PermissionType` on one key or on [key, range_end). A `range_end` of `\0` is unbounded."""

    kind: int
    key: bytes
    range_end: bytes = b""


class Role(NamedTuple):
    """A role and its grants, sorted by key."""

    name: str
    grants: tuple[Grant, ...] = ()


def user_key(name: str) -> bytes:
    return AUTH_USER_PREFIX + name.encode()


def role_key(name: str) -> bytes:
    return AUTH_ROLE_PREFIX + name.encode()


def encode_record(record: User | Role) -> bytes:
    packed: bytes = msgpack.packb(record)
    return packed


def decode_user(raw: bytes) -> User:
    return User(*msgpack.unpackb(raw, use_list=False))


def decode_role(raw: bytes) -> Role:
    name, grants = msgpack.unpackb(raw, use_list=False)
    return Role(name, tuple(Grant(*grant) for grant in grants))
