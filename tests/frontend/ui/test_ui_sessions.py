"""Nothing that a user saw outlasts their session, and the login form says why the session ended."""

from collections.abc import Iterator

import pytest

from tests.frontend.ui.browser import Page, another_window, chromium
from tests.frontend.ui.dashboard import (
    dashboard,
    enable_auth,
    fill,
    go,
    link,
    lists,
    log_in,
    picture,
    says,
    shows,
)
from tests.harness.servers import Server, lone_member, running
from tests.process.client import b64, call, put
from trioetcd.api import messages as m
from trioetcd.client import blocking

pytestmark = pytest.mark.process

# Hidden elements, fields and the address count too, and so does a state that lasts for only one frame.
RECORD = """{
    window.leaks = new Set();
    window.check = () => {
        const fields = [...document.querySelectorAll("input, textarea")].map((one) => one.value);
        const all = [document.body.outerHTML, location.hash, ...fields].join(" ");
        for (const found of all.match(/secret[\\w-]*/g) ?? []) leaks.add(found);
        return [...leaks];
    };
    new MutationObserver(check).observe(document.body, { subtree: true, childList: true, characterData: true });
    check();
}"""
RELEASE = "faults = {}; held.splice(0).forEach((resume) => resume())"


@pytest.fixture
def server(tmp_path) -> Iterator[Server]:
    chromium()  # Skips the test before the member starts.
    member = lone_member("trioetcd", tmp_path, extra=["--enable-ui", "--bcrypt-cost=4"])
    with running(member):
        call(member, "/v3/lease/grant", {"ID": "1", "TTL": "600"})
        call(member, "/v3/kv/put", {"key": b64("secret-leased"), "lease": "1"})
        for key, value in (("secret-key", "secret-old"), ("secret-key", "secret-value"), ("app/name", "shop")):
            put(member, key, value)
        yield member


async def visit_every_view(page: Page) -> None:
    for view in ("leases", "clients", "tasks", "cluster", "keys?prefix=app/"):
        await go(page, view)
    await lists(page, ["app/name"])


async def test_a_restricted_user_sees_nothing_from_before_authentication(server: Server, tmp_path) -> None:
    async with dashboard(server, tmp_path, "leases") as page:
        await page.click(link("0000"))
        await page.click(link("secret-leased"))
        await fill(page, "secret-draft")
        await go(page, "keys?search=secret&key=secret-key")
        await says(page, "secret-old", ".history")
        await page.value(f"faults['kv/range'] = 'hold'; {link('Diff')}.click()")
        await page.wait("held.length")
        await page.value("faults = {}")
        enable_auth(server)
        await page.wait("document.querySelector('.login')")
        reason = await page.value("document.querySelector('.login').innerText")
        await picture(page, "session-ended")
        await page.value(RECORD)
        await log_in(page, "ann", "a")
        await page.value(RELEASE)
        await visit_every_view(page)
        assert await page.value("check()") == []
        assert "Authentication has been enabled" in reason


async def test_root_gets_back_a_draft_from_before_authentication(server: Server, tmp_path) -> None:
    async with dashboard(server, tmp_path, "keys?key=secret-key") as page:
        await fill(page, "secret-draft")
        enable_auth(server)
        await says(page, "kept only if you log in as root", ".login")
        await log_in(page, "root", "r")
        await shows(page, "secret-draft")


async def test_the_end_of_a_session_clears_the_page_and_is_explained(server: Server, tmp_path) -> None:
    enable_auth(server)
    async with dashboard(server, tmp_path, "keys?key=secret-key") as page:
        await log_in(page, "root", "r")
        await shows(page, "secret-value")
        await page.click(link("Log out"))
        await page.value(RECORD)
        assert await page.value("check()") == []
        await says(page, "You have logged out.", ".login")
        await log_in(page, "ann", "a")
        await visit_every_view(page)
        assert await page.value("check()") == []
        with blocking.connect(server.client_url, credentials=("root", "r")) as root:
            root.call(m.AuthUserChangePasswordRequest(name="ann", password="b"))
        await says(page, "Your session has ended", ".login")


