"""Users, logins and permission changes for the authentication cases."""

from dataclasses import replace
from typing import Any

from tests.conformance.cases import (
    Call,
    Step,
    b64,
)


def auth(path: str, **fields: object) -> Call:
    return Call(f"/v3/auth/{path}", fields)


def grant(role: str, kind: object, key: str, end: str = "") -> Call:
    return auth("role/grant", name=role, perm={"permType": kind, "key": b64(key), "range_end": b64(end)})


def revoke(role: str, key: str, end: str = "") -> Call:
    return auth("role/revoke", role=role, key=b64(key), range_end=b64(end))


def login(name: str, password: str, save: str = "") -> Call:
    return replace(
        auth("authenticate", name=name, password=password), hide=("token",), save={save: "token"} if save else {}
    )


ROOT = login("root", "rpw", "ROOT")
ALICE = login("alice", "apw", "ALICE")


def by(name: str, *steps: Any) -> tuple[Step, ...]:
    """Add the saved token `name` to each step's headers."""
    return tuple(replace(step, headers={"Authorization": f"${name}"}) for step in steps)


def root(*steps: Any) -> tuple[Step, ...]:
    return by("ROOT", *steps)


def alice(*steps: Any) -> tuple[Step, ...]:
    return by("ALICE", *steps)
