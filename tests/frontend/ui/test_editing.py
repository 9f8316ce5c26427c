"""The key editor saves only what its user meant, and reports what became of it."""

from collections.abc import Iterator
from contextlib import closing
from functools import partial

import pytest

from tests.frontend.ui.browser import chromium
from tests.frontend.ui.dashboard import (
    NAME,
    SAVE,
    STATUS,
    VALUE,
    dashboard,
    fill,
    go,
    in_chromium,
    link,
    picture,
    replace,
    says,
    shows,
    stored,
    texts,
)
from tests.frontend.ui.firefox import Firefox, firefox
from tests.harness.servers import Server, lone_member, running
from tests.process.client import b64, call, put

pytestmark = pytest.mark.process
UNWATCHED = {"v3/watch": "mute"}


@pytest.fixture(scope="module", params=["chromium", "firefox"])
def browser(request):
    if request.param == "chromium":
        chromium()  # Skips the tests before the member starts.
        yield in_chromium
    else:
        firefox()
        with closing(Firefox()) as shared:
            yield shared.tab


@pytest.fixture(scope="module")
def server(browser, tmp_path_factory) -> Iterator[Server]:
    member = lone_member("trioetcd", tmp_path_factory.mktemp("ui"), extra=["--enable-ui"])
    with running(member):
        yield member


@pytest.fixture
def visit(browser, server: Server, tmp_path):
    return partial(dashboard, server, tmp_path, browser=browser)


@pytest.mark.parametrize("detour", ["none", "reopen", "format", "unwatched"])
async def test_only_overwrite_replaces_another_clients_change(server: Server, visit, detour: str) -> None:
    put(server, detour, "first")
    async with visit(f"keys?key={detour}", UNWATCHED if detour == "unwatched" else {}) as page:
        await shows(page, "first")
        await fill(page, "mine")
        if detour == "reopen":
            await go(page, "keys")
        put(server, detour, "theirs")
        if detour == "reopen":
            await go(page, f"keys?key={detour}")
        if detour == "unwatched":
            await page.click(SAVE)
        await says(page, "changed")
        if detour == "format":
            for name in ("hex", "text"):
                await page.click(f"document.querySelector('input[value={name}]')")
        await page.click(SAVE, times=2)
        await page.wait(f"/^(Saved|Not saved)/.test({STATUS}.textContent)")
        assert stored(server, detour) == "theirs"
        assert await page.value(texts(".conflict .diff > *")) == ["- theirs", "+ mine"]
        await page.click(link("Overwrite their value"))
        await says(page, "Saved.")
        assert stored(server, detour) == "mine"


async def test_overwrite_applies_only_to_the_value_beside_it(server: Server, visit) -> None:
    put(server, "again", "first")
    async with visit("keys?key=again") as page:
        await shows(page, "first")
        await fill(page, "mine")
        put(server, "again", "second")
        await says(page, "second", ".conflict")
        put(server, "again", "third")
        await says(page, "changed again", ".conflict")
        assert await page.value(f"{link('Overwrite')}.disabled")
        await page.click(link("Show the latest value"), times=2)
        assert await page.value(texts(".conflict .diff > *")) == ["- third", "+ mine"]
        await page.click(link("Discard my edit"))
        await shows(page, "third")
    assert stored(server, "again") == "third"


async def test_a_double_click_does_not_delete(server: Server, visit) -> None:
    put(server, "double", "first")
    async with visit("keys?key=double") as page:
        await shows(page, "first")
        await page.click(link("Delete"), times=2)
        assert await page.value("sent.filter((one) => /txn|deleterange/.test(one))") == []
        await page.value(f"{link('Delete')}.textContent = 'Supprimer'")  # as the browser's translation does
        await page.click(link("Supprimer"))
        await page.click(link("Confirm delete"))
        await says(page, "Deleted.")
    assert stored(server, "double") is None


@pytest.mark.parametrize("faults", [{}, UNWATCHED], ids=["watched", "unwatched"])
async def test_a_change_stops_a_deletion(server: Server, visit, faults: dict[str, str]) -> None:
    put(server, "doomed", "first")
    async with visit("keys?key=doomed", faults) as page:
        await shows(page, "first")
        await page.click(link("Delete"))
        put(server, "doomed", "theirs")
        if faults:
            await page.click(link("Confirm delete"))
        await says(page, "Not deleted: the key has changed.")
        await shows(page, "theirs")
        assert await page.value(f"!{link('Confirm delete')}")
    assert stored(server, "doomed") == "theirs"


