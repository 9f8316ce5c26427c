"""Routing of every path and method, including the endpoints outside the RPC API."""

import gzip
import json
import re
from itertools import product

import pytest

from tests.frontend.fakes import FakeMember
from trioetcd.api.errors import ApiError, ErrorKind
from trioetcd.api.services import RPCS
from trioetcd.frontend import Cors, build_routes
from trioetcd.frontend.http.paths import location
from trioetcd.frontend.http.response_headers import TEXT as TEXT_FIELDS
from trioetcd.frontend.http.routes import Fixed, Route, Routes
from trioetcd.net.http11 import Request

TEXT = b"text/plain; charset=utf-8"
JSON = b"application/json"
NOT_FOUND = b'{"error":"Not Found","code":5,"message":"Not Found"}'
NOT_ALLOWED = b'{"error":"Method Not Allowed","code":12,"message":"Method Not Allowed"}'


@pytest.mark.parametrize(
    ("method", "target", "status", "body", "fields"),
    [
        ("GET", "/v3/kv/range", 405, NOT_ALLOWED, {b"content-type": JSON, b"allow": b"POST"}),
        ("PATCH", "/v3/kv/range", 405, NOT_ALLOWED, {}),
        ("PURGE", "/v3/watch", 405, NOT_ALLOWED, {}),
        ("OPTIONS", "/v3/kv/range", 200, b"", {b"access-control-allow-origin": b"*"}),
        ("OPTIONS", "/nope", 200, b"", {}),
        ("POST", "/v3", 307, b"", {b"location": b"/v3/"}),
        ("GET", "/v3?a=b", 307, b'<a href="/v3/?a=b">Temporary Redirect</a>.\n\n', {b"location": b"/v3/?a=b"}),
        ("POST", "/v3/", 404, NOT_FOUND, {b"content-type": JSON}),
        ("POST", "/v3//kv/range", 307, b"", {b"location": b"/v3/kv/range"}),
        ("POST", "/v3/kv/../kv/range?a=b", 307, b"", {b"location": b"/v3/kv/range?a=b"}),
        ("POST", "/v3/kv/range/..", 307, b"", {b"location": b"/v3/kv"}),
        ("GET", "//health", 307, b'<a href="/health">Temporary Redirect</a>.\n\n', {b"location": b"/health"}),
        ("POST", "/a//b%20'c<", 307, b"", {b"location": b"/a/b%20%27c%3C"}),
        ("PUT", "//v2/keys/a", 307, b"", {b"location": b"/v2/keys/a"}),
        ("GET", "/v2/keys//a", 307, b'<a href="/v2/keys/a">Temporary Redirect</a>.\n\n', {}),
        ("PUT", "/v2/keys/a/../%ff", 307, b"", {b"location": b"/v2/keys/%FF"}),
        ("POST", "/v3/kv/nope", 404, NOT_FOUND, {}),
        ("POST", "/v3/kv/put/", 404, NOT_FOUND, {}),
        ("POST", "/v3/kv/put:x", 404, NOT_FOUND, {}),
        ("GET", "/v3/nope", 404, NOT_FOUND, {}),
        ("POST", "/v3alpha/kv/put", 404, b"404 page not found\n", {b"content-type": TEXT}),
        ("POST", "/v3beta", 404, b"404 page not found\n", {}),
        ("POST", "/v3beta/nope", 404, NOT_FOUND, {}),
        ("GET", "/", 404, b"404 page not found\n", {b"x-content-type-options": b"nosniff"}),
        ("GET", "/health/", 404, b"404 page not found\n", {}),
        ("GET", "/livez/nope", 404, b"404 page not found\n", {}),
        ("POST", "/health", 405, b"Method Not Allowed\n", {b"allow": b"GET"}),
        ("POST", "/version", 405, b"Method Not Allowed\n", {b"allow": b"GET"}),
        ("GET", "http://x/health?exclude=", 200, b'{"health":"true","reason":""}', {b"content-type": TEXT}),
        ("PUT", "/metrics", 200, b"etcd_server_has_leader 1\n", {}),
        ("GET", "/debug/tasks", 200, b"no tasks\n", {}),
        ("GET", "/debug/tasks?json", 200, b'{"tasks":[]}', {}),
    ],
)
async def test_requests_are_routed_by_path_and_method(
    autojump_clock, serve, method: str, target: str, status: int, body: bytes, fields: dict[bytes, bytes]
) -> None:
    async with serve() as server:
        response = await server.client().request(method, target)
    assert (response.status, response.body) == (status, body)
    assert response.headers.items() >= fields.items()


