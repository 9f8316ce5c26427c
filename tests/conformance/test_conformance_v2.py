"""The v2 API, compared request by request with etcd 3.5.1 running with `--enable-v2`."""

import base64
import json
import subprocess
from collections.abc import Callable

import pytest

from tests.conformance.cases import Call, Case, NextSecond, case, put
from tests.conformance.pair import Pair
from tests.conformance.v2_random import Generator
from tests.conformance.v2_steps import V2, Gone, send_json, steps
from tests.harness.tiers import require

pytestmark = [pytest.mark.conformance, pytest.mark.wires("json")]

SERVER_FLAGS = ("--enable-v2",)

KEYS = {
    "set and get": """
        PUT /s/a value=bar
        PUT /s/a value=baz
        GET /s/a
        GET /s/nope
        GET /nope/deep/key
        PUT /s/e value=
        PUT /s/n
        GET /s/e
        PUT /s/sl/ value=1
        GET /s/sl/
        DELETE /s/a
        DELETE /s/a
        PUT /s/a value=1&noValueOnSuccess=true
        PUT /s/a value=2&prevExist=true&noValueOnSuccess=1
        PUT /s/a value=2&noValueOnSuccess=x
        DELETE /s/a?noValueOnSuccess=true
    """,
    "where parameters stand": """
        PUT /p?value=query
        PUT /p?value=query value=form
        GET /p
        PUT /p value=a+b%20c&value=d
        PUT /p value=%zz
        PUT /p value=%z
        PUT /p &&=&value
        DELETE /p prevValue=x
        GET /p?recursive=%31&x=%ff
    """,
    "names and values that are no plain text": """
        PUT /%E2%98%83 value=☃
        GET /%E2%98%83
        PUT /%ff value=%ff%fe%41%EF%BF%BD
        GET /%ff
        PUT /a%20b value=<a+href="x">%26\\%08%09%0c%7f%E2%80%A8
        GET /a%20b
        PUT /x%2Fy value=1
        GET /x
        PUT /% value=1
        GET /a?b
    """,
    "methods": """
        PUT /m value=1
        HEAD /m
        HEAD /nope
        PATCH /m
        OPTIONS /m
        GET x
    """,
    "conditions": """
        PUT /c value=1&prevExist=false
        PUT /c value=1&prevExist=false
        PUT /c value=2&prevExist=true
        PUT /no value=2&prevExist=true
        PUT /c value=2&prevExist=zzz
        PUT /c prevExist=true
        PUT /c value=3&prevValue=
        PUT /c value=b
        PUT /c value=3&prevValue=b
        PUT /c value=4&prevValue=zz
        PUT /c value=6&prevIndex=1
        PUT /c value=6&prevIndex=x
        PUT /c value=6&prevIndex=-1
        PUT /c value=6&prevIndex=0
        PUT /c value=6&prevIndex=1&prevValue=zz
        PUT /c value=7&prevExist=false&prevValue=zz
        PUT /c value=7&prevExist=true&prevValue=6
        PUT /no value=7&prevValue=zz
        DELETE /c?prevValue=zz
        DELETE /c?prevIndex=1
        DELETE /c?prevValue=
        DELETE /c?prevIndex=1&prevValue=z
        DELETE /c?prevValue=7
        DELETE /c?prevValue=7
        PUT / value=1&prevValue=7
        DELETE /?prevIndex=7
    """,
    "directories": """
        PUT /d dir=true
        PUT /d dir=true
        PUT /dv value=x&dir=true
        PUT /d value=x
        PUT /d value=x&prevExist=true
        PUT /d/e/f value=x
        PUT /d/e/f/g value=1
        GET /d/e/f/g
        GET /d
        GET /d?recursive=true
        GET /d?recursive=true&sorted=true
        GET /d?recursive=zz
        DELETE /d
        DELETE /d?dir=true
        DELETE /d/e?recursive=true
        GET /d
        DELETE /d?recursive=true
        PUT /d2 dir=true&prevExist=false
        PUT /d2 dir=true&prevExist=false
        DELETE /d2?dir=true
        PUT /f value=1
        DELETE /f?dir=true
        DELETE /?recursive=true&dir=true
        PUT / value=1
        PUT / dir=true
        PUT /d3 dir=true
        DELETE /d3?dir=true&prevIndex=1
        PUT /d3 value=1&prevIndex=1
        PUT /d4 dir=zz
        PUT /g value=z
        PUT /g dir=true
        PUT /g/h value=1
        DELETE /g?recursive=true
        GET /?sorted=true
    """,
    "time to live": """
        PUT /t value=1&ttl=200
        PUT /t value=1&ttl=zz
        PUT /t value=1&ttl=-1
        PUT /t value=1&ttl=&prevExist=true
        GET /t
        PUT /t value=1&ttl=8000000000
        PUT /t value=1&ttl=9223372036
        PUT /t value=1&ttl=18446744073709551616
        PUT /td dir=true&ttl=300
        PUT /td/k value=1
        GET /td
        GET /?recursive=true
        DELETE /td?recursive=true
        PUT /r value=1&ttl=300
        PUT /r refresh=true&ttl=500&prevExist=true
        PUT /r refresh=true&ttl=500
        PUT /r value=x&refresh=true&ttl=5
        PUT /r refresh=true
        PUT /r refresh=zz&ttl=1
        PUT /no refresh=true&ttl=5&prevExist=true
        PUT /no refresh=true&ttl=5
        PUT /r refresh=true&ttl=400&prevValue=1
        PUT /r refresh=false
        PUT /r value=2
        GET /r
    """,
    "keys in order": """
        POST /q value=1
        POST /q value=2&ttl=600
        GET /q?recursive=true&sorted=true
        POST /q dir=true
        POST /q2
        POST / value=r
        POST /q value=3&prevExist=true
        PUT /qf value=1
        POST /qf value=1
        POST /q/deep/er value=1
    """,
    "hidden keys": """
        PUT /_h value=1
        GET /
        GET /_h
        PUT /v/_x/y value=1
        PUT /v/y value=1
        GET /v
        GET /v?recursive=true
        GET /v/_x
        GET /v/_x?recursive=true
        WAIT /v?recursive=true | PUT /v/_x/y value=2 | PUT /v/y value=3
        WAIT /v/_x?recursive=true | PUT /v/_x/y value=2
        WAIT /v/_x/y | DELETE /v?recursive=true
    """,
    "quorum": """
        PUT /qu value=2
        GET /qu?quorum=true
        GET /nope?quorum=true
        GET /qu?quorum=zz
        GET /nope?wait=true&quorum=true
        GET /qu?sorted=zz
    """,
    "a wait for one key": """
        WAIT /w | PUT /w2 value=0 | PUT /w value=1 | PUT /w value=2
        WAIT /w | DELETE /w
        WAIT /w
        GET /w?stream=true
        GET /w?stream=zz
    """,
    "a wait for what was": """
        PUT /h value=1
        PUT /h value=2
        WAIT /h?waitIndex=$INDEX-1
        WAIT /?waitIndex=1&recursive=true
        WAIT /h?waitIndex=999999
        WAIT /h?waitIndex=0
        WAIT /h?waitIndex=$INDEX&stream=true | PUT /h value=3
    """,
    "a wait for a directory": """
        WAIT /wd | PUT /wd/a value=1 | PUT /wd dir=true | DELETE /wd?recursive=true
        WAIT /wd?recursive=true | PUT /wd/a value=1
        WAIT /wd | PUT /wd/b value=1
        WAIT /ws?stream=true&recursive=true | PUT /ws/a value=1 | PUT /ws/a value=2&ttl=100 | DELETE /ws?recursive=true
    """,
    "a wait for what is removed": """
        PUT /wr value=1
        WAIT /wr?stream=true | DELETE /wr | PUT /wr value=2
        WAIT /wr?stream=true | DELETE /wr?prevValue=2
        PUT /wp/a/b value=1
        WAIT /wp/a/b?stream=true | DELETE /wp?recursive=true
        PUT /wp/a/b value=1
        WAIT /wp/a?stream=true&recursive=true | DELETE /wp?recursive=true
        PUT /wn/a value=1
        WAIT /wn/b | DELETE /wn?recursive=true
        PUT /wn dir=true
        WAIT /wn?stream=true | DELETE /wn?dir=true
    """,
    "a wait beside a refresh": """
        PUT /we value=1&ttl=100
        WAIT /we | PUT /we refresh=true&ttl=50&prevExist=true | PUT /we value=2
        WAIT /we?waitIndex=$INDEX-1
    """,
    "a wait that is refused": """
        GET /w?wait=zz
        WAIT /w?waitIndex=x
        PUT /w?wait=true value=1
        HEAD /w?wait=true
    """,
}

