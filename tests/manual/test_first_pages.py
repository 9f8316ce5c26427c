"""The commands of docs/CONCEPTS.md and docs/HTTP.md do what those pages say."""

import json
import re
from base64 import b64decode
from collections.abc import Iterator
from itertools import islice
from pathlib import Path
from typing import Any

import pytest

from tests.harness.servers import REPOSITORY
from tests.harness.tiers import require
from tests.manual.page import Page

pytestmark = pytest.mark.process


@pytest.fixture
def page(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Page]:
    page = Page(request.param, tmp_path)
    page.environment["no_proxy"] = "127.0.0.1"
    try:
        page.start("trioetcd serve --bcrypt-cost 4")
        page.wait_serving(page.here("--listen-client-urls http://127.0.0.1:2379"))
        yield page
    finally:
        page.stop_all()


def pairs(kvs: list[dict[str, str]]) -> list[tuple[bytes, bytes]]:
    return [(b64decode(pair["key"]), b64decode(pair.get("value", ""))) for pair in kvs]


@pytest.mark.parametrize("page", ["CONCEPTS.md"], indirect=True)
def test_the_concepts_page(page: Page) -> None:
    """The reader has already used a member in this directory, as README suggests."""
    page.compact()
    page.kill("default")
    page.environment["TMPDIR"] = str(page.folder)
    page.start(*re.findall(r"`(trioetcd serve.*?)`", (REPOSITORY / "docs/CONCEPTS.md").read_text()))
    page.wait_serving(page.here("--listen-client-urls http://127.0.0.1:2379"))
    assert page.run(*page.blocks("Keys and prefixes")).endswith("app/color\ngreen\napp/size\n10\n")
    assert page.run(*page.blocks("Revisions and versions")) == "app/color\nblue\n"
    watch = page.talk(*page.blocks("Watches"))
    assert "".join(watch.stdout.readline() for _ in range(6)) == "PUT\napp/size\n10\nPUT\napp/color\ngreen\n"
    assert page.run(*page.blocks("Compaction")) == "compacted revision 4\n"
    kvs = json.loads(page.run("trioetcd get app/ --prefix -w json"))["kvs"]
    assert [(pair["mod_revision"], pair["version"]) for pair in kvs] == [(4, 2), (3, 1)]
    assert page.run(*page.blocks("Deleting all keys")) == "2\n"


BLUE, GREEN = (b"app/color", b"blue"), (b"app/color", b"green")


def responses(page: Page, commands: str) -> list[Any]:
    (setup,) = page.blocks("Setup for curl")
    output = page.run(f'{setup}curl() {{ command curl "$@"; echo; }}\n{commands}')
    return [json.loads(line) for line in output.splitlines() if line]


def watch_lines(page: Page, commands: str) -> Iterator[Any]:
    """Run commands that end with a watch, and yield each line. curl replaces the shell, so that the page stops it."""
    (setup,) = page.blocks("Setup for curl")
    (page.folder / "watch.sh").write_text(setup + re.sub(r"(?=curl \S+ \$API/watch)", "exec ", commands))
    return map(json.loads, page.talk("sh watch.sh").stdout)


def check_http_keys(page: Page, *, others: list[tuple[bytes, bytes]]) -> None:
    _, renewal = responses(page, *page.blocks("A lease"))
    assert renewal["result"]["TTL"] == "60"

    _, one, prefix, everything = responses(page, "".join(page.blocks("A key, a prefix and all keys")))
    assert pairs(one["kvs"]) == pairs(prefix["kvs"]) == [BLUE]
    assert pairs(everything["kvs"]) == sorted([BLUE, (b"hosts/7", b""), *others])
    assert everything["kvs"][-1]["lease"] == renewal["result"]["ID"]
    (refused,) = responses(page, """curl -s $API/kv/range -d '{"key": "'$(b64 app/)'", "prefix": true}'""")
    assert "set range_end" in refused["message"]


def check_http_transaction_and_watch(page: Page) -> None:
    lines = watch_lines(page, *page.blocks("A watch"))
    first = next(lines)
    assert pairs(first.get("kvs", [])) == [BLUE], first
    assert next(lines)["result"]["created"]
    (transaction,) = page.blocks("A transaction")
    assert [response.get("succeeded") for response in responses(page, transaction * 2)] == [True, None]
    (event,) = next(lines)["result"]["events"]
    assert (list(event), pairs([event["kv"]])) == (["kv"], [GREEN])


