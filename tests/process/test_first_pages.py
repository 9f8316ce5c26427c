"""The commands of docs/CONCEPTS.md and docs/HTTP.md do what those pages say."""

from __future__ import annotations

import json
import re
from base64 import b64decode
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.harness.servers import REPOSITORY
from tests.harness.tiers import require
from tests.process.page import Page

pytestmark = [pytest.mark.slow, pytest.mark.process]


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


@pytest.mark.parametrize("page", ["HTTP.md"], indirect=True)
def test_the_http_page(page: Page) -> None:
    require("curl")
    (setup,) = page.blocks("Setup for curl")

    def responses(commands: str) -> list[Any]:
        output = page.run(f'{setup}curl() {{ command curl "$@"; echo; }}\n{commands}')
        return [json.loads(line) for line in output.splitlines() if line]

    _, renewal = responses(*page.blocks("A lease"))
    assert renewal["result"]["TTL"] == "60"

    blue, green = (b"app/color", b"blue"), (b"app/color", b"green")
    _, one, prefix, everything = responses("".join(page.blocks("A key, a prefix and all keys")))
    assert pairs(one["kvs"]) == pairs(prefix["kvs"]) == [blue]
    assert pairs(everything["kvs"]) == [blue, (b"hosts/7", b"")]
    assert everything["kvs"][1]["lease"] == renewal["result"]["ID"]
    (ignored,) = responses("""curl -s $API/kv/range -d '{"key": "'$(b64 app/)'", "prefix": true}'""")
    assert list(ignored) == ["header"]

    (transaction,) = page.blocks("A transaction")
    assert [response.get("succeeded") for response in responses(transaction * 2)] == [True, None]

    (page.folder / "watch.sh").write_text(f"{setup}exec {page.blocks('A watch')[0]}")
    watch, events = page.talk("sh watch.sh"), []
    while len(events) < 2:
        events += json.loads(watch.stdout.readline())["result"].get("events", [])
    assert pairs([event["kv"] for event in events]) == [blue, green]

    head, body = page.run(setup + page.blocks("An error")[0]).split("\n\n")
    assert (head.split()[1], json.loads(body)["code"]) == ("400", 11)
    assert json.loads(body)["message"].endswith("required revision is a future revision")

    page.run("trioetcd user add root:choose-one; trioetcd auth enable")
    assert pairs(responses(*page.blocks("A login"))[0]["kvs"]) == [green]
    for login in ("--user root:choose-one", "-H 'Authorization: expired.1'"):
        assert page.run(f"""{setup}curl -si {login} $API/kv/range -d '{{"key": "AA=="}}'""").split()[1] == "401"
