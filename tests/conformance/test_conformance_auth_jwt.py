"""JWT authentication (`--auth-token jwt,...`). Both servers share a secret and receive the same tokens."""

# ruff: noqa: E501 - one case per line

from collections.abc import Callable
from pathlib import Path
from typing import Any

import jwt
import pytest

from tests.conformance.auth_steps import ALICE, ROOT, alice, auth, grant, login, root
from tests.conformance.cases import Call, Case, Open, Take, case, delete, get, put, txn, watch
from trioetcd.util import json_text

pytestmark = pytest.mark.conformance
KEY = Path(__file__).with_name("hs256.key")
SECRET = KEY.read_bytes()
SERVER_FLAGS = ("--bcrypt-cost=4", f"--auth-token=jwt,sign-method=HS256,priv-key={KEY},ttl=1h")
FAR = 4_000_000_000
REVISION = 7
"""The auth store's revision after SETUP."""

SETUP = case(
    "create users and a role, then enable auth",
    put("foo", "bar"),
    put("secret", "s"),
    auth("user/add", name="root", password="rpw"),
    auth("user/grant", user="root", role="root"),
    auth("user/add", name="alice", password="apw"),
    auth("role/add", name="r1"),
    grant("r1", "READWRITE", "foo"),
    auth("user/grant", user="alice", role="r1"),
    auth("enable"),
)


def signed(method: str = "HS256", secret: bytes | None = SECRET, **claims: Any) -> dict[str, str]:
    key = None if method == "none" else jwt.Key.load(secret, method)
    return {"Authorization": jwt.PyJWS().encode(json_text.dumps(claims), key, method)}


def made(name: str = "alice", revision: float = REVISION, **claims: Any) -> dict[str, str]:
    return signed(username=name, revision=revision, exp=FAR, **claims)


TOKENS: tuple[tuple[str, dict[str, str]], ...] = (
    ("a valid token", made()),
    ("a token for root", made("root")),
    ("a token for an unknown user", made("none")),
    ("a token with extra claims", made(aud="x", sub=5, more=[1])),
    ("a token that is not valid yet", made(nbf=FAR)),
    ("a token issued in the future", made(iat=FAR)),
    ("an expired token", signed(username="alice", revision=REVISION, exp=1_000_000_000)),
    ("a token signed with another secret", signed(secret=b"x" * 64, username="alice", revision=REVISION, exp=FAR)),
    ("a token signed with another method", signed("HS512", username="alice", revision=REVISION, exp=FAR)),
    ("an unsigned token", signed("none", None, username="alice", revision=REVISION, exp=FAR)),
    ("a malformed JWT", {"Authorization": "a.b.c"}),
)
CALLS = (get("foo"), get("secret"), get("foo", serializable=True), put("foo"), put("secret"), delete("secret"), txn(), auth("user/list"), auth("user/get", name="alice"))  # fmt: skip


def with_headers(call: Call, headers: dict[str, str]) -> Call:
    return Call(call.path, call.body, headers=headers)


CASES = (
    case("log in", login("alice", "apw"), login("alice", "no"), login("none", "x"), ALICE, *alice(*CALLS), ROOT, *root(*CALLS)),
    *(case(name, *(with_headers(call, headers) for call in CALLS)) for name, headers in TOKENS),
    case("auth requests with a token from an old auth revision", *(with_headers(call, made(revision=1)) for call in CALLS[-2:])),
    case("key requests with a token from an old auth revision", *(with_headers(call, made(revision=1)) for call in CALLS)),
    case("a watch", Open((watch("foo"),), headers=made()), Take()),
    case("a watch as an unknown user", Open((watch("foo"),), headers=made("none")), Take()),
)  # fmt: skip


@pytest.mark.wires("json", "newest")
@pytest.mark.parametrize("case", CASES, ids=lambda case: case.name)
def test_jwt_authentication_matches_etcd(check: Callable[[Case], None], case: Case) -> None:
    check(case)


def test_jwts_issued_before_a_role_is_added_can_no_longer_read_keys(check: Callable[[Case], None]) -> None:
    """Runs last, because it advances the auth store's revision."""
    changed = (
        *root(auth("role/add", name="more"), auth("user/list"), auth("status")),
        *alice(auth("user/get", name="alice")),
    )
    check(case("existing tokens after an auth change", ALICE, ROOT, *changed, ALICE, *alice(get("foo"))))
