"""The file that `auth apply` reads and `auth export` prints.

roles:
  app:
    - {prefix: app/, access: readwrite}
    - {key: flags, access: read}
    - {key: a, range-end: m, access: read}
    - {from-key: x, access: write}
    - {key-base64: /w==, access: read}                each of these fields has a base64 form
users:
  web: {roles: [app], password-file: web.secret}      or `password-env: NAME`, or `no-password: true`
"""

import json
from collections.abc import Collection
from difflib import get_close_matches
from math import inf
from typing import Any, Final, NamedTuple

import yaml

from trioetcd.api.go_compat import base64 as go_base64
from trioetcd.client.operations.keys import FROM_KEY, key_range, prefix_end
from trioetcd.storage.auth.key_ranges import holds_keys
from trioetcd.storage.auth.records import ROOT_ROLE
from trioetcd.tools.accounts.state import Access, Accounts, Grants, Keys
from trioetcd.tools.documents import Document, Value
from trioetcd.tools.keys.lines import bytes_field
from trioetcd.util.terminal import escape_text, quote

PASSWORD_FILE: Final = "password-file"  # noqa: S105 # the name of a field
PASSWORD_ENV: Final = "password-env"  # noqa: S105
NO_PASSWORD: Final = "no-password"  # noqa: S105
_STARTS: Final = ("key", "prefix", "from-key")
_RANGE_FIELDS: Final = (*_STARTS, "range-end")
_BASE64: Final = "-base64"
_GRANT_FIELDS: Final = ("access", *_RANGE_FIELDS, *(f"{name}{_BASE64}" for name in _RANGE_FIELDS))
_ACCESS: Final = {one.word: one for one in (Access.READ, Access.WRITE, Access.READWRITE)}
_BOOLEANS: Final = {"true": True, "yes": True, "false": False, "no": False}


class Login(NamedTuple):
    """The field that says how a user logs in, with the path or the variable that it names."""

    line: int
    field: str
    source: str


class ListedUser(NamedTuple):
    """`roles` has the line of each role."""

    line: int
    roles: dict[str, int]
    login: Login | None


class AccountsFile(NamedTuple):
    document: Document
    roles: dict[str, Grants]
    users: dict[str, ListedUser]


def parse_accounts(document: Document) -> AccountsFile:
    """Raises `InvalidInput`, which names the line."""
    return _Parser(document).file()