DIRECTORY_UPDATES = case(
    "updates of directories",
    *steps("""
        PUT /u dir=true&ttl=100
        PUT /u/k value=1
        PUT /u ttl=300&refresh=true&prevExist=true
        GET /u
        PUT /u ttl=500&dir=true&prevExist=true
        PUT /u ttl=600&prevExist=true&noValueOnSuccess=true
        PUT /u/ dir=true&prevExist=true
        GET /?recursive=true
        PUT /u ttl=300&refresh=true
        PUT /u ttl=300&prevExist=true&value=x
        PUT /u ttl=300&prevExist=true&prevIndex=4
        PUT / ttl=300&refresh=true&prevExist=true
        PUT /u/k ttl=300&dir=true&prevExist=true
        WAIT /u | PUT /u ttl=300&refresh=true&prevExist=true | PUT /u ttl=400&dir=true&prevExist=true
        WAIT /u?waitIndex=$INDEX-1
        WAIT /u/k | PUT /u ttl=400&dir=true&prevExist=true
        PUT /u ttl=1&refresh=true&prevExist=true
    """),
    Gone("/u"),
    *steps("GET /u/k"),
)

EXPIRY = case(
    "expiry",
    *steps("PUT /x value=1&ttl=2\nPUT /xd/k value=1\nPUT /xd/t dir=true&ttl=2\nPUT /xd/t/u value=1"),
    Gone("/xd/t"),
    *steps("""
        GET /x
        GET /xd?recursive=true
        WAIT /xd/t/u?waitIndex=$INDEX-1
        WAIT /?waitIndex=$INDEX-1&recursive=true
        WAIT /x?waitIndex=$INDEX
    """),
)


