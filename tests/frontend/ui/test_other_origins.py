"""A real browser visits another site, whose page tries to use a member and a proxy that have default flags."""

import json
import subprocess
import sys
import threading
from collections.abc import Iterator
from contextlib import closing, contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest

from tests.frontend.ui import browser
from tests.frontend.ui.browser import Page, browsing, chromium
from tests.harness.servers import Server, free_ports, http_connection, lone_member, running
from tests.process.client import b64

pytestmark = pytest.mark.process

PUT = json.dumps({"key": b64("x")})
ATTEMPTS = """(async (url, put) => {
  const text = (path, options) => fetch(url + path, options).then((response) => response.text(), () => "");
  await text("/v3/kv/put", {method: "POST", body: put, mode: "no-cors"});
  await text("/v3/kv/put", {method: "POST", body: put, headers: {"Content-Type": "application/json"}});
  await text("/metrics", {mode: "no-cors"});
  const read = [
    await text("/v3/kv/range", {method: "POST", body: '{"key": "eA=="}'}),
    await text("/metrics", {cache: "force-cache"}),
    await text("/metrics", {headers: {"User-Agent": "curl", "Accept-Language": ""}}),
    await text("/v2/keys"),
  ];
  const socket = new WebSocket(`${url.replace("http", "ws")}/v3/watch`);
  const isOpen = await new Promise((resolve) => {
    socket.onopen = () => resolve(true);
    socket.onerror = () => resolve(false);
  });
  return [read.some((one) => /"header"|etcd_|"action"/.test(one)), isOpen];
})"""
FORM = """(url) => {
  document.body.innerHTML = `<form method=POST enctype=text/plain action="${url}/v3/kv/put">
    <input name='{"key": "eA==", "value": "eHg' value='"}'></form>`;
  document.forms[0].submit();
}"""


class Site(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        self.send_response(200)
        self.send_header("Content-Type", "text/html")
        self.end_headers()
        self.wfile.write(b"<title>site</title><body>")

    def log_message(self, *_: object) -> None:
        """Log nothing."""


@pytest.fixture
def site(monkeypatch: pytest.MonkeyPatch) -> Iterator[int]:
    """Serve an empty page. The browser resolves `*.example` to this machine, like a name that has been rebound."""
    monkeypatch.setattr(browser, "FLAGS", (*browser.FLAGS, "--host-resolver-rules=MAP *.example 127.0.0.1"))
    with ThreadingHTTPServer(("127.0.0.1", 0), Site) as server:
        threading.Thread(target=server.serve_forever).start()
        yield server.server_port
        server.shutdown()


@contextmanager
def proxy_of(member: Server, *flags: str) -> Iterator[int]:
    (port,) = free_ports(1)
    addresses = (f"--endpoints={member.client_url}", f"--listen-addr=127.0.0.1:{port}")
    command = [sys.executable, "-m", "trioetcd", "grpc-proxy", "start", *addresses, *flags]
    with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as process:
        try:
            assert any("ready to proxy" in line for line in process.stderr)
            yield port
        finally:
            process.kill()


def revision(member: Server) -> int:
    with closing(http_connection(member.address, tls=None, seconds_max=60)) as connection:
        connection.request("POST", "/v3/kv/range", PUT)
        return int(json.load(connection.getresponse())["header"]["revision"])


async def attempt(page: Page, member: Server, start: str, target: str) -> dict[str, bool]:
    """Return what the page at `start` achieves at `target`."""
    await page.open(start)
    await page.wait(f"location.href === '{start}' && document.readyState === 'complete'")
    before = revision(member)
    reads, watches = await page.value(f"{ATTEMPTS}('{target}', '{PUT}')")
    fetched = revision(member)
    await page.value(f"({FORM})('{target}')")
    await page.wait("location.pathname === '/v3/kv/put' && document.readyState === 'complete'")
    return {"reads": reads, "watches": watches, "fetch": fetched > before, "form": revision(member) > fetched}


NOTHING = dict.fromkeys(("reads", "watches", "fetch", "form"), False)
EVERYTHING = dict.fromkeys(NOTHING, True)


async def test_pages_of_other_origins_and_of_rebound_names_achieve_nothing(site: int, tmp_path: Path) -> None:
    executable, member = chromium(), lone_member("trioetcd", tmp_path, extra=["--enable-v2"])
    with running(member), proxy_of(member) as proxy:
        async with browsing(executable, tmp_path / "profile") as page:
            for port in (member.client_port, proxy):
                own, rebound = f"http://127.0.0.1:{port}", f"http://rebound.example:{port}"
                # A browser sends `Sec-Fetch-Site` to the first, and not to the second.
                for target in (own, f"http://etcd.example:{port}"):
                    assert await attempt(page, member, f"http://site.example:{site}/", target) == NOTHING
                assert await attempt(page, member, f"http://127.0.0.1:{site}/", own) == NOTHING
                assert await attempt(page, member, f"{rebound}/health", rebound) == NOTHING
                assert await attempt(page, member, f"{own}/health", own) == EVERYTHING


async def test_the_flag_in_the_refusal_admits_the_page(site: int, tmp_path: Path) -> None:
    executable, member = chromium(), lone_member("trioetcd", tmp_path, extra=["--enable-ui"])
    other, named = f"http://site.example:{site}", f"http://etcd.example:{member.client_port}"
    async with browsing(executable, tmp_path / "profile") as page:
        with running(member):
            await page.open(f"{named}/ui/")
            await page.wait(f"document.body.innerText.includes('--cors={named}')")
            await attempt(page, member, f"{other}/", member.client_url)
            await page.wait(f"document.body.innerText.includes('--cors={other}')")
        member.command = [*member.command, f"--cors={other},{named}"]
        with running(member), proxy_of(member, f"--cors={other}") as proxy:
            for target in (member.client_url, f"http://127.0.0.1:{proxy}"):
                assert await attempt(page, member, f"{other}/", target) == EVERYTHING
            assert await attempt(page, member, f"{named}/health", named) == EVERYTHING
            await page.open(f"{named}/ui/")
            await page.wait(f"document.body.innerText.includes('{member.name}')")
