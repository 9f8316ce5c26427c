"""The dashboard explains permissions and failed logins, and follows changes to them."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.frontend.ui.browser import chromium
from tests.frontend.ui.dashboard import (
    SAVE,
    VALUE,
    dashboard,
    enable_auth,
    fill,
    go,
    link,
    log_in,
    says,
    shows,
    submit_login,
    texts,
)
from tests.harness.servers import Server, cluster_of, running
from tests.process.client import put
from trioetcd.api import messages as m
from trioetcd.client import blocking

pytestmark = pytest.mark.process


@contextmanager
def secured(folder: Path, *flags: str, count: int = 1) -> Iterator[list[Server]]:
    chromium()  # Skips the test before any member starts.
    servers = cluster_of("trioetcd", folder, count=count, extra=["--enable-ui", "--bcrypt-cost=4", *flags])
    with running(*servers):
        for key, value in (("app/name", "old"), ("app/name", "shop"), ("one", "single"), ("one/more", "")):
            put(servers[0], key, value)
        for key in ("r/a", "r/b", "r/c/1", "r/c/2", "r/d"):
            put(servers[0], key, key)
        enable_auth(servers[0])
        yield servers


@pytest.fixture
def server(tmp_path) -> Iterator[Server]:
    with secured(tmp_path) as (member,):
        yield member


def as_root(server: Server, request: object) -> None:
    with blocking.connect(server.client_url, credentials=("root", "r")) as root:
        root.call(request)


def grant(server: Server, kind: int, key: bytes, end: bytes = b"") -> None:
    as_root(server, m.AuthRoleGrantPermissionRequest("reader", m.Permission(kind, key, end)))


async def test_a_read_only_key_says_why_and_shows_only_its_current_value(server: Server, tmp_path) -> None:
    async with dashboard(server, tmp_path, "keys?prefix=app/&key=app/name") as page:
        await log_in(page, "ann", "a")
        await page.wait(f"{texts('.history code')}.join() === 'shop,old'")
        await says(page, "Read-only: the user ann has no permission to change this key.", ".key")
        assert await page.value(f"{VALUE}.readOnly && !{link('Edit')} && !{link('Delete')}")

        as_root(server, m.AuthRoleRevokePermissionRequest("reader", b"app/", b"app0"))
        await says(page, "You do not have permission to read this key.")
        await page.wait(f"!/shop|old/.test({VALUE}.value + document.querySelector('main').innerText)")


async def test_a_permission_for_one_key_or_a_range_leads_to_its_keys(server: Server, tmp_path) -> None:
    grant(server, m.PermissionType.READWRITE, b"one")
    grant(server, m.PermissionType.READ, b"r/b", b"r/c/2")
    async with dashboard(server, tmp_path, "keys") as page:
        await log_in(page, "ann", "a")
        await page.click(link("one"))
        await shows(page, "single")
        await page.wait(f"{texts('.keys .name')}.join() === 'one'")
        await fill(page, "mine")
        await page.click(SAVE)
        await says(page, "Saved.")

        await page.click(link("All keys"))
        await page.click(link("the keys from r/b up to r/c/2"))
        await page.click(link("r/2 keys"))
        await page.click(link("r/c/1 key"))
        await page.click(link("r/c/1r/c/1"))
        await shows(page, "r/c/1")
        await says(page, "1 key from r/b up to r/c/2", ".found")


async def test_new_permissions_and_the_end_of_authentication_need_no_reload(server: Server, tmp_path) -> None:
    async with dashboard(server, tmp_path, "keys?prefix=app/&key=app/name") as page:
        await log_in(page, "ann", "a")
        await shows(page, "shop")
        await page.wait("sent.some((one) => one.includes('role/get'))")
        grant(server, m.PermissionType.READWRITE, b"app/", b"app0")
        await fill(page, "draft")
        await page.click("document.querySelector('#logout')")
        await says(page, "kept only if you log in as ann", ".login")
        as_root(server, m.AuthDisableRequest())
        await shows(page, "draft")
        await page.click(SAVE)
        await says(page, "Saved.")


async def test_a_login_after_a_restart_looks_usable_and_keeps_the_drafts(server: Server, tmp_path) -> None:
    async with dashboard(server, tmp_path, "keys?new=") as page:
        await log_in(page, "root", "r")
        await fill(page, "draft")
        server.kill()
        await says(page, "not responding", "#state")
        await page.value("sessionStorage.setItem('trioetcd-token', 'forgotten.1')")
        server.spawn()
        server.wait_ready()
        await page.wait("document.querySelector('.login')")
        assert await page.value("getComputedStyle(document.querySelector('main')).opacity") == "1"
        assert await page.value(texts(".notice")) == []
        await log_in(page, "root", "r")
        await shows(page, "draft")


async def test_a_login_without_a_quorum_says_why_it_fails(tmp_path) -> None:
    with secured(tmp_path, count=2) as (first, second):
        second.kill()
        async with dashboard(first, tmp_path, "cluster") as page:
            await submit_login(page, "root", "r")
            await says(page, "A login needs a quorum", ".login")
            second.spawn()
            first.wait_ready()
            await log_in(page, "root", "r")


async def test_a_jwt_that_a_change_of_permissions_outdates_leads_to_a_new_login(tmp_path) -> None:
    (tmp_path / "secret").write_text("s" * 32)
    with secured(tmp_path, f"--auth-token=jwt,sign-method=HS256,priv-key={tmp_path}/secret") as (server,):
        grant(server, m.PermissionType.READWRITE, b"one")
        async with dashboard(server, tmp_path, "keys?key=one") as page:
            await log_in(page, "ann", "a")
            await shows(page, "single")
            await fill(page, "draft")
            grant(server, m.PermissionType.READWRITE, b"app/", b"app0")
            await log_in(page, "ann", "a")
            await shows(page, "draft")
            await page.click(SAVE)
            await says(page, "Saved.")
            await go(page, "keys?prefix=app/&key=app/name")
            await page.wait(f"{VALUE}.value === 'shop' && !{VALUE}.readOnly")
            as_root(server, m.AuthUserDeleteRequest("ann"))
            await says(page, "Not logged in", "#state")


async def test_a_user_with_one_prefix_sees_the_lease_of_their_key(server: Server, tmp_path) -> None:
    for lease, keys in ((1, [b"app/own"]), (2, [b"app/shared", b"secret"])):
        as_root(server, m.LeaseGrantRequest(ID=lease, TTL=600))
        for key in keys:
            as_root(server, m.PutRequest(key=key, lease=lease))
    async with dashboard(server, tmp_path, "leases") as page:
        await log_in(page, "ann", "a")
        await says(page, "follow the link of a key", "main")
        for key, words in (("own", "left of 10 min, 1 key"), ("shared", "left of 10 min. Its keys are not listed")):
            await go(page, f"keys?prefix=app/&key=app/{key}")
            await page.click(link("000000"))
            await says(page, words, ".side")
            assert await page.value("!/denied|secret/.test(document.body.innerText)")