def read(*paths: str) -> tuple[V2, ...]:
    return tuple(V2("GET", f"/v2/{path}") for path in paths)


NOWHERE = "http://127.0.0.1:31096"
PATHS = case("unknown and incomplete paths", *read("", "stats", "stats/", "stats/nope", "auth", "auth/", "nope"))
MEMBERS = (
    case("list members", *read("members", "members/", "members/leader", "members/12", "machines", "stats/leader")),
    case(
        "unsupported methods on member paths",
        *(
            V2("PATCH", "/v2/members"),
            V2("HEAD", "/v2/members"),
            V2("HEAD", "/v2/machines"),
            V2("POST", "/v2/machines"),
        ),
        *(V2("PUT", "/v2/members"), V2("DELETE", "/v2/members/"), V2("POST", "/v2/stats/self")),
    ),
    case(
        "unknown member IDs",
        *(V2("DELETE", "/v2/members/zz"), V2("DELETE", "/v2/members/%ff"), V2("DELETE", "/v2/members/12")),
        send_json("PUT", "/v2/members/12", {"peerURLs": [NOWHERE]}),
    ),
    case(
        "invalid member definitions",
        *(
            send_json("POST", "/v2/members", {"peerURLs": urls})
            for urls in (["zz"], ["http://a"], ["http://a:1/x"], [], 5, [5], None)
        ),
        *(send_json("POST", "/v2/members", body) for body in ({}, [], 7, "x", None, b"{", b"", b"{}{}")),
        *(
            V2("POST", "/v2/members", body=b"{}", headers={"Content-Type": kind})
            for kind in ("text/plain", "Text/Plain; x", "", "application/json; charset=utf-8")
        ),
    ),
)


def basic(user: str) -> dict[str, str]:
    return {"Authorization": "Basic " + base64.b64encode(user.encode()).decode()}


def auth(method: str, path: str, headers: dict[str, str] | None = None) -> V2:
    return V2(method, f"/v2/auth/{path}", headers=headers or {})


def user(name: str, **fields: object) -> V2:
    return send_json("PUT", f"/v2/auth/users/{name}", {"user": name, **fields})


def role(name: str, **fields: object) -> V2:
    return send_json("PUT", f"/v2/auth/roles/{name}", {"role": name, **fields})


def access(read: list[str] | None = None, write: list[str] | None = None) -> dict[str, object]:
    return {"kv": {"read": read, "write": write}}


USERS = case(
    "users",
    *read("auth/enable", "auth/users", "auth/users/"),
    *(auth("PUT", "enable"), auth("DELETE", "enable"), auth("POST", "enable"), auth("PUT", "users")),
    *(user("x"), user("x", password="p"), user("x", password="q"), user("y", password="p", roles=[])),
    *(user("z", password="p", roles=["a"]), user("z", password="p", roles=["a"]), user("z", roles=["a"], grant=["b"])),
    *(user("z", grant=["a"]), user("z", revoke=["c"]), user("z", revoke=["a"]), user("nn", revoke=["a"])),
    user("z", grant=["r", "b"]),
    *(send_json("PUT", "/v2/auth/users/x", body) for body in ({"user": "y"}, {"user": 5}, b"{", b"", {"USER": "x"})),
    *read("auth/users/x", "auth/users/z", "auth/users/nope", "auth/users", "auth/users/x/y", "auth/users/%ff"),
    *(auth("DELETE", "users/nope"), auth("DELETE", "users/x"), auth("DELETE", "users/y"), auth("DELETE", "users/z")),
    auth("POST", "users/x"),
)

