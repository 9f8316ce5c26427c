"""Maintenance: alarms, defragmentation, hashes, snapshots, leadership transfer, downgrades and health checks."""

# ruff: noqa: E501 - one case per line

from collections.abc import Callable
from typing import Any

import pytest

from tests.conformance.cases import (
    Call,
    Case,
    Finish,
    Open,
    Take,
    case,
    compact,
    delete,
    get,
    op_delete,
    op_get,
    op_put,
    put,
    txn,
)

pytestmark = pytest.mark.conformance

SETUP = case("one key, one lease", put("foo", "bar"), Call("/v3/lease/grant", {"TTL": 3600, "ID": 99}))

SIZES = ("dbSize", "dbSizeInUse", "raftIndex", "raftAppliedIndex", "raftTerm", "leader", "version")


def maintain(rpc: str, body: Any, **options: Any) -> Call:
    return Call(f"/v3/maintenance/{rpc}", body, **options)


def alarm(action: Any = None, alarm: Any = None, member: int | None = None) -> Call:
    fields = {"action": action, "alarm": alarm, "memberID": None if member is None else str(member)}
    return maintain(
        "alarm", {name: value for name, value in fields.items() if value is not None}, unordered=("alarms",)
    )


def health(query: str = "") -> Call:
    return Call(f"/health{query}", None, "GET")


STATUS = maintain("status", {}, hide=SIZES, unordered=("errors",))

ALARMS = (
    case("list alarms when none is active", alarm()),
    case("list alarms with an empty body", maintain("alarm", None)),
    case("list alarms by type when none is active", alarm("GET", "NOSPACE"), alarm(0, 2), alarm("GET", "NONE")),
    case("an unknown numeric alarm type", alarm("GET", 7), alarm("DEACTIVATE", 7), alarm("GET", -1)),
    case("activate the alarm type NONE", alarm("ACTIVATE", "NONE"), alarm("ACTIVATE"), alarm("ACTIVATE", "NONE", 4), alarm()),
    case("deactivate an alarm that is not active", alarm("DEACTIVATE", "NONE"), alarm("DEACTIVATE"), alarm("DEACTIVATE", "CORRUPT")),
    case("unknown alarm actions and types", alarm("RAISE"), alarm("ACTIVATE", "FULL"), alarm("ACTIVATE", "nospace"), maintain("alarm", {"memberID": "x"}), maintain("alarm", {"member_id": 3, "extra": 1})),
    case(
        "NOSPACE",
        alarm("ACTIVATE", "NOSPACE"),
        put("ns"),
        put("ns", ignore_value=True),
        put("ns", lease=77),
        put(""),
        get("ns"),
        get("foo"),
        delete("ns"),
        delete("foo", prev_kv=True),
        txn(success=(op_put("ns"),)),
        txn(failure=(op_put("ns"),)),
        txn(success=(op_get("ns"),)),
        txn(success=(op_delete("ns"),)),
        txn(),
        # etcd 3.5.1 accepts a put in a nested transaction (see LATER).
        Call("/v3/lease/grant", {"TTL": 10}),
        Call("/v3/lease/grant", {"TTL": "99999999999"}),
        Call("/v3/lease/grant", {"TTL": 10, "ID": 99}),
        Call("/v3/lease/revoke", {"ID": 98}),
        Call("/v3/lease/timetolive", {"ID": 99}, hide=("TTL",)),
        compact("$REV"),
        compact("$REV+5"),
        STATUS,
        health(),
        health("?exclude=NOSPACE"),
        health("?exclude=CORRUPT"),
        health("?exclude=CORRUPT&exclude=NOSPACE"),
        health("?serializable=true"),
        alarm("GET", "NOSPACE"),
        alarm("GET", "CORRUPT"),
        alarm("DEACTIVATE", "CORRUPT"),
        alarm("DEACTIVATE", "NOSPACE", 4),
        alarm("DEACTIVATE", "NOSPACE"),
        alarm("DEACTIVATE", "NOSPACE"),
        put("ns"),
        STATUS,
        health(),
    ),
    case(
        "NOSPACE alarms for two members",
        alarm("ACTIVATE", "NOSPACE", 4),
        alarm("ACTIVATE", "NOSPACE", 2**64 - 1),
        alarm(1, 1, 4),
        alarm(),
        STATUS,
        alarm("DEACTIVATE", "NOSPACE", 4),
        put("ns"),
        alarm("DEACTIVATE", "NOSPACE", 2**64 - 1),
        put("ns"),
    ),
    case(
        "CORRUPT",
        alarm("ACTIVATE", "CORRUPT", 77),
        put("ns"),
        put(""),
        get("ns"),
        get("ns", serializable=True),
        delete("ns"),
        txn(),
        txn(success=(op_get("foo"),)),
        txn(success=(op_put("ns"),)),
        txn(success=(op_delete("ns"),)),
        Call("/v3/lease/grant", {"TTL": 10}),
        Call("/v3/lease/revoke", {"ID": 99}),
        Call("/v3/lease/revoke", {"ID": 98}),
        Call("/v3/lease/timetolive", {"ID": 99}, hide=("TTL",)),
        Call("/v3/lease/leases", {}),
        compact("$REV"),
        compact("$REV+9"),
        STATUS,
        maintain("defragment", {}),
        maintain("hash", {}, hide=("hash",)),
        health(),
        health("?exclude=CORRUPT"),
        health("?exclude=NOSPACE"),
        alarm("DEACTIVATE", "CORRUPT", 77),
        put("ns"),
    ),
    case("NOSPACE and CORRUPT together", alarm("ACTIVATE", "NOSPACE", 4), alarm("ACTIVATE", "CORRUPT", 77), put("ns"), delete("ns"), STATUS, alarm(), health("?exclude=CORRUPT"), health("?exclude=NOSPACE")),
    case("one of two alarms is disarmed", alarm("DEACTIVATE", "CORRUPT", 77), put("", "v"), Call("/v3/lease/grant", {"TTL": 10, "ID": 99})),
    case("the second of two alarms is disarmed", alarm("DEACTIVATE", "NOSPACE", 4), alarm(), put("ns")),
)  # fmt: skip