@pytest.mark.parametrize("target", ["/v3beta/kv/put", "/v3/kv%2Fput", "/v3/kv/%70ut", "/v3/kv/put?pretty=true"])
async def test_put_is_routed_with_a_v3beta_prefix_percent_encoding_or_a_query_string(
    autojump_clock, serve, target: str
) -> None:
    async with serve() as server:
        response = await server.client().request("POST", target, body=b'{"key":"YQ=="}')
    assert response.status == 200


async def test_a_redirect_never_leads_to_another_host(autojump_clock, serve) -> None:
    """Browsers read a backslash as a slash, and ignore tabs and line breaks in a URL."""
    parts = ("", "/", "\\", "%2F", "%5C", "%09", "%0D%0A", "./", "../", "@", "http://")
    targets = [f"{start}/{a}{b}other.test//" for start in ("", "http://other.test") for a, b in product(parts, parts)]
    async with serve() as server:
        client = server.client()
        for target in targets:
            response = await client.request("POST", target)
            assert response.status == 307, target
            assert re.fullmatch(rb"(/[\w%.@:]+)+/", response.headers[b"location"]), target


async def test_broken_percent_encoding_is_rejected(autojump_clock, serve) -> None:
    async with serve() as server:
        answer = await server.exchange(b"GET /%zz HTTP/1.1\r\nHost: a\r\n\r\n")
    assert answer.startswith(b"HTTP/1.1 400 Bad Request\r\nContent-Type: text/plain; charset=utf-8\r\n")
    assert answer.endswith(b"\r\n\r\n400 Bad Request")


async def test_a_head_response_has_no_body(autojump_clock, serve) -> None:
    async with serve() as server:
        answer = await server.exchange(b"HEAD /version HTTP/1.1\r\nHost: a\r\n\r\n")
    assert answer.startswith(b"HTTP/1.1 405 ")
    assert answer.endswith(b"\r\n\r\n")


async def test_the_version_endpoint_reports_server_and_cluster_versions(autojump_clock, serve) -> None:
    async with serve() as server:
        response = await server.client().request("GET", "/version")
    assert response.headers[b"content-type"] == b"application/json"
    assert json.loads(response.body) == {"etcdserver": "3.7.4", "etcdcluster": "3.5.0"}


async def test_the_debug_vars_endpoint_is_served(autojump_clock, serve, member: FakeMember) -> None:
    async with serve() as server:
        response = await server.client().request("GET", "/debug/vars")
    assert response.body.startswith(b'{\n"cmdline": ["trioetcd","serve"],\n')
    assert json.loads(response.body) == member.debug_vars()


@pytest.mark.parametrize(
    ("member", "query", "body"),
    [
        (FakeMember(alarms=("NOSPACE",)), "", b'{"health":"false","reason":"ALARM NOSPACE"}\n'),
        (FakeMember(alarms=("CORRUPT",)), "?exclude=NOSPACE", b'{"health":"false","reason":"ALARM CORRUPT"}\n'),
        (FakeMember(alarms=("NOSPACE",)), "?exclude=NOSPACE", b'{"health":"true","reason":""}'),
        (FakeMember(leader=False), "", b'{"health":"false","reason":"RAFT NO LEADER"}\n'),
        (FakeMember(leader=False), "?serializable=true", b'{"health":"true","reason":""}'),
        (
            FakeMember(read_error=ApiError.of(ErrorKind.TIMEOUT)),
            "",
            b'{"health":"false","reason":"RANGE ERROR:etcdserver: request timed out"}\n',
        ),
    ],
)
async def test_the_health_endpoint_reports_whether_the_member_is_healthy(
    autojump_clock, serve, member: FakeMember, query: str, body: bytes
) -> None:
    async with serve() as server:
        response = await server.client().request("GET", "/health" + query)
    assert (response.status, response.body) == (200 if b"true" in body else 503, body)
    assert member.told_healthy.pop() is (b"true" in body)
    assert not member.told_healthy