ROLES = case(
    "roles",
    *(
        role("r"),
        role("r"),
        role("r", permissions=access(["/a"]), grant=access(["/a"])),
        role("r", grant=access(["/a"])),
    ),
    *(role("r", grant=access(["/a"])), role("r", revoke=access(["/b"])), role("r", revoke=access(["/a"]))),
    *(role("s", revoke=access(["/a"])), role("root"), role("t", permissions=access(["/b/*"], []))),
    *read("auth/roles", "auth/roles/", "auth/roles/r", "auth/roles/nope", "auth/roles/root"),
    *(auth("DELETE", "roles/nope"), auth("DELETE", "roles/root"), auth("DELETE", "roles/r"), auth("DELETE", "roles/t")),
    *steps("GET /"),
)

ROOT, AL = basic("root:rp"), basic("al:ap")

PERMISSIONS = case(
    "permissions",
    *(user("root", password="rp"), role("r1", permissions=access(["/a/*"], ["/a/b"]))),
    *(user("al", password="ap", roles=["r1"]), auth("PUT", "enable"), auth("PUT", "enable", ROOT)),
    *steps("PUT /g value=1"),
    *(*read("auth/users", "auth/enable"), auth("DELETE", "roles/guest", ROOT)),
    *steps("PUT /g value=1\nGET /g\nWAIT /g"),
    *(V2("PUT", f"/v2/keys/a/{key}", form="value=1", headers=AL) for key in "bc"),
    *(V2("GET", f"/v2/keys/{path}", headers=AL) for path in ("a/b", "a?recursive=true", "a/?recursive=true", "")),
    *(V2("GET", "/v2/keys/a/b", headers=basic(wrong)) for wrong in ("al:no", "no:ap", "al")),
    *(V2("GET", "/v2/keys/a/b", headers={"Authorization": text}) for text in ("Basic x", "Bearer x", "x")),
    *(V2("PUT", "/v2/keys/z", form="value=1", headers=ROOT), *read("members", "machines")),
    *(V2("DELETE", "/v2/members/12", headers=headers) for headers in (AL, ROOT, {})),
    *(auth("DELETE", "users/root", ROOT), auth("DELETE", "enable"), auth("DELETE", "enable", AL)),
    *(auth("DELETE", "enable", ROOT), auth("DELETE", "enable")),
    *steps("GET /"),
)


@pytest.mark.parametrize("name", KEYS)
def test_v2_keys_match_etcd(check: Callable[..., None], name: str) -> None:
    check(case(name, *steps(KEYS[name])))


@pytest.mark.parametrize("one", [EXPIRY, PATHS, *MEMBERS, USERS, ROLES, PERMISSIONS], ids=lambda one: one.name)
def test_v2_expiry_paths_members_and_auth_match_etcd(check: Callable[..., None], one: Case) -> None:
    check(one)


def test_updates_of_directories_differ_from_etcd_3_5(pair: Pair) -> None:
    """With `ETCD_BINARY` set to etcd 3.4.23, this case has no difference."""
    difference = pair.difference(DIRECTORY_UPDATES)
    pair.parted = True  # the indexes have diverged
    assert difference is not None, f"remove {DIRECTORY_UPDATES.name!r} from the differences"
    assert (difference.step_number, difference.expected[0][:3], difference.got[0][:3]) == (3, "500", "200")


@pytest.mark.parametrize("path", ["//v2/keys/moved", "/v2/keys//moved", "/v2/keys/a/../moved"])
def test_a_redirected_write_keeps_its_value_unlike_in_etcd_3_5(pair: Pair, path: str) -> None:
    command = [require("curl"), "--silent", "--noproxy", "*", "--path-as-is", "-L", "-X", "PUT", "-d", "value=kept"]
    pair.parted = True
    responses = [subprocess.check_output([*command, one.client_url + path]) for one in (pair.reference, pair.subject)]
    nodes = [json.loads(response)["node"] for response in responses]
    assert [(node["key"], node["value"]) for node in nodes] == [("/moved", ""), ("/moved", "kept")]


@pytest.mark.parametrize("seed", range(2))
def test_responses_to_a_random_v2_request_sequence_match_etcd(check: Callable[..., None], seed: int) -> None:
    check(case(f"seed {seed}", *Generator(seed).sequence(200)))


def test_v2_membership_changes_match_etcd(check: Callable[..., None]) -> None:
    """Adds a v3 learner, which a single voter can remove again.

    Runs last, because each change uses an index in etcd.
    """
    hidden: dict[str, tuple[str, ...]] = {"hide": ("ID",), "unordered": ("members",)}
    add = Call(
        "/v3/cluster/member/add", {"peerURLs": [NOWHERE], "isLearner": True}, save={"ADDED": "member.ID"}, **hidden
    )
    again = send_json("POST", "/v2/members", {"peerURLs": [NOWHERE]})
    remove = Call("/v3/cluster/member/remove", {"ID": "$ADDED"}, **hidden)
    settle = put("settle")
    check(case("members", settle, add, *read("members"), settle, NextSecond(), again, settle, remove, *read("members")))
