"""Random users and roles, and the access that the server itself derives from them.

Few names and overlapping ranges make roles and users swap, and permissions hide or duplicate each other.
"""

from base64 import b64encode
from random import Random

from trioetcd.api import messages as m
from trioetcd.storage.auth.state import AuthState

ROLES = ("r1", "no", "r\u202e3 é")
USERS = ("u1", "010", "u: 3\x85")
RANGES = {
    (b"a", b""): {"key": "a"},
    (b"a", b"b"): {"prefix": "a"},
    (b"a", b"c"): {"key": "a", "range-end": "c"},
    (b"b", b"c"): {"prefix": "b"},
    (b"c", b"\0"): {"from-key": "c"},
    (b"\xfe", b""): {"key-base64": b64encode(b"\xfe").decode()},
    (b"\0", b"\0"): {"prefix": ""},
}
_KEYS = (b"0", b"a", b"a1", b"b", b"c", b"\xfe")
"""One key of each piece into which those ranges cut all keys."""
_ALL = frozenset({"administer", *((side, key) for side in "rw" for key in _KEYS)})


def _some(random: Random, items, chance: float) -> list:
    return [item for item in items if random.random() < chance]


def random_history(random: Random) -> list:
    """Return requests that create a state. Each user's password is `old`."""
    roles = _some(random, ROLES, 0.8)
    requests: list = [m.AuthRoleAddRequest(name=role) for role in roles]
    for role in roles:
        for keys in random.choices([*RANGES], k=random.randrange(4)):
            permission = m.Permission(random.choice([*m.PermissionType]), *keys)
            requests.append(m.AuthRoleGrantPermissionRequest(name=role, perm=permission))
    for user in _some(random, USERS, 0.8):
        requests.append(m.AuthUserAddRequest(name=user, password="old"))
        held = _some(random, roles, 0.5) + _some(random, ["root"], 0.1)
        requests += [m.AuthUserGrantRoleRequest(user=user, role=role) for role in held]
    return requests


def random_file(random: Random) -> dict:
    """Return a file's content. It takes the passwords from the variables `OLD` and `NEW`."""
    roles = {
        role: [
            RANGES[keys] | {"access": random.choice(("read", "write", "readwrite"))}
            for keys in random.choices([*RANGES], k=random.randrange(4))
        ]
        for role in _some(random, ROLES, 0.8)
    }
    users = {
        user: {
            "roles": _some(random, roles, 0.5) + _some(random, ["root"], 0.1),
            "password-env": random.choice(("OLD", "NEW")),
        }
        for user in _some(random, USERS, 0.8)
    }
    return {"roles": roles, "users": users}


def rights(state: AuthState, name: str) -> frozenset:
    if (user := state.users.get(name)) is None:
        return frozenset()
    if user.is_root:
        return _ALL
    sides = dict(zip("rw", state.permitted(user), strict=True))
    return frozenset((side, key) for side, keys in sides.items() for key in _KEYS if keys.covers(key, b""))


def contents(state: AuthState) -> tuple[dict, dict]:
    """Return each role's ranges with their access, and each user's roles."""
    roles = {
        name: {(one[1:], side) for one in role.grants for side in _sides(m.PermissionType(one.kind).name.lower())}
        for name, role in state.roles.items()
        if name != "root"
    }
    return roles, {name: set(user.roles) for name, user in state.users.items() if name != "root"}


def contents_after(file: dict, before: tuple[dict, dict], *, prunes: bool) -> tuple[dict, dict]:
    roles = {
        name: {
            (keys, side)
            for grant in grants
            for keys, fields in RANGES.items()
            if grant == fields | {"access": grant["access"]}
            for side in _sides(grant["access"])
        }
        for name, grants in file["roles"].items()
    }
    users = {name: set(user["roles"]) for name, user in file["users"].items()}
    return (roles, users) if prunes else (before[0] | roles, before[1] | users)


def _sides(access: str) -> list[str]:
    return [side for side in ("read", "write") if side in access]