async def test_a_change_of_user_without_the_login_form_clears_the_page(server: Server, tmp_path) -> None:
    """A client certificate does this when authentication is enabled. Here, another token stands in for it."""
    enable_auth(server)
    token = call(server, "/v3/auth/authenticate", {"name": "ann", "password": "a"})["token"]
    async with dashboard(server, tmp_path, "keys?key=secret-key") as page:
        await log_in(page, "root", "r")
        await fill(page, "secret-draft")
        await page.value(f"sessionStorage.setItem('trioetcd-token', {token!r})")
        await says(page, "Log out ann", "#logout")
        assert "unsaved edits" in await page.value("document.querySelector('#notices').innerText")
        await page.value(RECORD)
        await visit_every_view(page)
        assert await page.value("check()") == []


async def test_the_back_button_does_not_revive_the_page_of_an_earlier_user(server: Server, tmp_path) -> None:
    enable_auth(server)
    async with dashboard(server, tmp_path, "keys") as page:
        await log_in(page, "root", "r")
        await says(page, "secret-value", ".keys")
        await page.value(f"addEventListener('pageshow', () => {RECORD})")
        await page.open(f"{server.client_url}/ui/index.html")
        await page.wait("location.pathname.endsWith('.html')")
        await page.click(link("Log out"))
        await log_in(page, "ann", "a")
        await page.value("history.back()")
        await page.wait("'check' in window")  # only the cached document has it
        await says(page, "Log out ann", "#logout")
        assert await page.value("check()") == []


@pytest.mark.parametrize("is_open", [True, False])
async def test_a_logout_ends_the_session_of_a_copied_tab(server: Server, tmp_path, is_open: bool) -> None:
    """A tab that is closed or discarded hears of nothing, and gets its `sessionStorage` back."""
    enable_auth(server)
    async with dashboard(server, tmp_path, "keys") as page, another_window(page) as copy:
        await log_in(page, "root", "r")
        await copy.open(f"{server.client_url}/version")
        await copy.wait("location.pathname === '/version'")
        await copy.value(f"void Object.assign(sessionStorage, {await page.value('JSON.stringify(sessionStorage)')})")
        if is_open:
            await copy.open(f"{server.client_url}/ui/#/keys?key=secret-key")
            await shows(copy, "secret-value")
        await page.click(link("Log out"))
        await log_in(page, "ann", "a")
        if not is_open:
            await copy.open(f"{server.client_url}/ui/#/keys")
        await copy.wait("document.querySelector('.login, .keys a')")
        await says(copy, "You have logged out.", ".login")
        assert await copy.value(RECORD) == []
        await go(page, "keys?prefix=app/")
        await lists(page, ["app/name"])


@pytest.mark.parametrize("reloads", [False, True])
async def test_back_shows_the_names_of_keys_only_to_the_user_who_opened_them(
    server: Server, tmp_path, reloads: bool
) -> None:
    async def travel(steps: int) -> None:
        await page.value(f"history.go({steps}); new Promise((done) => onpopstate = () => setTimeout(done))")

    enable_auth(server)
    async with dashboard(server, tmp_path, "keys?search=secret") as page:
        await log_in(page, "root", "r")
        await page.click(link("secret-key"))
        await go(page, "keys?prefix=secret-folder/")
        await page.click(link("Log out"))
        await page.value(RECORD)
        await travel(-1)
        await log_in(page, "ann", "a")
        assert await page.value("check()") == []
        if reloads:
            await page.send("Page.reload")
            await page.wait("!('check' in window) && document.querySelector('.keys a')")
            await page.value(RECORD)
        for steps in (-1, 1):
            await travel(steps)
            await lists(page, ["app/name"])
        assert await page.value("check()") == []
        await page.click(link("Log out"))
        await log_in(page, "root", "r")
        await travel(1)
        await page.wait("prefix.value === 'secret-folder/'")
