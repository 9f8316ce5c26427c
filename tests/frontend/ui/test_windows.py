"""Ten windows of one browser, which has six HTTP/1.1 connections for all of them."""

from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager
from pathlib import Path

import pytest
import trustme

from tests.frontend.ui.browser import Page, another_window, browsing, chromium
from tests.frontend.ui.dashboard import SAVE, fill, lists, says, shows, stored, texts
from tests.frontend.ui.nginx import nginx
from tests.harness.servers import cluster_of, free_ports, lone_member, running
from tests.process.client import put

pytestmark = pytest.mark.process
KEYS = [f"key-{number}" for number in range(10)]


@asynccontextmanager
async def windows(url: str, profile: Path) -> AsyncIterator[dict[str, Page]]:
    """Open each key in its own window."""
    async with browsing(chromium(), profile) as first, AsyncExitStack() as stack:
        pages = {key: await stack.enter_async_context(another_window(first)) for key in KEYS}
        for key, page in pages.items():
            await page.look(width=860, height=500)  # drawing costs most of the CPU time
            await page.send("Security.setIgnoreCertificateErrors", ignore=True)
            await page.open(f"{url}/ui/#/keys?key={key}")
            await page.wait(
                "document.querySelector('.status') && document.querySelector('.status').innerText !== 'Loading…'"
            )
        assert [await page.value("document.visibilityState") for page in pages.values()] == ["visible"] * len(KEYS)
        yield pages


@pytest.mark.parametrize("route", ["http", "https", "nginx", "nginx-https"])
async def test_ten_windows_show_save_and_follow_their_keys(route: str, tmp_path: Path) -> None:
    chromium()  # Skips the test before the member starts.
    ca, pem = trustme.CA(), tmp_path / "server.pem"
    ca.issue_cert("127.0.0.1").private_key_and_cert_chain_pem.write_to_path(pem)
    server = lone_member("trioetcd", tmp_path, extra=["--enable-ui"])
    url = server.client_url
    with ExitStack() as stack:
        if route == "https":
            (port,) = free_ports(1)
            url = f"https://127.0.0.1:{port}"
            flags = [f"--listen-client-urls={server.client_url},{url}", f"--cert-file={pem}", f"--key-file={pem}"]
            server.command = [*server.command, *flags]
        stack.enter_context(running(server))
        if route.startswith("nginx"):
            port = stack.enter_context(nginx(server, tmp_path, pem=pem if route == "nginx-https" else None))
            url = f"{'https' if route == 'nginx-https' else 'http'}://127.0.0.1:{port}/tools/etcd"
        for key in KEYS:
            put(server, key, "first")
        async with windows(url, tmp_path / "profile") as pages:
            for key, page in pages.items():
                await shows(page, "first")
                await fill(page, f"saved in {key}")
                await page.click(SAVE)
                await says(page, "Saved.")
                assert stored(server, key) == f"saved in {key}"
            for key in (*KEYS, "other"):
                put(server, key, "theirs")
            for key, page in pages.items():
                await shows(page, "theirs")
                await lists(page, [*KEYS, "other"])
                await page.wait(f"{texts('.history code')}.join() === 'theirs,saved in {key},first'")
                await says(page, "The member is up", "#state")
                assert page.problems == []


async def test_ten_windows_explain_a_lost_quorum(tmp_path: Path) -> None:
    chromium()
    first, second = cluster_of("trioetcd", tmp_path, count=2, extra=["--enable-ui"])
    with running(first, second):
        second.kill()
        async with windows(first.client_url, tmp_path / "profile") as pages:
            for page in pages.values():
                await says(page, "without a quorum")
                await says(page, "No quorum", "#state")
