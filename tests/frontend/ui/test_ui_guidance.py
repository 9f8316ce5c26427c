"""The dashboard shows the result of an action where the user can see it, and says what to do next."""

import json
import shlex
from collections.abc import Iterator

import pytest
import trio
from click.testing import CliRunner

from tests.frontend.ui.browser import chromium
from tests.frontend.ui.dashboard import (
    NAME,
    SAVE,
    STATUS,
    VALUE,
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
    stored,
    texts,
)
from tests.harness.servers import Server, lone_member, running
from tests.process.client import b64, call, put
from trioetcd.api.errors import ErrorKind
from trioetcd.cli import main
from trioetcd.client import connect

pytestmark = [pytest.mark.process, pytest.mark.slow]

IS_IN_VIEW = """((element) => {
    const { x, top, bottom } = element.getBoundingClientRect();
    return [top + 2, bottom - 2].every((y) => element.contains(document.elementFromPoint(x + 20, y)));
})(%s)"""

# Whether the final "!" of a sentence is drawn to the left of its first letter.
ENDS_ON_THE_LEFT = """((element) => {
    const nodes = document.createNodeIterator(element, NodeFilter.SHOW_TEXT);
    const [lefts, range] = [{}, new Range()];
    for (let node; (node = nodes.nextNode()); ) {
        for (const { 0: found, index } of node.data.matchAll(/[!\\u0645]/g)) {
            range.setStart(node, index);
            range.setEnd(node, index + 1);
            lefts[found] ??= range.getBoundingClientRect().x;
        }
    }
    return lefts["!"] < lefts["\\u0645"];
})(document.querySelector(%r))"""

REFUSE = """{
    window.working ??= fetch;
    window.fetch = async (url, options) =>
        url.endsWith("kv/txn") ? Response.json({ message: %s }, { status: 503 }) : working(url, options);
}"""

# The start revisions of the searches for a deletion, each of which makes the member read all later revisions.
SEARCHES = (
    r"""sent.filter((one) => one.includes("NOPUT")).map((one) => Number(one.match(/start_revision\D+(\d+)/)[1]))"""
)
RETURN_TO_TAB = "document.dispatchEvent(new Event('visibilitychange'))"


@pytest.fixture
def server(tmp_path) -> Iterator[Server]:
    chromium()  # Skips the test before the member starts.
    member = lone_member("trioetcd", tmp_path, extra=["--enable-ui", "--bcrypt-cost=4"])
    with running(member):
        yield member


async def test_a_low_window_shows_the_question_and_the_result_of_a_click(server: Server, tmp_path) -> None:
    value = "\n".join(f"line {number}" for number in range(40))
    put(server, "tall", value)
    async with dashboard(server, tmp_path, "keys?key=tall", {"v3/watch": "mute"}) as page:
        await page.look(width=1366, height=650)
        await shows(page, value)
        await page.click(link("Delete"), times=2)
        await picture(page, "low-question")
        assert await page.value(IS_IN_VIEW % link("Confirm delete"))
        await page.click(link("Cancel"))
        await fill(page, f"{value}\nmine")
        await page.value("scrollTo(0, 0)")
        put(server, "tall", f"{value}\ntheirs")
        await page.click(SAVE)
        await says(page, "Not saved")
        await picture(page, "low-conflict")
        for element in (STATUS, link("Overwrite")):
            assert await page.value(IS_IN_VIEW % element)


async def test_an_arabic_value_runs_from_right_to_left_but_json_does_not(server: Server, tmp_path) -> None:
    greeting = "مرحبا بالعالم"
    for value in (f"{greeting} 1!", f"{greeting} etcd 2!"):
        put(server, "greeting", value)
    put(server, "json", document := json.dumps({greeting: 1}, ensure_ascii=False))
    async with dashboard(server, tmp_path, "keys?key=greeting") as page:
        await page.wait(f"{texts('.history code')}.length === 2 && {link('Delete')}")
        await page.click(link("Diff"))
        await says(page, "etcd", ".diff")
        await says(page, "etcd", ".preview")
        await picture(page, "arabic")
        for selector in (".preview", ".history code", ".diff del", ".diff ins"):
            assert await page.value(ENDS_ON_THE_LEFT % selector), selector
        assert await page.value(f"getComputedStyle({VALUE}).direction") == "rtl"
        await go(page, "keys?key=json")
        await shows(page, document)
        assert await page.value(f"getComputedStyle({VALUE}).direction") == "ltr"


@pytest.mark.long(ci_cases=1)
@pytest.mark.parametrize("is_compacted", [False, True])
async def test_a_deleted_key_has_its_history_and_names_undo(server: Server, tmp_path, is_compacted: bool) -> None:
    for values in (["earlier life"], ["first", "second"]):
        revisions = [put(server, "gone", value) for value in values]
        call(server, "/v3/kv/deleterange", {"key": b64("gone")})
    put(server, "other", "later")
    if is_compacted:
        call(server, "/v3/kv/compaction", {"revision": revisions[1]})
    expected = "deleted,second" if is_compacted else "deleted,second,first"
    async with dashboard(server, tmp_path, "keys?key=gone") as page:
        await page.wait(f"{texts('.history li > :nth-child(2)')}.join() === {expected!r}")
        await picture(page, f"deleted-{is_compacted}")
        program, *arguments = shlex.split(await page.wait(f"{texts('.undo code')}[0]"))
        assert (program, arguments[0]) == ("trioetcd", "undo")
        result = await trio.to_thread.run_sync(
            CliRunner().invoke, main, [*arguments, f"--endpoints={server.client_url}"]
        )
        assert result.exit_code == 0, result.output
        await shows(page, "second")
        assert "undo" not in await page.value("document.body.innerText")
    assert stored(server, "gone") == "second"