@pytest.mark.parametrize(
    ("member", "target", "status", "body"),
    [
        (FakeMember(), "/livez", 200, b"ok\n"),
        (FakeMember(), "/livez?verbose", 200, b"[+]serializable_read ok\nok\n"),
        (FakeMember(), "/livez/serializable_read", 200, b"ok\n"),
        (FakeMember(leader=False, read_error=ApiError.of(ErrorKind.TIMEOUT)), "/livez", 200, b"ok\n"),
        (FakeMember(), "/readyz", 200, b"ok\n"),
        (
            FakeMember(alarms=("CORRUPT",), learner=True, read_error=ApiError.of(ErrorKind.TIMEOUT)),
            "/readyz",
            503,
            (
                b"[-]data_corruption failed: alarm activated: CORRUPT\n[+]serializable_read ok\n"
                b"[-]linearizable_read failed: etcdserver: request timed out\n"
                b"[-]non_learner failed: not supported for learner\n\n"
            ),
        ),
        (FakeMember(learner=True), "/readyz?exclude=non_learner", 200, b"ok\n"),
        (FakeMember(learner=True), "/readyz/non_learner", 503, b"[-]non_learner failed: not supported for learner\n\n"),
    ],
)
async def test_livez_and_readyz_report_the_results_of_their_health_checks(
    autojump_clock, serve, member: FakeMember, target: str, status: int, body: bytes
) -> None:
    async with serve() as server:
        response = await server.client().request("GET", target)
    assert (response.status, response.body) == (status, body)


def test_every_rpc_has_a_route() -> None:
    routes = build_routes(member=FakeMember(), max_request_bytes=1)
    assert {path for rpc in RPCS for path in rpc.http_paths} <= set(routes.paths)


def test_cors_allows_only_the_configured_origins() -> None:
    cors = Cors(["http://good"])
    assert cors.fields({}) == ()
    assert cors.fields({b"origin": b"http://bad"}) == ()
    assert dict(cors.fields({b"origin": b"http://good"}))[b"Access-Control-Allow-Origin"] == b"http://good"


def test_a_trailing_slash_route_serves_its_subpaths() -> None:
    handlers = {
        path: Fixed(Cors(), 200, TEXT_FIELDS, b"") for path in ("/v2/keys", "/v2/keys/", "/v2/keys/deep/", "/ui/")
    }
    routes = Routes({path: Route(handler, frozenset({"GET"})) for path, handler in handlers.items()}, cors=Cors())

    def found(target: str) -> object:
        return routes.find(Request(method="GET", target=target, headers={}, keep_alive=True))

    for target, path in {
        "/v2/keys": "/v2/keys",
        "/v2/keys/": "/v2/keys/",
        "/v2/keys/a/b": "/v2/keys/",
        "/v2/keys/deep/a": "/v2/keys/deep/",
        "/v2/keys/dee": "/v2/keys/",
        "/ui/a%2Fb": "/ui/",
    }.items():
        assert found(target) is handlers[path], target
    for target in ("/ui", "/uix", "/v2", "/v2/keysx"):
        assert found(target) not in handlers.values(), target


def test_health_version_and_metrics_routes_remain_when_the_grpc_gateway_is_disabled() -> None:
    paths = build_routes(member=FakeMember(), max_request_bytes=1000, has_gateway=False).paths
    assert {"/health", "/version", "/metrics"} <= set(paths)
    assert not any(path.startswith("/v3") for path in paths)


def test_a_redirect_percent_encodes_non_ascii_bytes_in_the_query_string() -> None:
    assert location("/v3/", "a=\xe4&b=%20") == "/v3/?a=%E4&b=%20"


@pytest.mark.parametrize(
    ("accepted", "is_compressed"),
    [(b"gzip", True), (b"zstd, GZIP;q=0.5", True), (b"gzip; q=0.0, br", False), (b"identity", False)],
)
async def test_metrics_are_compressed_if_the_client_accepts_gzip(
    autojump_clock, serve, accepted, is_compressed
) -> None:
    async with serve() as server:
        response = await server.client().request("GET", "/metrics", [(b"Accept-Encoding", accepted)])
    assert response.headers.get(b"content-encoding") == (b"gzip" if is_compressed else None)
    assert (gzip.decompress(response.body) if is_compressed else response.body) == b"etcd_server_has_leader 1\n"