class _Parser:
    def __init__(self, document: Document) -> None:
        self._document = document
        self._error = document.error

    def file(self) -> AccountsFile:
        root = self._document.root
        # With --prune, the empty output of a failed generator would otherwise delete everything.
        if not (fields := self._fields(root, "the file", ("roles", "users"))):
            raise self._error(root.line, "the file is empty; expected `roles`, `users` or both")
        roles, users = (self._mapping(fields.get(name, Value(0, None)), name) for name in ("roles", "users"))
        if (root_role := roles.pop(ROOT_ROLE, None)) is not None and root_role.data:
            raise self._error(
                root_role.line, "the root role is built in and permits everything; remove it from `roles`"
            )
        return AccountsFile(
            self._document,
            {name: self._grants(name, value) for name, value in roles.items()},
            {name: self._user(name, value) for name, value in users.items()},
        )

    def _grants(self, role: str, value: Value) -> Grants:
        grants: Grants = {}
        for item in self._list(value, f"role {quote(role)}"):
            fields = self._fields(item, "a permission", _GRANT_FIELDS)
            if (given := fields.pop("access", None)) is None:
                raise self._error(item.line, "the permission needs `access`: read, write or readwrite")
            if (access := _ACCESS.get((word := self._text(given, "access")).lower())) is None:
                raise self._error(given.line, f"access is {quote(word)}; expected read, write or readwrite")
            keys = self._keys(item.line, fields)
            grants[keys] = grants.get(keys, Access.NONE) | access
        return grants

    def _keys(self, line: int, fields: dict[str, Value]) -> Keys:
        names = sorted(name.removesuffix(_BASE64) for name in fields)
        if names != ["key", "range-end"] and (len(names) != 1 or names[0] not in _STARTS):
            raise self._error(line, "the permission needs one of `key`, `prefix`, `from-key`, or `key` and `range-end`")
        given = {name.removesuffix(_BASE64): self._key(name, value) for name, value in fields.items()}
        if "prefix" in given:
            return Keys(*key_range(given["prefix"], prefix=True, range_end=None))
        if "from-key" in given:
            return Keys(given["from-key"] or b"\0", FROM_KEY)
        if not all(given.values()):
            raise self._error(line, '`key` and `range-end` cannot be empty; `prefix: ""` selects all keys')
        if not holds_keys(*(keys := Keys(given["key"], given.get("range-end", b"")))):
            raise self._error(line, "the range is empty; `range-end` is exclusive, and must sort after `key`")
        return keys

    def _key(self, name: str, value: Value) -> bytes:
        data = self._bytes(value, name)
        try:
            return go_base64.decode(data) if name.endswith(_BASE64) else data
        except ValueError:
            raise self._error(value.line, f"{name} is not base64") from None

    def _user(self, name: str, value: Value) -> ListedUser:
        fields = self._fields(value, f"user {quote(name)}", ("roles", PASSWORD_FILE, PASSWORD_ENV, NO_PASSWORD))
        listed = self._list(fields.pop("roles", Value(0, None)), "roles")
        roles = {self._text(one, "a role's name"): one.line for one in listed}
        logins = [Login(one.line, field, self._text(one, field)) for field, one in fields.items()]
        logins = [one for one in logins if one.field != NO_PASSWORD or self._boolean(one)]
        if len(logins) > 1:
            raise self._error(logins[1].line, f"{logins[0].field} and {logins[1].field} are mutually exclusive")
        return ListedUser(value.line, roles, logins[0] if logins else None)

    def _boolean(self, login: Login) -> bool:
        if (boolean := _BOOLEANS.get(login.source.lower())) is None:
            raise self._error(login.line, f"{login.field} must be true or false")
        return boolean

    def _fields(self, value: Value, what: str, known: Collection[str]) -> dict[str, Value]:
        fields = self._mapping(value, what)
        for name, one in fields.items():
            if name not in known:
                # Without a space after the colon, YAML makes the value, which may be a password, part of the name.
                start, colon, _ = name.partition(":")
                close = get_close_matches(start, known, n=1, cutoff=0.8)
                hint = f"did you mean {close[0]}?" if close else f"expected one of {', '.join(known)}"
                hint = "put a space after the colon" if colon else hint
                raise self._error(one.line, f"{what} has the unknown field {quote(start + colon)}; {hint}")
        return fields

    def _mapping(self, value: Value, what: str) -> dict[str, Value]:
        if not isinstance(value.data, dict | None):
            raise self._error(value.line, f"{what} must be a mapping, not {value.kind}")
        return {self._text(Value(one.line, name), "a name"): one for name, one in (value.data or {}).items()}

    def _list(self, value: Value, what: str) -> list[Value]:
        if not isinstance(value.data, list | None):
            raise self._error(value.line, f"{what} must be a list, not {value.kind}")
        return value.data or []

    def _bytes(self, value: Value, what: str) -> bytes:
        if not isinstance(value.data, bytes):
            raise self._error(value.line, f"{what} must be text, not {value.kind}")
        return value.data

    def _text(self, value: Value, what: str) -> str:
        if not (data := self._bytes(value, what)):
            raise self._error(value.line, f"{what} is empty")
        try:
            return data.decode()
        except UnicodeDecodeError:
            raise self._error(value.line, f"{what} is not valid UTF-8") from None


def range_fields(keys: Keys) -> dict[str, str]:
    """Return the simplest fields that select exactly this range."""
    key, end = keys
    if not end:
        chosen = {"key": key}
    elif keys == (b"\0", FROM_KEY):
        chosen = {"prefix": b""}
    elif end == prefix_end(key):
        chosen = {"prefix": key}
    else:
        chosen = {"from-key": key} if end == FROM_KEY else {"key": key, "range-end": end}
    return {
        field.replace("_", "-"): text
        for name, data in chosen.items()
        for field, text in bytes_field(name, data).items()
    }


def format_accounts(accounts: Accounts, *, as_json: bool) -> str:
    """Return a file that is sorted, so that two exports can be compared."""
    roles = {
        name: [_OneLine(range_fields(keys), access=access.word) for keys, access in sorted(grants.items())]
        for name, grants in sorted(accounts.roles.items())
    }
    users = {name: _OneLine(roles=sorted(held)) for name, held in sorted(accounts.users.items())}
    content = {"roles": roles, "users": users}
    if as_json:
        return escape_text(json.dumps(content, ensure_ascii=False)) + "\n"
    return escape_text(yaml.dump(content, Dumper=_Dumper, sort_keys=False, allow_unicode=True, width=inf))


class _OneLine(dict[str, Any]):
    pass


class _Dumper(yaml.SafeDumper):
    def represent_data(self, data: Any) -> yaml.Node:
        if isinstance(data, _OneLine):
            return self.represent_mapping("tag:yaml.org,2002:map", data, flow_style=True)
        if isinstance(data, str) and not data.isprintable():  # escapes have their meaning only in double quotes
            return self.represent_scalar("tag:yaml.org,2002:str", data, style='"')
        return super().represent_data(data)

    def increase_indent(self, flow: bool = False, indentless: bool = False) -> None:  # noqa: ARG002, FBT001, FBT002 # PyYAML's signature
        """Indent lists too."""
        super().increase_indent(flow, indentless=False)