@pytest.mark.parametrize(
    ("before", "typed", "after"),
    [
        ('{"name": "web", "port": 80}', "81", '{"name": "web", "port": 81}'),
        ("a\r\nport=80\r\n", "81\nb", "a\r\nport=81\r\nb\r\n"),
        ("\ufeffa\nb\r\n80\n\r\n", "81", "\ufeffa\nb\r\n81\n\r\n"),
    ],
    ids=["json", "crlf", "mixed"],
)
async def test_only_the_edited_bytes_change(server: Server, visit, before: str, typed: str, after: str) -> None:
    put(server, "bytes", before)
    async with visit("keys?key=bytes") as page:
        await page.wait(f"{VALUE}.value.includes('80')")
        await replace(page, "80", typed)
        await page.click(SAVE)
        await says(page, "Saved.")
    assert stored(server, "bytes") == after


async def test_a_lease_survives_a_save_and_is_not_dropped_silently(server: Server, visit) -> None:
    lease = call(server, "/v3/lease/grant", {"TTL": "600"})["ID"]
    call(server, "/v3/kv/put", {"key": b64("leased"), "value": b64("first"), "lease": lease})
    async with visit("keys?key=leased") as page:
        await shows(page, "first")
        await fill(page, "second")
        await page.click(SAVE)
        await says(page, "Saved.")
        assert call(server, "/v3/kv/range", {"key": b64("leased")})["kvs"][0]["lease"] == lease
        await fill(page, "third")
        call(server, "/v3/lease/revoke", {"ID": lease})
        await says(page, "deleted")
        await page.click(SAVE)
        await page.wait(f"/^(Saved|Not saved)/.test({STATUS}.textContent)")
        assert stored(server, "leased") is None
        await says(page, "its lease ended")
        await says(page, "your value would be permanent", ".conflict")
        await page.click(link("Create the key again"))
        await says(page, "Saved.")
    assert stored(server, "leased") == "third"


async def test_a_new_key_is_checked_under_each_name(server: Server, visit) -> None:
    call(server, "/v3/kv/txn", {"success": [{"request_put": {"key": b64(f"new/{one}")}} for one in "ab"]})
    async with visit("keys?new=") as page:
        await fill(page, "mine")
        for name, status in (("new/a", "already exists"), ("new/b", "already exists"), ("new/c", "Saved.")):
            await fill(page, name, NAME)
            assert "exists" not in await page.value(f"{STATUS}.textContent")
            await page.click(SAVE)
            await says(page, status)
        await page.wait("location.hash.endsWith('key=new%2Fc') && document.querySelector('.history li')")
        await says(page, "Saved.")
    assert [stored(server, f"new/{one}") for one in "abc"] == ["", "", "mine"]


async def test_the_draft_of_a_new_key_survives_navigation(server: Server, visit) -> None:
    async with visit("keys?new=") as page:
        await fill(page, "draft/name", NAME)
        await fill(page, "draft")
        for place in ("cluster", "keys?prefix=elsewhere/", "keys?key=other"):
            await go(page, place)
        await says(page, "does not exist")
        unfinished = await page.value(texts(".unfinished button"))
        await page.click(link("New key"))
        await shows(page, "draft")
        assert await page.value(f"[{NAME}.value, getComputedStyle({VALUE}).opacity]") == ["draft/name", "1"]
        assert unfinished == ["New key"]


async def test_an_old_version_replaces_a_draft_only_after_a_confirmation(server: Server, visit) -> None:
    for value in ("old", "current"):
        put(server, "past", value)
    async with visit("keys?key=past") as page:
        await page.wait(f"{texts('.history code')}.length === 2")
        await fill(page, "draft")
        await page.click("document.querySelector('.history li:last-child button')", times=2)
        assert await page.value(f"{VALUE}.value") == "draft"
        await page.click(link("Replace my edit"))
        await page.click(SAVE)
        await says(page, "Saved.")
    assert stored(server, "past") == "old"


async def test_saved_is_shown_only_while_it_is_true(server: Server, visit) -> None:
    put(server, "true", "first")
    async with visit("keys?key=true", UNWATCHED) as page:
        await shows(page, "first")
        await fill(page, "second")
        await page.click(SAVE)
        await says(page, "Saved.")
        await fill(page, "third")
        assert await page.value(f"{STATUS}.textContent") == "Unsaved changes."

        await page.value("faults['kv/txn'] = 'hold'")
        await page.click(SAVE)
        await page.wait("held.length")
        await fill(page, "fourth")
        assert await page.value(f"{STATUS}.textContent") == "Saving…"
        await page.value("faults['kv/txn'] = 'lose'; held.pop()()")
        await says(page, "Unsaved changes.")

        await page.click(SAVE)
        await says(page, "may or may not have been saved")
        red, green, blue = await page.value(f"getComputedStyle({STATUS}).color.match(/\\d+/g).map(Number)")
        assert red > 2 * max(green, blue)
        await page.value("delete faults['kv/txn']")
        await page.click(SAVE)
        await says(page, "has had this value since")

        await page.value(f"{VALUE}.value = 'x'.repeat(1_600_000); {VALUE}.dispatchEvent(new Event('input'))")
        await page.click(SAVE)
        await says(page, "Not saved: the key and its value exceed the member's --max-request-bytes")
    assert stored(server, "true") == "fourth"


