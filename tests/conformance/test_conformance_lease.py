"""Leases: grant, revoke, attached keys, keep-alive, time to live and listing."""

# ruff: noqa: E501 - one case per line

from collections.abc import Callable

import pytest

from tests.conformance.cases import Call, Case, Finish, Open, Take, case, delete, get, op_put, put, txn, watch

pytestmark = pytest.mark.conformance


def grant(**fields: object) -> Call:
    """Grant a lease. The server chooses the ID unless one is given."""
    hide = () if "ID" in fields else ("ID",)
    return Call("/v3/lease/grant", fields, hide=hide, save={"LEASE": "ID"})


def revoke(number: object) -> Call:
    return Call("/v3/lease/revoke", {"ID": number})


# Short leases are revoked so that they do not expire while `LIFE` lists all leases.
GRANT = (
    # This case runs first, before any lease with a server-chosen ID exists.
    case(
        "leases are listed in order of expiry",
        *(grant(TTL=ttl, ID=number) for number, ttl in ((31, 300), (32, 100), (-33, -1))),
        Call("/v3/lease/leases"),
        *(revoke(number) for number in (31, 32, -33)),
    ),
    case("with an ID", grant(TTL=60, ID=4242), revoke(4242)),
    case("with a server-chosen ID", grant(TTL="100"), revoke("$LEASE")),
    case("a duplicate ID", grant(TTL=60, ID=1), grant(TTL=60, ID=1), revoke(1)),
    case("no TTL", grant(), revoke("$LEASE")),
    case("TTL 1", grant(TTL=1, ID=4343), revoke(4343)),
    case("a negative TTL", grant(TTL="-5"), revoke("$LEASE")),
    case("the largest TTL", grant(TTL="9000000000", ID=4444)),
    case("a TTL above the maximum", grant(TTL="9000000001")),
    case("a negative ID", grant(TTL=50, ID=-7), revoke(-7)),
    case("the largest ID", grant(TTL=50, ID=2**63 - 1), revoke(2**63 - 1)),
    case(
        "field names in lower case",  # without `TTL`, we refuse `ttl` (`test_json_misleading.py`)
        Call("/v3/lease/grant", {"TTL": 60, "ttl": 50, "id": 99}, hide=("ID",), save={"LEASE": "ID"}),
        revoke("$LEASE"),
    ),
    case("a non-numeric TTL", grant(TTL="x")),
    case("an ID is reused after its lease is revoked", grant(TTL=60, ID=5), revoke(5), grant(TTL=60, ID=5), revoke(5)),
)

KEYS = (
    case("revoke deletes its keys in one revision", grant(TTL=60, ID=1), put("l2", lease=1), put("l1", lease=1), revoke(1), get("l", "m"), get("l", "m", revision="$REV-1")),
    case("revoke of a lease without keys", get("l"), grant(TTL=60, ID=1), revoke(1), get("l")),
    case("revoke of an unknown lease", revoke(1)),
    case("revoke without an ID", Call("/v3/lease/revoke", {})),
    case("revoke through /v3/kv/lease", grant(TTL=60, ID=1), Call("/v3/kv/lease/revoke", {"ID": "1"})),
    case("a put without a lease detaches the key", grant(TTL=60, ID=1), put("l1", lease=1), put("l1"), revoke(1), get("l1")),
    case("a put with another lease moves the key", grant(TTL=60, ID=1), grant(TTL=60, ID=2), put("l1", lease=1), put("l1", lease=2), revoke(1), get("l1"), revoke(2), get("l1")),
    case("ignore_lease keeps the key attached", grant(TTL=60, ID=1), put("l1", lease=1), put("l1", "x", ignore_lease=True), revoke(1), get("l1")),
    case("a deleted key is detached", grant(TTL=60, ID=1), put("l1", lease=1), delete("l1"), put("l1"), revoke(1), get("l1")),
    case("keys attached in a transaction", grant(TTL=60, ID=1), txn(success=(op_put("l1", lease=1), op_put("l2", lease=1))), revoke(1), get("l", "m")),
    case("a put with a revoked lease", grant(TTL=60, ID=1), revoke(1), put("l1", lease=1)),
)  # fmt: skip

KEEPALIVE = "/v3/lease/keepalive"
LIFE = (
    case("time to live", grant(TTL=600, ID=8), Call("/v3/lease/timetolive", {"ID": 8}, hide=("TTL",))),
    case("time to live of an unknown lease", Call("/v3/lease/timetolive", {"ID": 999999})),
    case("time to live, keys", put("tk2", lease=8), put("tk1", lease=8), Call("/v3/lease/timetolive", {"ID": 8, "keys": True}, hide=("TTL",), unordered=("keys",))),
    case("time to live, no keys", Call("/v3/lease/timetolive", {"ID": 8, "keys": False}, hide=("TTL",))),
    case("time to live through /v3/kv/lease", Call("/v3/kv/lease/timetolive", {"ID": "8"}, hide=("TTL",))),
    case("leases", grant(TTL=600, ID=21), Call("/v3/lease/leases", {}, hide=("ID",), unordered=("leases",))),
    case("leases through /v3/kv/lease", Call("/v3/kv/lease/leases", {}, hide=("ID",))),
    case("keep-alive", Open(({"ID": 8},), path=KEEPALIVE), Take(), Finish(), Take()),
    case("keep-alive of an unknown lease", Open(({"ID": 999},), path=KEEPALIVE), Take(), Finish(), Take()),
    case("keep-alive of two leases", Open((b'{"ID":"8"}\n{"ID":"21"}',), path=KEEPALIVE), Take(2), Finish(), Take()),
    case("keep-alive stream without requests", Open(path=KEEPALIVE), Finish(), Take()),
    case("keep-alive, bad JSON after a valid request", Open((b'{"ID":"8"}{xx',), path=KEEPALIVE), Take(2)),
    case("keep-alive, request wrapped in an array", Open((b'[{"ID":"8"}]',), path=KEEPALIVE), Take(2)),
    case("keep-alive, without an ID", Open(({},), path=KEEPALIVE), Take(), Finish(), Take()),
    case("keep-alive sent as a unary call", Call(KEEPALIVE, {"ID": 8})),
    case("keep-alive, bad JSON", Open((b"{xx",), path=KEEPALIVE), Take(2)),
)  # fmt: skip

EXPIRY = case(
    "a lease expires without keep-alives",
    Open((watch("x", "y", prev_kv=True),)),
    Take(),
    grant(TTL=1, ID=71),
    txn(success=(op_put("x1", lease=71), op_put("x2", lease=71))),
    Take(),
    Take(),
    get("x", "y"),
    Call("/v3/lease/timetolive", {"ID": 71}),
    revoke(71),
    put("x1", lease=71),
)


@pytest.mark.wires("json", "newest")
@pytest.mark.parametrize("case", GRANT, ids=lambda case: case.name)
def test_lease_grant_matches_etcd(check: Callable[[Case], None], case: Case) -> None:
    check(case)


@pytest.mark.wires("json", "newest")
@pytest.mark.parametrize("case", KEYS, ids=lambda case: case.name)
def test_keys_attached_to_leases_match_etcd(check: Callable[[Case], None], case: Case) -> None:
    check(case)


@pytest.mark.wires("json", "newest")
@pytest.mark.parametrize("case", LIFE, ids=lambda case: case.name)
def test_the_lease_lifecycle_matches_etcd(check: Callable[[Case], None], case: Case) -> None:
    check(case)


@pytest.mark.wires("json", "newest")
def test_lease_expiry_matches_etcd(check: Callable[[Case], None]) -> None:
    check(EXPIRY)
