"""Keeps `--prune` from taking a section without a value, as from a template's empty loop, for an empty one."""

from trioetcd.tools.accounts.state import Accounts
from trioetcd.tools.documents import Document, Value
from trioetcd.util.terminal import quote


def require_no_loss_from_null(document: Document, old: Accounts, new: Accounts) -> None:
    """Raise `InvalidInput` if a null in a valid file is the reason that `new` lacks a part of `old`."""

    def check(value: Value | None, what: str, losses: list[str], empty: str) -> None:
        if value is not None and value.data is None and losses:
            more = f" and {len(losses) - 1:,} more" if len(losses) > 1 else ""
            problem = (
                f"{what} has no value, which would {min(losses)}{more}; if you mean that, write {empty} as its value"
            )
            raise document.error(value.line, problem)

    sections = _entries(document.root)
    deleted = {
        "users": [f"delete user {quote(name)}" for name in old.users.keys() - new.users.keys()],
        "roles": [f"delete role {quote(name)}" for name in old.roles.keys() - new.roles.keys()],
    }
    for name, section in sections.items():
        check(section, f"`{name}`", deleted[name], "{}")
        if len(sections) == 1:  # if it is null, the file is as good as empty
            check(section, f"`{name}`", deleted["users"] + deleted["roles"], "{}")
    for name, role in _entries(sections.get("roles")).items():
        if old.roles.get(name):
            check(role, f"role {quote(name)}", ["revoke all its permissions"], "[]")
    for name, user in _entries(sections.get("users")).items():
        revoked = [f"revoke role {quote(one)}" for one in old.users.get(name, ()) if one not in new.users[name]]
        check(user, f"user {quote(name)}", revoked, "{}")
        check(_entries(user).get("roles"), "`roles`", revoked, "[]")


def _entries(value: Value | None) -> dict[str, Value]:
    if value is None or not isinstance(value.data, dict):
        return {}
    return {name.decode(): one for name, one in value.data.items()}
