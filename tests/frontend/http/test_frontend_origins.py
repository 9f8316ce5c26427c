"""Requests of foreign web pages, by their headers. `tests/frontend/ui/test_other_origins.py` has a real browser."""

import re

import pytest
from trio.testing import MockClock

from trioetcd.config import Url
from trioetcd.config.build import member_config
from trioetcd.config.sources import gather
from trioetcd.frontend.http.browsers import OriginGuard
from trioetcd.frontend.http.response_headers import Cors
from trioetcd.frontend.http.routes import Fixed, Route, Routes
from trioetcd.net.http11 import ClientConnection, Request, Response
from trioetcd.testing.cluster import MemoryCluster

SETTINGS = {
    "enable_v2": True,
    "enable_ui": True,
    "listen_metrics_urls": (Url("http", "10.0.0.1", 2381),),
    "advertise_client_urls": (Url("http", "10.0.0.1", 2379), Url("http", "Own.Example", 2379)),
}
BROWSER = {
    "User-Agent": "Mozilla/5.0 (X11; Linux x86_64; rv:140.0) Gecko/20100101 Firefox/140.0",
    "Accept-Language": "en",
}
POWERSHELL = {"User-Agent": "Mozilla/5.0 (Windows NT 10.0; Microsoft Windows 10.0.19045; en-US) PowerShell/7.4.6"}
DISGUISED = {"User-Agent": "curl", "Accept-Language": ""}  # Firefox lets a script set both, but not remove them
DASHBOARD = BROWSER | {"X-Trioetcd-Dashboard": "1"}
PRIVATE = ("nas.local", "etcd.corp.internal", "pi.home.arpa", "etcd.ns.svc", "etcd.ns.svc.cluster.local.")
STATUS = "POST /v3/maintenance/status"

Sent = tuple[str, str, dict[str, str]]
"""The request line, the Host header and the other headers."""

FOREIGN: list[Sent] = [
    (STATUS, "10.0.0.1:2379", {"Origin": "http://site.example"}),
    (STATUS, "10.0.0.1:2379", {"Origin": "http://10.0.0.1:8080"}),
    (STATUS, "10.0.0.1:2379", {"Origin": "null"}),
    (STATUS, "10.0.0.1:2379", {"Origin": "http://<b>,x"}),
    (STATUS, "localhost:2379", {"Origin": "http://localhost:3000", "Sec-Fetch-Site": "same-site"}),
    (STATUS, "localhost:2379", {"Sec-Fetch-Site": "cross-site"}),
    (STATUS, "rebound.example:2379", {"Origin": "http://rebound.example:2379"}),
    ("PUT /v2/keys/a", "rebound.example:2379", {"Origin": "http://rebound.example:2379"}),
    ("POST /metrics", "rebound.example:2379", BROWSER | {"Origin": "http://rebound.example:2379"}),
    ("GET /metrics", "rebound.example:2379", {"User-Agent": "Mozilla/5.0 AppleWebKit/537.36 (KHTML, like Gecko)"}),
    ("OPTIONS /v3/kv/put", "10.0.0.1:2379", {"Origin": "https://site.example"}),
    # The dashboard's header needs this preflight, and excuses no name that a website can rebind.
    ("OPTIONS /v3/kv/put", "10.0.0.1:2379", {"Origin": "http://10.0.0.1:8080"}),
    (STATUS, "10.0.0.1:2379", DASHBOARD | {"Origin": "http://rebound.example"}),
    ("GET /ui/overview", "10.0.0.1:2379", BROWSER | {"Origin": "http://site.example"}),
    (STATUS, "10.0.0.1:2379", BROWSER | {"Origin": "http://nas.local"}),
    *(
        (STATUS, host, BROWSER | {"Origin": f"http://{host}"})
        for host in ("local.example", "a.internal.example", "a.notlocal", "myhome.arpa")
    ),
    *(
        (line, host, headers)
        for line in ("GET /v2/keys", "GET /ui/", "GET /debug/vars", "GET /metrics")
        for host, headers in (("rebound.example:2379", BROWSER), ("10.0.0.1.example.", DISGUISED), ("ai.", BROWSER))
    ),
]
OWN: list[Sent] = [
    (STATUS, "any.example:2379", {}),
    (STATUS, "any.example:2379", {"User-Agent": "node", "Accept-Language": "*", "Sec-Fetch-Mode": "cors"}),
    *((line, "any.example:2379", POWERSHELL) for line in (STATUS, "GET /version", "GET /v2/keys")),
    (STATUS, "any.example:2379", {"User-Agent": "app/1 CFNetwork/1498 Darwin/23.6.0", "Accept-Language": "en"}),
    *(
        (STATUS, host, BROWSER | {"Origin": f"http://{host}"})
        for host in ("10.0.0.1:2379", "[::1]:2379", "etcd:2379", "own.example:2379", "etcd.localhost", *PRIVATE)
    ),
    *(("GET /version", host, {"User-Agent": "Deno/2.1.4", "Accept-Language": "*"}) for host in PRIVATE),
    # A default nginx replaces the Host header.
    *(
        (line, "10.0.0.1:2379", headers | {"Origin": f"http://{host}:8080"})
        for line, headers in ((STATUS, DASHBOARD), ("GET /ui/api.js", BROWSER))
        for host in ("10.0.0.9", "front", "front.internal", "own.example")
    ),
    # Reverse proxies that end TLS, with the Host header replaced or kept.
    (STATUS, "upstream.example", BROWSER | {"Origin": "https://front.example", "Sec-Fetch-Site": "same-origin"}),
    (STATUS, "front.example", BROWSER | {"Origin": "https://front.example"}),
    ("GET /ui/", "front.example", BROWSER | {"Sec-Fetch-Site": "cross-site", "Sec-Fetch-Mode": "navigate"}),
    # Monitoring.
    *((f"GET {path}", "any.example", BROWSER | {"Origin": "http://site.example"}) for path in ("/health", "/readyz")),
    *((f"OPTIONS {path}", "any.example", {}) for path in ("/", "*", "/health")),
    ("GET /metrics", "any.example", {"User-Agent": "Prometheus/3"}),
    ("GET /metrics", "any.example", {"User-Agent": "Mozilla/5.0 (compatible; Monitor/2.0)"}),
]


