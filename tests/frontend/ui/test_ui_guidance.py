"""The dashboard shows the result of an action where the user can see it, and says what to do next."""

import base64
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
    find,
    go,
    link,
    lists,
    log_in,
    picture,
    replace,
    says,
    shows,
    stored,
    texts,
)
from tests.harness.servers import Server, lone_member, running
from tests.process.client import b64, call, put
from trioetcd.api import messages as m
from trioetcd.api.errors import ErrorKind
from trioetcd.cli import main
from trioetcd.client import blocking

pytestmark = pytest.mark.process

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

RETURN_TO_TAB = "document.dispatchEvent(new Event('visibilitychange'))"


@pytest.fixture
def server(tmp_path) -> Iterator[Server]:
    chromium()  # Skips the test before the member starts.
    member = lone_member(
        "trioetcd", tmp_path, extra=["--enable-ui", "--bcrypt-cost=4", "--quota-alarm-auto-disarm=false"]
    )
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


@pytest.mark.parametrize("is_compacted", [False, True])
async def test_a_deleted_key_has_its_history_and_names_undo(server: Server, tmp_path, is_compacted: bool) -> None:
    for values in (["earlier life"], ["first", "second"]):
        revisions = [put(server, "gone", value) for value in values]
        call(server, "/v3/kv/deleterange", {"key": b64("gone")})
    put(server, "other", "later")
    if is_compacted:
        call(server, "/v3/kv/compaction", {"revision": revisions[1]})
    expected = "deleted,second" if is_compacted else "deleted,second,first,deleted,earlier life"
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


async def test_a_key_that_was_created_again_shows_its_earlier_history(server: Server, tmp_path) -> None:
    for value in "abcde":
        put(server, "again", value)
        call(server, "/v3/kv/deleterange", {"key": b64("again")})
    put(server, "again", "f")
    put(server, "again", "g")
    async with dashboard(server, tmp_path, "keys?key=again") as page:
        await page.click(link("Show older"))
        expected = "g," + ",deleted,".join("fedcba")
        await page.wait(f"{texts('.history li > :nth-child(2)')}.join() === {expected!r} && !{link('Show older')}")
        assert await page.value("sent.filter((one) => one.includes('v3/watch'))") == []  # it would read all history


async def test_a_deleted_key_is_found_by_its_name(server: Server, tmp_path) -> None:
    for key in ("app/config", "app/config2", "app/other", "old/only"):
        put(server, key, f"of {key}")
    for key in ("app/config", "old/only"):
        call(server, "/v3/kv/deleterange", {"key": b64(key)})
    gone = f"{texts('.gone a')}.join()"
    async with dashboard(server, tmp_path, "keys?prefix=old/") as page:
        await page.wait(f"{gone} === 'old/only'")
        await find(page, "app/config", "prefix")
        await page.wait(f"{gone} === 'app/config'")
        await lists(page, ["app/config2"])
        await go(page, "keys?search=CONF")
        await page.wait(f"{gone} === 'app/config'")
        for key in ("app/other", "app/config2"):
            call(server, "/v3/kv/deleterange", {"key": b64(key)})
        await page.wait(f"{gone} === 'app/config,app/config2'")
        await page.click("document.querySelector('.gone a')")
        await says(page, "of app/config", ".history")
        await picture(page, "deleted-found")
        put(server, "app/config", "back")
        await page.wait(f"{gone} === 'app/config2'")


async def test_an_empty_key_is_created_only_after_a_confirmation(server: Server, tmp_path) -> None:
    put(server, "gone", "old")
    writes = "sent.filter((one) => one.includes('request_put')).length"
    async with dashboard(server, tmp_path, "keys?key=gone") as page:
        await page.click(link("Delete"))
        await page.click(link("Confirm delete"))
        await says(page, "Deleted.")
        await page.click(SAVE, times=2)
        assert await page.value(writes) == 0
        await says(page, "The value is empty", ".question")
        await page.click(link("New key"))
        await fill(page, "fresh", NAME)
        await page.press("Enter")
        assert await page.value(f"[document.activeElement.id, {writes}]") == ["value", 0]
        await page.click(SAVE)
        await page.click(link("Create an empty key"))
        await says(page, "Saved.")
    assert (stored(server, "gone"), stored(server, "fresh")) == (None, "")


async def test_a_value_with_an_invalid_byte_is_read_as_text_and_edited_in_hexadecimal(server: Server, tmp_path) -> None:
    for value in (b"caf\xe8 au lait", b"caf\xe9 au lait"):
        call(server, "/v3/kv/put", {"key": b64("latin"), "value": base64.b64encode(value).decode()})
    async with dashboard(server, tmp_path, "keys?key=latin") as page:
        await shows(page, escaped := "caf\u2039E9\u203a au lait")
        await says(page, "Select Hex to edit", ".limit")
        await says(page, escaped, ".preview")
        await page.click(link("Diff"))
        await says(page, escaped, ".diff ins")
        await picture(page, "invalid-byte")
        assert await page.value(f"{VALUE}.readOnly")
        await page.click("document.querySelector('[value=hex]')")
        await replace(page, "e9", "c3 a9")
        await page.click(SAVE)
        await says(page, "Saved.")
    assert stored(server, "latin") == "café au lait"


async def test_the_header_is_not_green_during_an_alarm(server: Server, tmp_path) -> None:
    member = call(server, "/v3/maintenance/status", {})["header"]["member_id"]
    call(server, "/v3/maintenance/alarm", {"action": "ACTIVATE", "memberID": member, "alarm": "NOSPACE"})
    async with dashboard(server, tmp_path, "cluster") as page:
        await says(page, "writes are rejected", "#notices")
        state = await page.value("[state.className, state.textContent]")
        assert state == ["state bad", "NOSPACE alarm: writes are rejected"]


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
        await page.wait(f"{listed} === 'deleted,missed,deleted,old'")


async def test_a_reader_with_nested_permissions_lands_in_the_outer_prefix(server: Server, tmp_path) -> None:
    for key in ("app/name", "app/gone"):
        put(server, key, "shop")
    call(server, "/v3/kv/deleterange", {"key": b64("app/gone")})
    call(server, "/v3/auth/role/add", {"name": "inner"})
    for key, end in (("app/", "app0"), ("app/name", ""), ("app/x/", "app/x0")):
        call(server, "/v3/auth/role/grant", {"name": "inner", "perm": {"key": b64(key), "range_end": b64(end)}})
    enable_auth(server)
    with blocking.connect(server.client_url, credentials=("root", "r")) as root:
        root.call(m.AuthUserGrantRoleRequest(user="ann", role="inner"))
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
        await go(page, "keys?prefix=app/&key=app/gone")
        await says(page, "shop", ".history")
        assert await page.value("main.innerText.match(/New key|Sav(e|ing)|Edit|undo/g)") is None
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
