"""Routing conformance: every method on right, wrong and unclean paths, compared with the newest etcd.

etcd 3.5.1, the reference of the other JSON tests, redirects with 301 and reports routing errors in plain text.
"""

import json

import pytest

from tests.conformance.differences import ROUTED_ON_PURPOSE
from tests.conformance.pair import running_pair, subject_kind
from tests.harness.tiers import require
from tests.harness.wire import Connection
from trioetcd.api.services import RPCS

pytestmark = pytest.mark.conformance

METHODS = ("POST", "GET", "HEAD", "PUT", "DELETE", "PATCH", "OPTIONS", "TRACE", "FOO")
RPC_PATHS = tuple(path for rpc in RPCS for path in rpc.http_paths if path not in ROUTED_ON_PURPOSE)
PATHS = {
    "RPCs": ("/v3/kv/range", "/v3/watch", "/v3/maintenance/snapshot", "/v3beta/kv/range"),
    "other spellings of an RPC": (
        *("/v3/kv/range?key=azE=", "/v3/kv/range?", "/v3/kv%2Frange", "/v3/kv/r%61nge", "/v%33/kv/range"),
        "http://etcd.test/v3/kv/range",
    ),
    "unknown RPCs": (
        *("/v3/", "/v3/kv", "/v3/kv/", "/v3/nope", "/v3/kv/nope", "/v3/nope/range", "/v3/v3/kv/range", "/v3/KV/range"),
        *("/v3/maintenance/", "/v3/cluster/member", "/v3/lock", "/v3beta/", "/v3beta/nope", "/v3/kv/rangestream"),
        *("/v3/kv/range:x", "/v3/kv/range#x", "/v3/kv/range%00", "/v3/kv/range/", "/v3/kv/range/x", "/v3/watch/"),
    ),
    "unclean paths": (
        *("/v3", "/v3?a=b", "//", "//v3", "/v3//", "/v3//kv/range", "/v3/kv//range?a=b&c=%20", "///v3/kv/range"),
        *("/v3/./kv/range", "/v3/kv/../kv/range", "/v3/kv/..", "/v3/kv/range/.", "/../v3/kv/range", "/v3/kv/range//"),
        *("//v3beta/kv/range", "/v3beta//kv/range", "//version", "//health", "//metrics", "/a//b/", "//other.test/"),
        *("//other.test/..", "http://other.test//v3/kv/range", "//v2/keys/a", "/v2/keys//a", "/v2/keys/a/../b"),
        "//a%20b",
    ),
    "pages": ("/version", "/health", "/health?serializable=true", "/metrics", "/debug/vars", "/livez", "/readyz"),
    "unknown pages": (
        *("/", "/nope", "/v3beta", "/v3alpha/kv/range", "/v4/kv/range", "/V3/kv/range", "/v3x", "/version/"),
        *("/health/", "/metrics/", "/livez/nope", "/debug/pprof/"),
    ),
}
SAMPLE = ("/v3/watch", "/v3beta/watch", "//v3/watch", "/v3/nope", "/v3", "/nope")
WEBSOCKET = {
    "Connection": "Upgrade",
    "Upgrade": "websocket",
    "Sec-WebSocket-Version": "13",
    "Sec-WebSocket-Key": "dGhlIHNhbXBsZSBub25jZQ==",
}


@pytest.fixture(scope="module")
def servers(tmp_path_factory):
    require("go")
    with running_pair(tmp_path_factory.mktemp("routing"), reference="newest-etcd") as pair:
        yield pair.reference, pair.subject


def route(server, method, target, headers=None):
    """Return what the router did. An RPC shows itself by asking for the body, which is invalid so that none runs."""
    body, headers = (b"!", {"Expect": "100-continue"}) if method == "POST" else (None, headers)
    with Connection(server.address) as connection:
        answer = connection.request(method, target, body, headers)
    if answer.status in (100, 101, 200):
        return "served"
    kind, content = answer.header("content-type"), answer.body
    if kind == "application/json" and content:
        error = json.loads(content)
        content = (error["code"], error["message"])
    # etcd's gateway reports a wrong method with 501, which balancers may count as a failure of the server.
    status = 405 if answer.status == 501 and server.kind == "newest-etcd" else answer.status
    return status, answer.header("location"), kind, content


def differences(servers, targets, methods=METHODS, headers=None):
    requests = [(method, target) for target in targets for method in methods]
    routes = {request: [route(server, *request, headers) for server in servers] for request in requests}
    return {request: (theirs, ours) for request, (theirs, ours) in routes.items() if theirs != ours}


@pytest.mark.parametrize("group", PATHS)
def test_every_method_is_routed_as_in_etcd(servers, group):
    assert differences(servers, PATHS[group]) == {}


def test_every_rpc_is_routed_as_in_etcd(servers):
    assert differences(servers, RPC_PATHS, ["POST", "GET", "PUT"]) == {}
    assert {route(servers[0], "POST", path) for path in RPC_PATHS} == {"served"}


def test_websocket_handshakes_are_routed_as_in_etcd(servers):
    assert differences(servers, SAMPLE, ["GET"], WEBSOCKET) == {}


def test_routing_without_the_gateway_is_as_in_etcd(tmp_path):
    require("go")
    with running_pair(tmp_path, reference="newest-etcd", extra=["--enable-grpc-gateway=false"]) as pair:
        servers = pair.reference, pair.subject
        assert differences(servers, SAMPLE, ["POST", "GET"]) == {}
        assert differences(servers, SAMPLE, ["GET"], WEBSOCKET) == {}


@pytest.mark.skipif(subject_kind() != "trioetcd", reason="the server under test is etcd, not trioetcd")
def test_the_listed_differences_still_exist(servers):
    assert {target for _, target in differences(servers, ROUTED_ON_PURPOSE, ["POST"])} == set(ROUTED_ON_PURPOSE)
