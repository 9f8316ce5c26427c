"""A browser that holds a client certificate: the dashboard uses it, and pages of other origins cannot."""

import json
import re
import ssl
import threading
from collections.abc import Iterator
from contextlib import closing, contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest
from click.testing import CliRunner
from trio_websocket import open_websocket_url

from tests.frontend.ui.browser import Identity, browsing, chromium
from tests.harness.servers import Server, http_connection, lone_member, running
from tests.process.client import b64
from trioetcd.cli import main

pytestmark = pytest.mark.process

OWN_PAGE = {"Sec-Fetch-Site": "same-origin"}
LISTED = "https://listed.example"


@pytest.fixture(scope="module")
def certs(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("certs")
    for line in ("ca", "member 127.0.0.1 --name m1", "client root", "client app", "client stranger"):
        cert(folder, line)
    return folder


def cert(folder: Path, line: str) -> str:
    result = CliRunner().invoke(main, ["cert", *line.split(), f"--dir={folder}"], catch_exceptions=False)
    assert result.exit_code == 0, result.output
    return result.output


def identity(certs: Path, user: str) -> Identity:
    (password,) = re.findall(r"Password: (\S+)", cert(certs, f"browser {user}"))
    return Identity(certs / "ca.pem", certs / f"{user}.p12", password)


@contextmanager
def member(certs: Path, folder: Path, *flags: str) -> Iterator[Server]:
    files = [f"--cert-file={certs}/m1.pem", f"--key-file={certs}/m1.key", f"--trusted-ca-file={certs}/ca.pem"]
    server = lone_member("trioetcd", folder, extra=[*files, "--enable-ui", "--bcrypt-cost=4", *flags])
    server.command = [part.replace("http:", "https:") if "client-urls" in part else part for part in server.command]
    server.tls = ssl.create_default_context(cafile=certs / "ca.pem")
    server.tls.load_cert_chain(certs / "root.pem", certs / "root.key")
    with running(server):
        yield server


def post(server: Server, path: str, body: dict[str, object], headers: dict[str, str] = OWN_PAGE) -> tuple[int, str]:
    """Send a request with root's certificate."""
    with closing(http_connection(server.address, tls=server.tls, seconds_max=60)) as connection:
        connection.request("POST", f"/v3/{path}", json.dumps(body).encode(), headers)
        response = connection.getresponse()
        return response.status, response.read().decode()


def enable_auth(server: Server) -> None:
    permission = {"permType": "READWRITE", "key": b64("app/"), "range_end": b64("app0")}
    for path, body in (
        *(("kv/put", {"key": b64(key), "value": b64("first")}) for key in ("app/name", "secret")),
        *(("auth/user/add", {"name": name, "password": "pw"}) for name in ("root", "app")),
        *(("auth/role/add", {"name": name}) for name in ("root", "app")),
        *(("auth/user/grant", {"user": name, "role": name}) for name in ("root", "app")),
        ("auth/role/grant", {"name": "app", "perm": permission}),
        ("auth/enable", {}),
    ):
        assert post(server, path, body)[0] == 200


@pytest.fixture(scope="module")
def secured(certs: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    flags = ("--client-cert-auth", "--ui-cert-auth", f"--cors={LISTED}")
    with member(certs, tmp_path_factory.mktemp("member"), *flags) as server:
        enable_auth(server)
        yield server


def test_the_certificate_identifies_the_user_only_for_the_members_own_pages(secured: Server) -> None:
    served, anonymous, refused = '"kvs"', "user name is empty", "unless --cors lists that origin"
    token = json.loads(post(secured, "auth/authenticate", {"name": "app", "password": "pw"})[1])["token"]
    for headers, expected in [
        (OWN_PAGE, served),
        ({**OWN_PAGE, "Origin": "https://reverse-proxy.example"}, served),
        ({**OWN_PAGE, "Authorization": token}, "permission denied"),
        ({}, anonymous),
        ({"Sec-Fetch-Site": "none"}, anonymous),
        ({"Origin": secured.client_url}, anonymous),
        ({"Sec-Fetch-Site": "cross-site", "Origin": LISTED}, anonymous),
        *(({"Sec-Fetch-Site": site}, refused) for site in ("same-site", "cross-site")),
        ({"Sec-Fetch-Site": "cross-site", "Sec-Fetch-Dest": "document"}, refused),
        *(
            ({"Origin": one}, refused)
            for one in ("null", "*", "https://127.0.0.1", secured.client_url.replace("s", ""))
        ),
    ]:
        for _ in ("parsed", "cached", "cached"):
            assert expected in post(secured, "kv/range", {"key": b64("secret")}, headers)[1], headers


@pytest.fixture(scope="module")
def json_users(certs: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    flags = ("--client-cert-auth", "--json-cert-auth", f"--cors={LISTED}")
    with member(certs, tmp_path_factory.mktemp("member"), *flags) as server:
        enable_auth(server)
        yield server


def test_a_certificate_can_identify_every_json_client_but_no_other_origin(json_users: Server) -> None:
    served, refused = '"kvs"', "unless --cors lists that origin"
    token = json.loads(post(json_users, "auth/authenticate", {"name": "app", "password": "pw"})[1])["token"]
    for headers, expected in [
        ({}, served),
        ({"Grpc-Timeout": "60S"}, served),
        (OWN_PAGE, served),
        ({"Sec-Fetch-Site": "cross-site", "Origin": LISTED}, served),
        ({"Authorization": token}, "permission denied"),
        ({"Authorization": "wrong"}, "invalid auth token"),
        *(({"Sec-Fetch-Site": site}, refused) for site in ("same-site", "cross-site")),
        ({"Sec-Fetch-Site": "cross-site", "Sec-Fetch-Dest": "document"}, refused),
        *(({"Origin": one}, refused) for one in ("null", "https://127.0.0.1")),
    ]:
        for _ in ("parsed", "cached", "cached"):
            assert expected in post(json_users, "kv/range", {"key": b64("secret")}, headers)[1], headers


def test_a_link_from_another_origin_is_not_followed_as_the_certificates_user(json_users: Server) -> None:
    for site, status in (("none", 200), ("cross-site", 400)):
        with closing(http_connection(json_users.address, tls=json_users.tls, seconds_max=60)) as connection:
            connection.request("GET", "/clients", headers={"Sec-Fetch-Site": site, "Sec-Fetch-Dest": "document"})
            assert connection.getresponse().status == status


async def test_a_websocket_has_the_certificates_user_unless_another_origin_opened_it(
    json_users: Server, certs: Path
) -> None:
    async def watch(user: str, origin: str) -> dict[str, object]:
        tls = ssl.create_default_context(cafile=certs / "ca.pem")
        tls.load_cert_chain(certs / f"{user}.pem", certs / f"{user}.key")
        url = f"wss://127.0.0.1:{json_users.client_port}/v3/watch"
        async with open_websocket_url(url, tls, extra_headers=[(b"origin", origin.encode())]) as socket:
            await socket.send_message(json.dumps({"create_request": {"key": b64("secret")}}))
            return json.loads(await socket.get_message())["result"]

    for origin in (json_users.client_url, LISTED):
        assert "canceled" not in await watch("root", origin)
        assert "permission denied" in (await watch("app", origin))["cancel_reason"]
    handshake = {
        "Connection": "Upgrade",
        "Upgrade": "websocket",
        "Sec-WebSocket-Version": "13",
        "Sec-WebSocket-Key": "k",
    }
    with closing(http_connection(json_users.address, tls=json_users.tls, seconds_max=60)) as connection:
        connection.request("GET", "/v3/watch", headers={**handshake, "Origin": "https://other.example"})
        assert connection.getresponse().status == 403


def test_without_the_flag_a_certificate_identifies_nobody(certs: Path, tmp_path: Path) -> None:
    with member(certs, tmp_path, "--client-cert-auth") as server:
        enable_auth(server)
        assert "user name is empty" in post(server, "kv/range", {"key": b64("secret")})[1]


async def test_the_dashboard_has_the_permissions_of_the_certificates_user(
    secured: Server, certs: Path, tmp_path: Path
) -> None:
    async with browsing(chromium(), tmp_path, identity(certs, "app")) as page:
        await page.look()
        await page.open(f"{secured.client_url}/ui/#/keys")
        await page.click("[...document.querySelectorAll('.keys a')].find(a => a.textContent.startsWith('app/name'))")
        await page.wait("document.querySelector('#value').value === 'first'")
        assert await page.value("document.querySelector('#logout').textContent") == "app (certificate)"
        assert post(secured, "kv/put", {"key": b64("app/name"), "value": b64("watched")})[0] == 200
        await page.wait("document.querySelector('#value').value === 'watched'")
        await page.click("document.querySelector('#value')")
        await page.write("edited")
        await page.click("document.querySelector('.key button.main')")
        await page.wait("document.querySelector('.status').textContent === 'Saved.'")
    assert b64("edited") in post(secured, "kv/range", {"key": b64("app/name")})[1]


async def test_a_certificate_of_an_unknown_user_leads_to_the_login_form(
    secured: Server, certs: Path, tmp_path: Path
) -> None:
    async with browsing(chromium(), tmp_path, identity(certs, "stranger")) as page:
        await page.look()
        await page.open(f"{secured.client_url}/ui")
        await page.wait("document.querySelector('.login').textContent.includes('an existing user')")
        await page.click("document.querySelector('#user')")
        await page.write("app")
        await page.press("Tab")
        await page.write("pw")
        await page.press("Enter")
        await page.wait("document.querySelector('#logout').textContent === 'Log out app'")


class EmptyPage(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        self.send_response(200)
        self.send_header("Content-Type", "text/html")
        self.end_headers()
        self.wfile.write(b"<title>other</title><body>")

    def log_message(self, *_: object) -> None:
        """Log nothing."""


@pytest.fixture
def other_port() -> Iterator[int]:
    with ThreadingHTTPServer(("127.0.0.1", 0), EmptyPage) as site:
        threading.Thread(target=site.serve_forever).start()
        yield site.server_port
        site.shutdown()


REQUESTS = """(async (url) => {
  const put = {method: "POST", body: '{"key": "eA=="}'};
  const grpc = {method: "POST", headers: {"Content-Type": "application/grpc"}};
  grpc.body = new Uint8Array([0, 0, 0, 0, 3, 10, 1, 120]);
  await Promise.allSettled(["include", "omit"].flatMap((credentials) => [
    fetch(`${url}/v3/kv/put`, {...put, credentials, mode: "no-cors"}),
    fetch(`${url}/v3/kv/put`, {...put, credentials}),
    fetch(`${url}/etcdserverpb.KV/Put`, {...grpc, credentials}),
  ]));
  const socket = new WebSocket(`${url.replace("https", "wss")}/v3/watch`);
  return new Promise((resolve) => {
    socket.onopen = () => resolve("open");
    socket.onerror = () => resolve("refused");
  });
})"""


async def test_other_origins_cannot_use_the_certificate(certs: Path, other_port: int, tmp_path: Path) -> None:
    """Without authentication, the certificate alone grants full access."""
    executable = chromium()
    with member(certs, tmp_path) as server:
        requests = f"{REQUESTS}('{server.client_url}')"
        async with browsing(executable, tmp_path / "profile", identity(certs, "root")) as page:
            for host in ("127.0.0.1", "localhost"):  # the member's site, and another site
                await page.open(f"http://{host}:{other_port}/")
                await page.wait(f"location.hostname === '{host}' && document.title === 'other'")
                socket = await page.value(requests)
                assert ('"kvs"' in post(server, "kv/range", {"key": b64("x")})[1], socket) == (False, "refused")

            # Links work, and the same requests succeed from the member's own origin.
            await page.value(f"void (location.href = '{server.client_url}/version')")
            await page.wait("document.body.textContent.includes('etcdserver')")
            assert await page.value(requests) == "open"
            assert '"kvs"' in post(server, "kv/range", {"key": b64("x")})[1]


async def test_a_listed_origin_can_read_responses_with_the_certificate(
    certs: Path, other_port: int, tmp_path: Path
) -> None:
    """Firefox presents a certificate to another origin only with `credentials: "include"`."""
    executable = chromium()
    with member(certs, tmp_path, f"--cors=http://localhost:{other_port}") as server:
        async with browsing(executable, tmp_path / "profile", identity(certs, "root")) as page:
            await page.open(f"http://localhost:{other_port}/")
            await page.wait("document.title === 'other'")
            put = """{method: "POST", body: '{"key": "eA=="}', credentials: "include"}"""
            reply = f"fetch('{server.client_url}/v3/kv/put', {put}).then((response) => response.text(), String)"
            assert '"revision"' in await page.value(reply)
