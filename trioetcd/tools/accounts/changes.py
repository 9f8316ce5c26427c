"""The changes that `auth apply` makes. Each is one request, and one line of its output."""

import json
import re
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple

from trioetcd.api import messages as m
from trioetcd.tools.accounts.file_format import range_fields
from trioetcd.tools.accounts.state import Access, Keys
from trioetcd.util.terminal import escape_line

_PLAIN: Final = re.compile(r"[\w./@+=-]+")


@dataclass(frozen=True)
class Change:
    text: str
    request: Any = field(repr=False)


class Permission(NamedTuple):
    """Changes a role's access to a range."""

    role: str
    keys: Keys
    before: Access
    after: Access

    @property
    def is_removal(self) -> bool:
        return self.after in self.before


class Membership(NamedTuple):
    """Grants a role to a user, or revokes it."""

    user: str
    role: str
    is_removal: bool


class NewPassword(NamedTuple):
    user: str

    @property
    def is_removal(self) -> bool:
        return False


def add_role(name: str) -> Change:
    return Change(f"add role {shown(name)}", m.AuthRoleAddRequest(name=name))


def delete_role(name: str) -> Change:
    return Change(f"delete role {shown(name)}", m.AuthRoleDeleteRequest(role=name))


def add_user(name: str, password: str) -> Change:
    """An empty password creates a user that needs a certificate."""
    request = m.AuthUserAddRequest(name=name, password=password, options=m.UserAddOptions(no_password=not password))
    return Change(f"add user {shown(name)}{'' if password else ' without a password'}", request)


def delete_user(name: str) -> Change:
    return Change(f"delete user {shown(name)}", m.AuthUserDeleteRequest(name=name))


def set_password(name: str, password: str) -> Change:
    """For an empty password, the server stores an empty hash, which no password matches."""
    request = m.AuthUserChangePasswordRequest(name=name, password=password)
    return Change(f"user {shown(name)}: {'set' if password else 'remove'} the password", request)


def change_membership(step: Membership) -> Change:
    text = f"user {shown(step.user)}: {'revoke' if step.is_removal else 'grant'} role {shown(step.role)}"
    if step.is_removal:
        return Change(text, m.AuthUserRevokeRoleRequest(name=step.user, role=step.role))
    return Change(text, m.AuthUserGrantRoleRequest(user=step.user, role=step.role))


def change_permission(step: Permission) -> Change:
    role, (key, end), before, after = step
    where = " ".join(f"{name} {shown(text)}" for name, text in range_fields(step.keys).items())
    if not after:
        revocation = m.AuthRoleRevokePermissionRequest(role=role, key=key, range_end=end)
        return Change(f"role {shown(role)}: revoke {before.word} on {where}", revocation)
    action = f"change {before.word} to" if before else "grant"
    grant = m.AuthRoleGrantPermissionRequest(name=role, perm=m.Permission(m.PermissionType[str(after.name)], key, end))
    return Change(f"role {shown(role)}: {action} {after.word} on {where}", grant)


def shown(name: str) -> str:
    """Quote a name if it could be mistaken for the text around it."""
    return name if _PLAIN.fullmatch(name) else escape_line(json.dumps(name, ensure_ascii=False))