async def add_revisions(server: Server, count: int) -> None:
    async def write(numbers: range) -> None:
        for _ in numbers:
            await client.put("other", "")

    async with connect([server.client_url]) as client, trio.open_nursery() as nursery:
        for first in range(100):
            nursery.start_soon(write, range(first, count, 100))


async def test_a_long_history_is_searched_only_on_request_and_only_once(server: Server, tmp_path) -> None:
    put(server, "gone", "old")
    call(server, "/v3/kv/deleterange", {"key": b64("gone")})
    await add_revisions(server, 10_100)
    now = put(server, "other", "")
    listed = f"{texts('.history li > :nth-child(2)')}.join()"
    async with dashboard(server, tmp_path, "keys?key=gone") as page:
        await page.wait(f"{SEARCHES}.length")
        assert await page.value(SEARCHES) == [now - 10_000 + 1]
        await says(page, "have not been searched", ".past")
        await picture(page, "deleted-long-ago")
        await page.click(link("Search"))
        await page.wait(f"{listed} === 'deleted,old'")

        put(server, "other", "")
        await page.value(f"sent.length = 0; {RETURN_TO_TAB}")
        await page.wait(f"{SEARCHES}.length")
        put(server, "gone", "new")
        await page.wait(f"{listed} === 'new,deleted,old'")
        assert await page.value(SEARCHES) == [now + 1]

        await go(page, "keys?key=never")
        await page.click(link("Search"))
        await says(page, "has no deletion", ".past")


async def test_a_missing_key_shows_a_deletion_that_the_tab_missed(server: Server, tmp_path) -> None:
    put(server, "gone", "old")
    call(server, "/v3/kv/deleterange", {"key": b64("gone")})
    listed = f"{texts('.history li > :nth-child(2)')}.join()"
    async with dashboard(server, tmp_path, "keys?key=gone") as page:
        await page.wait(f"{listed} === 'deleted,old'")
        await page.value(
            f"Object.defineProperty(document, 'hidden', {{ value: true, writable: true }}); {RETURN_TO_TAB}"
        )
        put(server, "gone", "missed")
        call(server, "/v3/kv/deleterange", {"key": b64("gone")})
        await page.value(f"document.hidden = false; {RETURN_TO_TAB}")
        await page.wait(f"{listed} === 'deleted,missed'")


async def test_a_user_with_one_prefix_lands_in_it(server: Server, tmp_path) -> None:
    put(server, "app/name", "shop")
    enable_auth(server)
    record = "window.wasRefused ||= Boolean(document.querySelector('.problem:not([hidden])'))"
    async with dashboard(server, tmp_path, "keys") as page:
        await page.wait("document.querySelector('.login')")
        await page.value(f"new MutationObserver(() => {record}).observe(main, {{ subtree: true, attributes: true }})")
        await log_in(page, "ann", "a")
        await lists(page, ["app/name"])
        await picture(page, "one-prefix")
        assert not await page.value(record)
        await go(page, "keys?key=app/name")
        await page.wait("location.hash === '#/keys?prefix=app%2F&key=app%2Fname'")
        await go(page, "keys?prefix=other/")
        await says(page, "You can read:", ".problem")


async def test_an_error_says_what_happened_and_what_to_do(server: Server, tmp_path) -> None:
    async with dashboard(server, tmp_path, "keys?new=") as page:
        await fill(page, "mine")
        await page.click(SAVE)
        await says(page, "Not saved")
        await picture(page, "error-no-name")
        assert await page.value(f"{STATUS}.textContent") == "Not saved: the key has no name. Type one, and save again."
        await fill(page, "named", NAME)
        for error, advice in (
            (ErrorKind.NO_SPACE, "compact"),
            (ErrorKind.REQUEST_TOO_MANY_REQUESTS, "Wait"),
            (ErrorKind.PERMISSION_DENIED, "administrator"),
            (ErrorKind.CORRUPT, "alarm"),
            (ErrorKind.NO_LEADER, "members that are down"),
            (ErrorKind.LEADER_CHANGED, "Try again"),
            (ErrorKind.STOPPED, "another member"),
            (ErrorKind.TIMEOUT, "Cluster view"),
            (ErrorKind.REQUEST_TOO_LARGE, "--max-request-bytes"),
            (ErrorKind.PROPOSAL_DEADLINE, "Cluster view"),
        ):
            await page.value(REFUSE % json.dumps(error.message))
            await page.click(SAVE)
            await says(page, advice)
            assert error.message not in await page.value(f"{STATUS}.textContent")
        await picture(page, "error-deadline")