LEADERSHIP = (
    case("leadership transfer without a target", maintain("transfer-leadership", {}), maintain("transfer-leadership", None), maintain("transfer-leadership", {"targetID": "0"})),
    case("leadership transfer to an unknown member", maintain("transfer-leadership", {"targetID": "1"}), maintain("transfer-leadership", {"targetID": str(2**64 - 1)})),
    case("leadership transfer to an invalid ID", maintain("transfer-leadership", {"targetID": "x"}), maintain("transfer-leadership", {"targetID": -1})),
    case(
        "leadership transfer to the current leader",
        Call("/v3/cluster/member/list", {}, hide=("ID",), save={"SELF": "members.0.ID"}),
        maintain("transfer-leadership", {"targetID": "$SELF"}),
        maintain("transfer-leadership", {"target_i_d": "$SELF"}),
    ),
)  # fmt: skip

OTHERS = (
    case("status", STATUS),
    case("status with an unknown field", maintain("status", {"x": 1}, hide=SIZES)),
    case("defragment", maintain("defragment", {}), maintain("defragment", None), maintain("defragment", {"x": 1}), get("foo")),
    case("defragment with invalid JSON", maintain("defragment", b"x")),
    case("hash", maintain("hash", {}, hide=("hash",)), maintain("hash", None, hide=("hash",)), maintain("hash", {"revision": 5}, hide=("hash",))),
)  # fmt: skip


def downgrade(action: Any, version: str | None = None, **options: Any) -> Call:
    body = {"action": action} if version is None else {"action": action, "version": version}
    return maintain("downgrade", body, **options)


# Valid downgrade targets depend on the server's version, so these are versions that both servers reject.
VERSIONS = (
    "3.2.0",
    "3.2",
    "3.2.7",
    "3.2.0-rc.1",
    "3.2.0+x",
    "3.2-rc",
    "3.2.0-",
    "v3.2.0",
    "3.5.0",
    "2.4.0",
    "3.2.0.1",
    " 3.2.0",
    "3.2.x",
    "03.02.00",
    "+3.2.0",
    "3.-4.0",
    "",
    "abc",
    "3.2.0-a_b",
    "99999999999999999999.4.0",
    "3.2.0-é",
)
DOWNGRADES = (
    *(case(f"validate {version!r}", downgrade("VALIDATE", version)) for version in VERSIONS),
    case("downgrade without a version", downgrade("VALIDATE"), downgrade("ENABLE"), maintain("downgrade", {}), maintain("downgrade", None)),
    case("downgrade without an action", maintain("downgrade", {"version": "3.2.0"})),
    case("an unknown downgrade action", downgrade(7, "3.2.0"), downgrade("BEGIN", "3.2.0")),
    case("enable a downgrade to an invalid version", downgrade("ENABLE", "3.2.0"), downgrade("ENABLE", "3.5.0"), downgrade("ENABLE", "x")),
    case("cancel without a downgrade in progress", downgrade("CANCEL"), downgrade("CANCEL", "3.2.0")),
)  # fmt: skip


