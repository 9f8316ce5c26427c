"""v2 user and role records in etcd's JSON format. A missing list is None and is encoded as `null`."""

import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final

from trioetcd.api.json_codec.encoder import quote

ROOT: Final = "root"
GUEST: Final = "guest"


class V2AuthError(Exception):
    """A rejected v2 auth request, with its HTTP status and message."""

    def __init__(self, status: int, text: str) -> None:
        super().__init__(text)
        self.status = status
        self.text = text


class BadShape(ValueError):
    """The JSON is not a valid user or role."""


@dataclass(frozen=True, kw_only=True)
class Access:
    """Readable and writable key patterns. Each is an exact path or a prefix ending in `*`."""

    read: tuple[str, ...] | None = None
    write: tuple[str, ...] | None = None

    @property
    def is_empty(self) -> bool:
        return not self.read and not self.write

    def allows(self, key: str, *, writes: bool, recursive: bool) -> bool:
        """Return whether access to `key` is allowed, including all its descendants if `recursive`."""
        patterns = (self.write if writes else self.read) or ()
        starts = (one[:-1] for one in patterns if one.endswith("*"))
        return (not recursive and key in patterns) or any(key.startswith(start) for start in starts)

    def granted(self, other: Access | None) -> Access:
        """Return a copy with permissions added. Raises `V2AuthError` for a duplicate."""
        if other is None:
            return self
        return Access(read=_added(self.read, other.read, "read"), write=_added(self.write, other.write, "write"))

    def revoked(self, other: Access | None) -> Access:
        """Return a copy with permissions removed, ignoring any that were not granted."""
        if other is None:
            return self
        return Access(read=_removed(self.read, other.read), write=_removed(self.write, other.write))

    def json(self) -> str:
        return f'{{"kv":{{"read":{_list_json(self.read)},"write":{_list_json(self.write)}}}}}'

    @classmethod
    def parse(cls, value: Any) -> Access:
        """Parse `{"kv": {"read": [...], "write": [...]}}`."""
        kv = _members(_members(value).get("kv"))
        return cls(read=_texts(kv.get("read")), write=_texts(kv.get("write")))


def _added(present: Sequence[str] | None, more: Sequence[str] | None, what: str) -> tuple[str, ...]:
    merged = set(present or ())
    for one in more or ():
        if one in merged:
            raise V2AuthError(409, f"auth: Granting duplicate {what} permission {one}")
        merged.add(one)
    return tuple(sorted(merged))


def _removed(present: Sequence[str] | None, less: Sequence[str] | None) -> tuple[str, ...]:
    return tuple(sorted({*(present or ())} - {*(less or ())}))


@dataclass(frozen=True, kw_only=True)
class V2Role:
    """A v2 role. `grant` and `revoke` are used in update requests."""

    name: str
    access: Access = field(default_factory=Access)
    grant: Access | None = None
    revoke: Access | None = None

    def allows(self, key: str, *, writes: bool, recursive: bool) -> bool:
        """Return whether the role allows the access. The root role allows everything."""
        return self.name == ROOT or self.access.allows(key, writes=writes, recursive=recursive)

    def json(self) -> str:
        return f'{{"role":{quote(self.name)},"permissions":{self.access.json()}{self._changes_json()}}}'

    def _changes_json(self) -> str:
        parts = (("grant", self.grant), ("revoke", self.revoke))
        return "".join(f',"{name}":{access.json()}' for name, access in parts if access is not None)

    @classmethod
    def parse(cls, text: str | bytes) -> V2Role:
        """Parse a role from JSON, or raise `BadShape`."""
        members = _members(_load(text))
        grant, revoke = (
            None if members.get(name) is None else Access.parse(members[name]) for name in ("grant", "revoke")
        )
        access = Access.parse(members.get("permissions"))
        return cls(name=_text(members.get("role")), access=access, grant=grant, revoke=revoke)


EVERYTHING: Final = Access(read=("/*",), write=("/*",))


@dataclass(frozen=True, kw_only=True)
class User:
    """A v2 user. `password` is plaintext in requests and a hash in the store."""

    name: str
    password: str = field(default="", repr=False)
    roles: tuple[str, ...] | None = None
    grant: tuple[str, ...] | None = None
    revoke: tuple[str, ...] | None = None

    def merged_roles(self, change: User) -> tuple[str, ...]:
        """Return the roles after `change`. Raises `V2AuthError` for a duplicate grant or an invalid revocation."""
        roles = set(self.roles or ())
        for one in change.grant or ():
            if one in roles:
                raise V2AuthError(409, f"auth: Granting duplicate role {one} for user {self.name}")
            roles.add(one)
        for one in change.revoke or ():
            if one not in roles:
                raise V2AuthError(409, f"auth: Revoking ungranted role {one} for user {self.name}")
            roles.remove(one)
        return tuple(sorted(roles))

    def json(self, *, stored: bool = False) -> str:
        """Encode the user as JSON, including the password hash only if `stored`."""
        password = f',"password":{quote(self.password)}' if stored and self.password else ""
        changes = (("grant", self.grant), ("revoke", self.revoke))
        more = "".join(f',"{name}":{_list_json(names)}' for name, names in changes if names)
        return f'{{"user":{quote(self.name)}{password},"roles":{_list_json(self.roles)}{more}}}'

    @classmethod
    def parse(cls, text: str | bytes) -> User:
        """Parse a user from JSON, or raise `BadShape`."""
        members = _members(_load(text))
        lists = {name: _texts(members.get(name)) for name in ("roles", "grant", "revoke")}
        return cls(name=_text(members.get("user")), password=_text(members.get("password")), **lists)


def _load(text: str | bytes) -> Any:
    """Decode the first JSON value and ignore trailing data, like Go's decoder."""
    try:
        decoded = text if isinstance(text, str) else text.decode("utf-8", "replace")
        return json.JSONDecoder().raw_decode(decoded.lstrip(" \t\r\n"))[0]
    except (ValueError, RecursionError) as error:
        raise BadShape(f"invalid JSON: {error}") from error


def _members(value: Any) -> Mapping[str, Any]:
    """Return an object's fields keyed by lowercase name, treating `null` as empty."""
    if value is None:
        return {}
    if not isinstance(value, dict):
        raise BadShape(f"expected an object, got {type(value).__name__}")
    return {name.lower(): one for name, one in value.items()}


def _text(value: Any) -> str:
    if value is None:
        return ""
    if not isinstance(value, str):
        raise BadShape(f"expected a string, got {type(value).__name__}")
    return value.encode("utf-8", "replace").decode()


def _texts(value: Any) -> tuple[str, ...] | None:
    if value is None:
        return None
    if not isinstance(value, list):
        raise BadShape(f"expected a list of strings, got {type(value).__name__}")
    return tuple(map(_text, value))


def _list_json(names: Sequence[str] | None) -> str:
    return "null" if names is None else f"[{','.join(map(quote, names))}]"