@pytest.mark.parametrize("is_refused", [False, True])
async def test_a_slow_result_stays_with_its_key(server: Server, visit, is_refused: bool) -> None:
    for key in ("slow", "next"):
        put(server, key, key)
    async with visit("keys?key=slow", UNWATCHED | {"kv/txn": "hold"}) as page:
        await shows(page, "slow")
        await fill(page, "mine")
        if is_refused:
            put(server, "slow", "theirs")
        await page.click(SAVE)
        await page.wait("held.length")
        await go(page, "keys?key=next")
        await shows(page, "next")
        await page.value("held.pop()(); fetch('overview').then((response) => response.text())")
        await page.wait(f"{texts('.unfinished button')}.join() === {'slow' if is_refused else ''!r}")
        assert await page.value(f"[{STATUS}.textContent, {VALUE}.value]") == ["", "next"]
        await go(page, "keys?key=slow")
        await shows(page, "mine")
        await says(page, "Not saved" if is_refused else "")
    assert stored(server, "slow") == ("theirs" if is_refused else "mine")


@pytest.mark.parametrize("separator", ["\n", " "], ids=["lines", "line"])
async def test_a_conflict_on_a_long_value_shows_what_differs(server: Server, visit, separator: str, request) -> None:
    value = separator.join(f"setting-{number:03} = default" for number in range(300))
    put(server, "long", value)
    async with visit("keys?key=long") as page:
        await shows(page, value)
        await replace(page, "250 = default", "250 = mine")
        put(server, "long", value.replace("250 = default", "250 = theirs"))
        await says(page, "theirs", ".conflict")
        await page.value(f"{link('Overwrite')}.scrollIntoView()")
        await picture(page, f"conflict-{request.node.callspec.id}")
        for word in ("theirs", "mine"):
            assert await page.value(IS_IN_VIEW % word), word


IS_IN_VIEW = """((word) => {
    const nodes = document.createNodeIterator(document.querySelector(".conflict"), NodeFilter.SHOW_TEXT);
    while (!nodes.nextNode().data.includes(word));
    const [node, range] = [nodes.referenceNode, new Range()];
    range.setStart(node, node.data.indexOf(word));
    range.setEnd(node, node.data.indexOf(word) + 1);
    const { x, y, width, height } = range.getBoundingClientRect();
    return document.elementFromPoint(x + width / 2, y + height / 2) === node.parentElement;
})("%s")"""


async def test_an_abandoned_name_is_forgotten(server: Server, visit) -> None:
    async with visit("keys?prefix=one/&new=") as page:
        await fill(page, "one/abandoned", NAME)
        await page.click(link("Close"))
        await go(page, "keys?prefix=two/")
        await page.click(link("New key"))
        assert await page.wait(f"{NAME}.value") == "two/"
        await fill(page, "two/abandoned", NAME)
        await go(page, "keys?prefix=three/&new=")
        assert await page.value(f"{NAME}.value") == "three/"


@pytest.mark.parametrize("last", ["mine", "mine, continued"])
@pytest.mark.parametrize("is_new", [True, False])
async def test_a_save_whose_response_was_lost_is_no_conflict(server: Server, visit, is_new: bool, last: str) -> None:
    key = f"lost-{is_new}-{len(last)}"
    if not is_new:
        put(server, key, "first")
    async with visit(
        f"keys?prefix={key}&new=" if is_new else f"keys?key={key}", UNWATCHED | {"kv/txn": "lose"}
    ) as page:
        await fill(page, "mine")
        await page.click(SAVE)
        await says(page, "may or may not have been saved")
        await page.value("delete faults['kv/txn']")
        await fill(page, last)
        await page.click(SAVE)
        await says(page, "has had this value since" if last == "mine" else "your earlier save did succeed")
        await page.wait(f"location.hash.endsWith('key={key}') && document.querySelector('.history li')")
        assert await page.value("document.querySelector('.conflict').hidden")
        if last != "mine":
            await page.click(SAVE)
            await says(page, "Saved.")
    assert stored(server, key) == last
