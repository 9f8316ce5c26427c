"""The flags for hosts, origins and metrics behave as they do in etcd 3.5.1."""

import re

import pytest
from trio.testing import MockClock

from trioetcd.config import Url
from trioetcd.config.build import member_config
from trioetcd.config.sources import gather
from trioetcd.net.http11 import ClientConnection, Response
from trioetcd.testing.cluster import MemoryCluster

ORIGIN = "http://pages:8080"
SETTINGS = {
    "host_whitelist": frozenset({"10.0.0.1", "etcd", "::1"}),
    "cors_origins": frozenset({ORIGIN}),
    "listen_metrics_urls": (Url("http", "10.0.0.1", 2381),),
}


async def ask(
    cluster: MemoryCluster, method: str, path: str, *, host: str, port: int = 2379, **fields: str
) -> Response:
    stream = await cluster.network.host("client").dial(f"http://10.0.0.1:{port}")
    connection = ClientConnection(stream, host=host)
    headers = [(name.encode(), value.encode()) for name, value in fields.items()]
    response = await connection.request(method, path, headers, b"{}" if method == "POST" else b"")
    await connection.aclose()
    return response


@pytest.mark.parametrize(
    ("host", "name"),
    [
        ("etcd", None),
        ("etcd:2379", None),
        ("10.0.0.1:1", None),
        ("[::1]:2379", None),
        ("stranger", "stranger"),
        ("stranger:2379", "stranger"),
        ("ETCD", "ETCD"),
        ("etcd.", "etcd."),
        ("::1", None),
        ("::2", "::2"),
    ],
)
async def test_the_host_whitelist_is_enforced(autojump_clock: MockClock, host: str, name: str | None) -> None:
    async with MemoryCluster(1, **SETTINGS) as cluster:
        for method, path in (("POST", "/v3/maintenance/status"), ("GET", "/health"), ("OPTIONS", "/x")):
            response = await ask(cluster, method, path, host=host)
            if name is None:
                assert response.status == 200
            else:
                assert response.status == 421
                assert response.body.startswith(
                    b"\netcd received your request, but the Host header was unrecognized.\n"
                )
                assert f'--host-whitelist "{name}"\n'.encode() in response.body
                assert response.body.endswith(b"(CVE-2018-5702).\n\n")
                assert len(response.body) == 362 + len(name)
                assert response.headers[b"content-type"] == b"text/plain; charset=utf-8"
                assert b"access-control-allow-origin" not in response.headers


@pytest.mark.parametrize("host", ["stranger:2379", "ETCD", "[::2]:2379"])
async def test_the_suggested_whitelist_admits_the_host(autojump_clock: MockClock, host: str) -> None:
    async with MemoryCluster(1, **SETTINGS) as cluster:
        refused = await ask(cluster, "GET", "/health", host=host)
    flags = dict(re.findall(r'etcd --(\S+) "(.*)"', refused.body.decode()))
    assert flags
    async with MemoryCluster(1, host_whitelist=member_config(gather(flags, {})).host_whitelist) as cluster:
        assert (await ask(cluster, "GET", "/health", host=host)).status == 200


async def test_cors_headers_are_sent_only_to_allowed_origins(autojump_clock: MockClock) -> None:
    async with MemoryCluster(1, **SETTINGS) as cluster:
        for method, path in (("POST", "/v3/maintenance/status"), ("GET", "/version"), ("OPTIONS", "/x")):
            listed = await ask(cluster, method, path, host="etcd", Origin=ORIGIN)
            assert listed.headers[b"access-control-allow-origin"] == ORIGIN.encode()
            for fields, status in (({"Origin": "http://pages"}, 403), ({}, listed.status)):
                other = await ask(cluster, method, path, host="etcd", **fields)
                assert other.status == status
                assert b"access-control-allow-origin" not in other.headers


@pytest.mark.parametrize("flag", ["https://pages", "https://pages,*", "https://Pages:443"])
@pytest.mark.parametrize("has_gateway", [True, False])
async def test_only_an_origin_that_is_listed_by_name_may_send_credentials(
    autojump_clock: MockClock, flag: str, has_gateway: bool
) -> None:
    origins = member_config(gather({"cors": flag}, {})).cors_origins
    async with MemoryCluster(1, cors_origins=origins, enable_v2=True, enable_grpc_gateway=has_gateway) as cluster:
        requests = [("OPTIONS", "/v2/keys/a"), ("GET", "/v2/keys"), ("GET", "/version")]
        for method, path in [*requests, *[("POST", "/v3/maintenance/status")] * 2 * has_gateway]:
            listed = await ask(cluster, method, path, host="etcd", Origin="https://pages")
            assert listed.status == 200
            assert listed.headers[b"access-control-allow-origin"] == b"https://pages"
            assert listed.headers[b"access-control-allow-credentials"] == b"true"
            for origin in ("https://other", "*"):
                other = await ask(cluster, method, path, host="etcd", Origin=origin)
                assert other.headers.get(b"access-control-allow-origin") == (b"*" if "*" in flag else None)
                assert b"access-control-allow-credentials" not in other.headers


@pytest.mark.parametrize(
    ("method", "path", "status"),
    [
        ("GET", "/metrics", 200),
        ("POST", "/metrics", 200),
        ("GET", "/health", 200),
        ("GET", "/livez", 200),
        ("GET", "/readyz/data_corruption", 200),
        ("POST", "/health", 405),
        ("OPTIONS", "/health", 405),
        ("GET", "/version", 404),
        ("GET", "/", 404),
        ("GET", "/debug/vars", 404),
        ("POST", "/v3/kv/range", 404),
    ],
)
async def test_the_metrics_listener_serves_only_monitoring_paths_and_ignores_host_whitelist_and_cors(
    autojump_clock: MockClock, method: str, path: str, status: int
) -> None:
    async with MemoryCluster(1, **SETTINGS) as cluster:
        response = await ask(cluster, method, path, host="anyone", port=2381, Origin=ORIGIN)
        assert response.status == status
        assert b"access-control-allow-origin" not in response.headers
        if status == 404:
            assert response.body == b"404 page not found\n"