def check_http_error(page: Page) -> None:
    head, body = page.run(page.blocks("Setup for curl")[0] + page.blocks("An error")[0]).split("\n\n")
    assert (head.split()[1], json.loads(body)["code"]) == ("400", 11)
    assert json.loads(body)["message"].endswith("required revision is a future revision")


def compact(page: Page) -> None:
    revision = responses(page, """curl -s $API/kv/range -d '{"key": "AA=="}'""")[0]["header"]["revision"]
    assert "header" in responses(page, f"""curl -s $API/kv/compaction -d '{{"revision": {revision}}}'""")[0]


@pytest.mark.parametrize("page", ["HTTP.md"], indirect=True)
def test_the_http_page_on_a_new_store_and_again_after_a_compaction(page: Page) -> None:
    require("curl")
    (setup,) = page.blocks("Setup for curl")
    for others in ([], [(b"app", b""), (b"app0", b""), (b"apple", b"")]):
        for key, _ in others:
            responses(page, f"""curl -s $API/kv/put -d '{{"key": "'$(b64 {key.decode()})'"}}'""")
        check_http_keys(page, others=others)
        if others:
            compact(page)
        check_http_transaction_and_watch(page)
        check_http_error(page)

    page.run("trioetcd user add root:choose-one; trioetcd auth enable")
    assert pairs(responses(page, *page.blocks("A login"))[0]["kvs"]) == [GREEN]
    for login in ("--user root:choose-one", "-H 'Authorization: expired.1'"):
        assert page.run(f"""{setup}curl -si {login} $API/kv/range -d '{{"key": "AA=="}}'""").split()[1] == "401"
    refused = page.run(f"{setup}({page.blocks('A watch')[0]}) 2>&1 || echo failed")
    assert re.fullmatch(r".*user name is empty.*\nfailed\n", refused), "no watch may start after a failed read"


def shape(value: Any) -> Any:
    """Return a response without its strings, which differ between runs."""
    if isinstance(value, dict):
        return {name: shape(one) for name, one in value.items()}
    return [shape(one) for one in value] if isinstance(value, list) else type(value)


@pytest.mark.parametrize("page", ["HTTP.md"], indirect=True)
def test_the_http_page_shows_how_a_watch_resumes_and_is_canceled(page: Page) -> None:
    require("curl")
    text = (REPOSITORY / "docs" / "HTTP.md").read_text().replace("{...}", "{}")
    shown = [json.loads(line)["result"] for line in re.findall(r'^\{"result".*', text, re.MULTILINE)]
    put = page.blocks("A key, a prefix and all keys")[0]
    delete = """curl -s $API/kv/deleterange -d '{"key": "'$(b64 app/color)'"}'"""
    (read_and_watch,) = page.blocks("A watch")
    resume = read_and_watch.splitlines()[-1]

    lines = watch_lines(page, read_and_watch)
    assert "kvs" not in next(lines)
    created = next(lines)["result"]
    responses(page, put)
    changed = next(lines)["result"]
    last = f"REV={changed['events'][-1]['kv']['mod_revision']}\n"
    responses(page, delete)
    _, deleted = (line["result"] for line in islice(watch_lines(page, last + resume), 2))
    responses(page, put)
    compact(page)
    _, canceled = (line["result"] for line in islice(watch_lines(page, last + resume), 2))
    assert shape(shown) == shape([{**one, "header": {}} for one in (created, changed, deleted, canceled)])


@pytest.mark.parametrize("page", ["HTTP.md"], indirect=True)
def test_the_http_page_reports_a_lost_lease_and_a_stopped_member(page: Page) -> None:
    require("curl")
    (setup,), (lease,) = page.blocks("Setup for curl"), page.blocks("A lease")
    revoke = """curl -s $API/lease/revoke -d '{"ID": "'$LEASE'"}'\n"""
    *_, renewal = responses(page, lease + revoke + lease.splitlines()[-1])
    assert list(renewal["result"]) == ["header", "ID"]
    page.kill("default")
    assert "curl: (7)" in page.run(f"{setup}({page.blocks('A transaction')[0]}) 2>&1 || true")
