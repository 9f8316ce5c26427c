"""Redraws the manual's screenshots of the dashboard: `python -m tests.frontend.ui.screenshots [FOLDER]`.

The plots show real latencies, so run it on an idle machine.
"""

import itertools
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

import trio

from tests.frontend.ui.browser import Page, browsing, chromium
from tests.frontend.ui.dashboard import go, link, says
from tests.frontend.ui.queries import busy_shop
from tests.harness.servers import REPOSITORY, Server, cluster_of, running
from trioetcd.client import Client, connect

PLOT_SECONDS = 30


async def _write(server: Server) -> None:
    async with connect(server.client_url) as client:
        for number in itertools.count():
            await client.put(f"services/{server.name}/{number % 20:02}", f'{{"port":{8000 + number % 100}}}')
            await trio.sleep(0.02)


async def _cluster(page: Page, servers: list[Server]) -> None:
    async with trio.open_nursery() as nursery:
        for server in servers:
            nursery.start_soon(_write, server)
        await page.look()
        await page.open(f"{servers[0].client_url}/ui/")
        await says(page, "All 3 members are up", "#state")
        await trio.sleep(PLOT_SECONDS)
        nursery.cancel_scope.cancel()


async def _keys(page: Page, client: Client) -> None:
    for key in ("flags/dark-mode", "flags/new-cart", "region", "routes/api", "routes/web", "version"):
        await client.put(f"shop/{key}", {"region": "eu-west", "version": "2.4.1"}.get(key, "1"))
    for version, replicas in ((7, 2), (7, 3), (8, 5)):
        await client.put(
            "shop/checkout", f'{{"name":"checkout","version":{version},"port":8080,"replicas":{replicas}}}'
        )
    await page.look(height=760)
    await go(page, "keys?prefix=shop/&key=shop/checkout")
    await page.wait(f"document.querySelectorAll('.history li').length === 3 && {link('Delete')}")
    await page.click(link("Diff"))
    await says(page, "replicas", ".diff")
    await says(page, "queue", ".keys")


async def draw(folder: Path, servers: list[Server], profile: Path) -> None:
    async with browsing(chromium(), profile) as page, connect(servers[0].client_url) as client:
        await _cluster(page, servers)
        await page.screenshot(folder / "ui-cluster.png")
        async with busy_shop(client):
            await _keys(page, client)
            await page.screenshot(folder / "ui-keys.png")
            await page.look(height=650)
            await go(page, "locks")
            await says(page, "waiter 2", ".locks")
            await page.screenshot(folder / "ui-locks.png")
        assert not page.problems, page.problems


def main(folder: str | Path = REPOSITORY / "docs" / "images") -> None:
    with TemporaryDirectory() as scratch:
        servers = cluster_of("trioetcd", Path(scratch), count=3, extra=["--enable-ui"])
        with running(*servers):
            trio.run(draw, Path(folder), servers, Path(scratch) / "profile")


if __name__ == "__main__":
    main(*sys.argv[1:])