async def send(cluster: MemoryCluster, sent: Sent, port: int = 2379) -> Response:
    line, host, fields = sent
    connection = ClientConnection(await cluster.network.host("client").dial(f"http://10.0.0.1:{port}"), host=host)
    headers = [(name.encode(), value.encode()) for name, value in fields.items()]
    response = await connection.request(*line.split(), headers, b"{}" if line.startswith("POST") else b"")
    await connection.aclose()
    return response


async def test_foreign_pages_are_refused_until_the_flag_in_the_refusal_is_set(autojump_clock: MockClock) -> None:
    by_flag: dict[str, list[Sent]] = {}
    async with MemoryCluster(1, **SETTINGS) as cluster:
        for sent in FOREIGN * 2:  # the second time, the headers are cached
            response = await send(cluster, sent)
            assert response.status == 403, sent
            (flag,) = re.findall(r"--cors=(\S+)", response.body.decode())
            by_flag.setdefault(flag.strip("'"), []).append(sent)
    for flag, refused in by_flag.items():
        origins = member_config(gather({"cors": flag}, {})).cors_origins
        async with MemoryCluster(1, **SETTINGS, cors_origins=origins) as cluster:
            for sent in refused:
                assert (await send(cluster, sent)).status in (200, 201), (flag, sent)


@pytest.mark.parametrize("origin", ["tauri://localhost", "chrome-extension://abc", "moz-extension://1-a", "app2://x"])
async def test_an_app_can_be_listed_without_allowing_every_website(autojump_clock: MockClock, origin: str) -> None:
    sent = (STATUS, "10.0.0.1:2379", BROWSER | {"Origin": origin, "Sec-Fetch-Site": "cross-site"})
    async with MemoryCluster(1) as cluster:
        assert (await send(cluster, sent)).body.decode().endswith(f"--cors={origin}\n")
    async with MemoryCluster(1, cors_origins=member_config(gather({"cors": origin}, {})).cors_origins) as cluster:
        assert (await send(cluster, sent)).headers[b"access-control-allow-origin"] == origin.encode()
        assert (await send(cluster, FOREIGN[0])).status == 403


async def test_programs_probes_and_own_pages_are_served_without_cors_headers(autojump_clock: MockClock) -> None:
    """With those headers, another origin could read a response from the browser's cache."""
    async with MemoryCluster(1, **SETTINGS) as cluster:
        for sent in OWN:
            response = await send(cluster, sent)
            assert response.status == 200, sent
            assert b"access-control-allow-origin" not in response.headers


@pytest.mark.parametrize(("port", "path"), [(2381, "/metrics"), (2380, "/members")])
async def test_a_rebound_name_cannot_read_the_other_ports(autojump_clock: MockClock, port: int, path: str) -> None:
    async with MemoryCluster(1, **SETTINGS) as cluster:
        requests = (("rebound.example", BROWSER), ("rebound.example", {}), ("10.0.0.1", BROWSER))
        statuses = [(await send(cluster, (f"GET {path}", *one), port)).status for one in requests]
        assert statuses == [403, 200, 200]


@pytest.mark.parametrize(("headers", "status"), [({}, b"101"), ({"User-Agent": "Go"}, b"101"), (BROWSER, b"403")])
async def test_a_websocket_library_may_invent_an_origin(
    autojump_clock: MockClock, headers: dict[str, str], status: bytes
) -> None:
    fields = {"Host": "any.example", "Origin": "http://localhost", "Connection": "Upgrade", "Upgrade": "websocket"}
    fields |= {"Sec-WebSocket-Version": "13", "Sec-WebSocket-Key": "eA==", **headers}
    head = "".join(f"{name}: {value}\r\n" for name, value in fields.items())
    async with MemoryCluster(1) as cluster, await cluster.network.host("client").dial("http://10.0.0.1:2379") as stream:
        await stream.send_all(f"GET /v3/watch HTTP/1.1\r\n{head}\r\n".encode())
        assert (await stream.receive_some()).split()[1] == status


@pytest.mark.parametrize(
    ("origin", "is_served"),
    [(None, True), (b"https://any.example", True), (b"http://any.example", False), (b"https://site.example", False)],
)
def test_with_tls_any_name_is_the_listeners_own(origin: bytes | None, is_served: bool) -> None:
    """A rebound name would fail the browser's check of the certificate."""
    page = Fixed(Cors(()), 200, (), b"")
    guard = OriginGuard(Routes({"/": Route(page, frozenset())}, cors=Cors(())), None, is_secure=True)
    headers = {b"host": b"any.example", b"accept-language": b"en"} | ({b"origin": origin} if origin else {})
    assert (guard.find(Request(method="GET", target="/", headers=headers, keep_alive=True)) is page) == is_served
