"""Status, members, health and version; metrics."""

import json
import re
import resource
from collections.abc import Callable

import pytest

from tests.conformance.cases import Call, Case, case, put
from tests.conformance.conftest import PairKeeper
from tests.harness.wire import Connection

pytestmark = [pytest.mark.conformance, pytest.mark.wires("json")]

SETUP = case("one key, one lease", put("foo", "bar"), Call("/v3/lease/grant", {"TTL": 3600, "ID": 99}))

SIZES = ("dbSize", "dbSizeInUse", "raftIndex", "raftAppliedIndex", "raftTerm", "leader", "version")


def members(path: str, **fields: object) -> Call:
    return Call(f"/v3/cluster/member/{path}", fields, hide=("ID",), unordered=("members",))


SERVICES = (
    case("status", Call("/v3/maintenance/status", {}, hide=SIZES)),
    case("status, empty body", Call("/v3/maintenance/status", None, hide=SIZES)),
    case("member list", members("list")),
    case("member list, linearizable", members("list", linearizable=True)),
    case("member list, not linearizable", members("list", linearizable=False)),
    case("member list, empty body", Call("/v3/cluster/member/list", None, hide=("ID",))),
    case("health", Call("/health", None, "GET")),
    case("health, serializable", Call("/health?serializable=true", None, "GET")),
    case("health, a bad value", Call("/health?serializable=maybe", None, "GET")),
    case("version", Call("/version", None, "GET", hide=("etcdserver", "etcdcluster"))),
)


@pytest.mark.parametrize("case", SERVICES, ids=lambda case: case.name)
def test_status_member_list_health_and_version_match_etcd(check: Callable[[Case], None], case: Case) -> None:
    check(case)


def test_debug_vars_match_etcd(keeper: PairKeeper) -> None:
    """Names, layout and constant values match, except for Go's memory statistics, which we omit."""
    shapes, limits = [], []
    for server in (keeper.pair().reference, keeper.pair().subject):
        with Connection(server.address) as connection:
            body = connection.request("GET", "/debug/vars").body.decode()
        found = json.loads(body)
        found.pop("memstats", None)
        assert "--name=m1" in found.pop("cmdline")
        lines = [line for line in body.split("\n") if not line.startswith(('"cmdline"', '"memstats"'))]
        shapes.append(([*found], re.sub(r"[0-9a-f]{14,}|[0-9]+", "N", "\n".join(lines))))
        limits.append(found["file_descriptor_limit"])
    assert shapes[0] == shapes[1]
    # trioetcd raises its soft limit to the hard limit. Whether etcd does so depends on its version of Go.
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    assert soft <= limits[0] <= limits[1]
    if hard != resource.RLIM_INFINITY and keeper.pair().subject.kind == "trioetcd":
        assert limits[1] == hard


def scraped(address: tuple[str, int]) -> tuple[dict[str, str], dict[str, float]]:
    """Return the type of each metric family, and the samples keyed by name and labels."""
    with Connection(address) as connection:
        answer = connection.request("GET", "/metrics")
    assert answer.status == 200
    assert (answer.header("content-type") or "").startswith("text/plain; version=0.0.4"), answer.headers
    types: dict[str, str] = {}
    values: dict[str, float] = {}
    for line in answer.body.decode().splitlines():
        if line.startswith("# TYPE "):
            _, _, name, types[name] = line.split()
        elif not line.startswith("#"):
            sample, _, value = line.rpartition(" ")
            values[sample] = float(value)
    return types, values


COUNTED = case(
    "requests that the metrics count",
    put("a", "xx"),
    Call("/v3/kv/put", {"key": "YQ==", "value": "eA==", "prev_kv": True}),
    Call("/v3/kv/put", {"key": "YQ==", "ignore_value": True}),
    Call("/v3/kv/range", {"key": "YQ=="}),
    Call("/v3/kv/range", {"key": "YQ==", "revision": 99}),
    Call("/v3/kv/txn", {"success": [{"request_range": {"key": "YQ=="}}, {"request_range": {"key": "Yg=="}}]}),
    Call("/v3/kv/txn", {"success": [{"request_put": {"key": "Yg=="}}, {"request_delete_range": {"key": "YQ=="}}]}),
    Call("/v3/kv/deleterange", {"key": "Yg==", "prev_kv": True}),
    Call("/v3/kv/deleterange", {"key": "Yg=="}),
    Call("/v3/lease/keepalive", {"ID": 99}),
    Call("/v3/lease/revoke", {"ID": 99}),
)

COUNTED_ALIKE = (
    *(f"etcd_mvcc_{what}_total" for what in ("put", "delete", "range", "txn")),
    *(f"etcd_debugging_mvcc_{what}_total" for what in ("range", "keys", "events", "watcher", "db_compaction_keys")),
    *(f"etcd_debugging_mvcc_{what}" for what in ("current_revision", "compact_revision", "total_put_size_in_bytes")),
    *(f"etcd_debugging_lease_{what}_total" for what in ("granted", "renewed", "revoked")),
    *(f'etcd_server_client_requests_total{{client_api_version="unknown",type="{of}"}}' for of in ("unary", "stream")),
    "etcd_server_has_leader",
    "etcd_server_is_leader",
    "etcd_server_leader_changes_seen_total",
    "etcd_server_proposals_failed_total",
    "etcd_server_quota_backend_bytes",
    "etcd_server_health_success",
    "etcd_debugging_auth_revision",
)


def test_metric_names_types_and_values_match_etcd(check: Callable[[Case], None], keeper: PairKeeper) -> None:
    pair = keeper.pair()
    _, reference_before = scraped(pair.reference.address)  # includes a varying number of health checks
    _, before = scraped(pair.subject.address)
    check(COUNTED)
    assert keeper.pair() is pair
    reference_types, reference = scraped(pair.reference.address)
    types, values = scraped(pair.subject.address)
    # tests/metrics/test_etcd_parity.py verifies the families that this etcd is too old for, or has not used yet.
    assert {name: reference_types.get(name, kind) for name, kind in types.items()} == types
    grown = {name: values[name] - before.get(name, 0) for name in COUNTED_ALIKE}
    assert grown == {name: reference[name] - reference_before.get(name, 0) for name in COUNTED_ALIKE}