def nested(**branches: Any) -> Call:
    return txn(success=({"request_txn": branches},))


def hashes() -> tuple[Call, ...]:
    """Request the hashes of the latest revisions, some of which may be compacted."""
    return tuple(maintain("hashkv", {"revision": revision}) for revision in ("$REV-2", "$REV-1", "$REV", "$REV+1", 0))


# Cases where etcd 3.5.1 behaves differently, or whose result depends on the version.
LATER = (
    case(
        "hashes around compactions",
        put("h1", "a"),
        put("h1", "b"),
        put("h2", "c"),
        delete("h2"),
        *hashes(),
        compact("$REV-1", physical=True),
        *hashes(),
        put("h2", "d"),
        delete("", range_end="\0"),
        *hashes(),
        compact("$REV", physical=True),
        *hashes(),
        put("h1", "e"),
        compact("$REV", physical=True),
        put("h1", "f"),
        *hashes(),
    ),
    case(
        "nested puts during a NOSPACE alarm",
        alarm("ACTIVATE", "NOSPACE"),
        nested(success=[op_put("ns")]),
        nested(failure=[op_put("ns")]),
        nested(success=[op_get("ns"), op_delete("ns")]),
        alarm("DEACTIVATE", "NOSPACE"),
        nested(success=[op_put("ns")]),
    ),
    case(
        "a downgrade",
        downgrade("VALIDATE", "3.6"),
        downgrade("VALIDATE", "3.6.9"),
        downgrade("VALIDATE", "3.7.0"),
        downgrade("ENABLE", "3.6.0"),
        # etcd lowers the cluster version within the next 5 s.
        maintain("status", {}, hide=(*SIZES, "storageVersion")),
        downgrade("VALIDATE", "3.6", hide=("message",)),
        downgrade("ENABLE", "3.6", hide=("message",)),
        downgrade("CANCEL", hide=("version",)),
        downgrade("CANCEL", hide=("version",)),
        maintain("status", {}, hide=(*SIZES, "storageVersion")),
    ),
)  # fmt: skip


@pytest.mark.wires("newest")
@pytest.mark.parametrize("case", LATER, ids=lambda case: case.name)
def test_version_dependent_maintenance_calls_match_the_newest_etcd(check: Callable[[Case], None], case: Case) -> None:
    check(case)


@pytest.mark.wires("json", "newest")
@pytest.mark.parametrize("case", [*ALARMS, *LEADERSHIP, *OTHERS], ids=lambda case: case.name)
def test_maintenance_calls_match_etcd(check: Callable[[Case], None], case: Case) -> None:
    check(case)


@pytest.mark.wires("json", "newest")
@pytest.mark.parametrize("case", DOWNGRADES, ids=lambda case: case.name)
def test_downgrades_match_etcd(check: Callable[[Case], None], case: Case) -> None:
    check(case)


@pytest.mark.wires("json", "newest")
@pytest.mark.parametrize("request_body", [{}, {"x": 1}], ids=["empty request", "unknown field"])
def test_snapshots_match_etcd(check: Callable[[Case], None], request_body: dict[str, int]) -> None:
    """If both databases fit in one blob, the streams differ only in the blob contents."""
    hidden = Take(hide=("blob",))
    steps = (Open((request_body,), path="/v3/maintenance/snapshot"), Finish(), hidden, hidden, Take())
    check(case("snapshot", *steps))


@pytest.mark.wires("json")
def test_a_snapshot_request_with_invalid_json_matches_etcd(check: Callable[[Case], None]) -> None:
    check(
        case(
            "snapshot with invalid JSON",
            maintain("snapshot", b"x"),
            maintain("snapshot", b'{"a":'),
            maintain("snapshot", b"[]"),
        )
    )
