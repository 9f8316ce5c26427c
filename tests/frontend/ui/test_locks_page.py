"""The page of locks and queues, and what the key browser says about their keys."""

from collections.abc import Iterator

import pytest

from tests.frontend.ui.browser import chromium
from tests.frontend.ui.dashboard import dashboard, enable_auth, find, go, link, log_in, picture, says, stored, texts
from tests.frontend.ui.queries import busy_shop, contend
from tests.harness.servers import Server, lone_member, running
from trioetcd.client import connect, put_op

pytestmark = pytest.mark.process
HOSTILE = '<img src=x onerror="document.title=1">'


@pytest.fixture
def server(tmp_path) -> Iterator[Server]:
    chromium()  # Skips the test before the member starts.
    member = lone_member("trioetcd", tmp_path, extra=["--enable-ui", "--bcrypt-cost=4"])
    with running(member):
        yield member


def lines(name: str) -> str:
    """The turns and owners on a card."""
    card = f"[...document.querySelectorAll('.recipe')].find((one) => one.querySelector('a').textContent === {name!r})"
    return f"[...{card}.querySelectorAll('.turn, .owner, dd')].map((one) => one.textContent).join()"


async def test_the_page_follows_holders_waiters_and_queues(server: Server, tmp_path) -> None:
    async with connect(server.client_url) as client, dashboard(server, tmp_path, "cluster") as page:
        await page.look(width=1366, height=650)
        await page.click(link("Locks and queues"))
        await says(page, "No lock is held.", ".locks")
        async with busy_shop(client):
            turns = ("holder", "holder", "waiter 1", "waiter 2")
            expected = ",".join(f"{turn},worker-{number} pid 7" for number, turn in enumerate(turns, start=1))
            await page.wait(f"{lines('shop/exports')} === {expected!r}")
            await page.wait(f"/^5,2,1,in 1[345] min[^,]*,worker,worker-3 pid \\d+$/.test({lines('shop/mail')})")
            await picture(page, "locks-1366")
            holder, _ = await contend(client, HOSTILE + "long" * 30, HOSTILE.encode(), b"\xff" * 600)
            await says(page, HOSTILE, ".locks .owner")
            await page.look(width=375, height=740, theme="dark")
            assert await page.value("[document.documentElement.scrollWidth, document.images.length]") == [375, 1]
            await picture(page, "locks-phone-long")
            await client.delete(holder)
            await page.wait(f"{texts('.locks .turn')}.join().startsWith('number 1,holder,waiter 1,holder')")
            await find(page, "shop/", "recipe-prefix")
            await page.wait(f"{texts('.recipe header a')}.length === 5")
            await picture(page, "locks-phone")
            await page.value("document.querySelector('.queues').scrollIntoView()")
            await picture(page, "queues-phone")


async def test_keys_say_what_they_are_and_deleting_a_holder_warns(server: Server, tmp_path) -> None:
    async with connect(server.client_url) as client, busy_shop(client), dashboard(server, tmp_path, "keys") as page:
        await page.look(width=1366, height=650)
        await go(page, "keys?prefix=shop/")
        await says(page, "queue: 5 waiting, 2 claimed, 1 delayed", ".keys")
        await picture(page, "labels-folders")
        await go(page, "keys?prefix=shop/deploy/")
        await page.wait(f"{texts('.keys .label')}.join() === 'lock: waiter 1,lock: holder'")
        await page.click("document.querySelectorAll('.keys a')[1]")
        await page.click(link("Delete"))
        await page.wait(link("Confirm delete"))
        assert "breaks the lock" in await page.value("document.querySelector('.question').innerText")
        await picture(page, "labels-delete")
        key = await page.value("document.querySelector('.key-name').textContent")
        await page.click(link("Confirm delete"))
        await says(page, "must acquire it again", ".past")
        assert (stored(server, key), await page.value("main.innerText.includes('undo')")) == (None, False)
        await page.wait(f"{texts('.keys .label')}.join() === 'lock: holder'")
        await page.look(width=375, height=740)
        await go(page, "keys?prefix=shop/")
        await says(page, "queue: 5 waiting", ".keys")
        await picture(page, "labels-phone")


async def test_a_user_sees_its_own_locks_behind_many_keys(server: Server, tmp_path) -> None:
    async with connect(server.client_url) as client:
        for start in range(0, 21_000, 125):
            await client.txn(success=[put_op(b"app/a/%05d" % number, "") for number in range(start, start + 125)])
        for name in ("app/lock", "secret"):
            await contend(client, name, b"host pid 1")
    enable_auth(server)
    async with dashboard(server, tmp_path, "locks") as page:
        await log_in(page, "ann", "a")
        await says(page, "No queue has items.", ".queues")
        assert await page.value(texts(".recipe header a")) == ["app/lock"]
