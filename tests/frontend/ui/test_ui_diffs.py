"""A comparison marks only what differs."""

import json
from collections.abc import Iterator

import pytest

from tests.frontend.ui.browser import chromium
from tests.frontend.ui.dashboard import dashboard, fill, picture, says, shows, texts
from tests.harness.servers import Server, lone_member, running
from tests.process.client import put

pytestmark = pytest.mark.process

LINE = " ".join(f"setting-{number:03}=default" for number in range(130))
FIELDS = {f"field-{number}": "default" for number in range(30)}
CONFLICTS = {  # the original, their value, my value, and the marks in theirs and in mine
    "distant": (
        LINE,
        LINE.replace("003=default", "003=theirs"),
        LINE.replace("125=default", "125=mine"),
        [["theirs", "default"], ["default", "mine"]],
    ),
    "indented": (
        json.dumps(FIELDS),
        json.dumps(FIELDS | {"field-3": "theirs"}, indent=4),
        json.dumps(FIELDS | {"field-25": "mine"}),
        [["theirs", "default"], ["default", "mine"]],
    ),
    "space": ("host=a", "host=b ", "host=b", [[" "], []]),
}

MARKS = """(async (pairs) => {
    const { renderDiff } = await import("./diff.js");
    return pairs.map((pair) => {
        const diff = renderDiff(...pair.map((text) => new TextEncoder().encode(text)));
        const texts = (selector) => [...diff.querySelectorAll(selector)].map((one) => one.textContent);
        return ["del b", "ins b", ".hint"].map(texts);
    });
})(%s)"""

# For all pairs of short binary lists, the edits are as few as the longest common subsequence allows.
LONGER_THAN_NEEDED = """import("./diff.js").then(({ diffLines }) => {
    const common = (a, b) => a.reduce((above, one) => b.reduce((row, other, at) =>
        [...row, one === other ? above[at] + 1 : Math.max(above[at + 1], row[at])], [0]), Array(9).fill(0))[b.length];
    const samples = Array.from({ length: 64 }, (_, n) => [...n.toString(2).slice(1)]);
    return samples.flatMap((a) => samples.filter((b) => diffLines(a, b).length !== a.length + b.length - common(a, b)));
})"""


@pytest.fixture(scope="module")
def server(tmp_path_factory) -> Iterator[Server]:
    chromium()  # Skips the tests before the member starts.
    member = lone_member("trioetcd", tmp_path_factory.mktemp("ui"), extra=["--enable-ui"])
    with running(member):
        yield member


@pytest.mark.parametrize("key", CONFLICTS)
async def test_a_conflict_marks_only_what_differs(server: Server, tmp_path, key: str) -> None:
    original, theirs, mine, marks = CONFLICTS[key]
    put(server, key, original)
    async with dashboard(server, tmp_path, f"keys?key={key}") as page:
        await shows(page, original)
        await fill(page, mine)
        put(server, key, theirs)
        await says(page, "Their value", ".conflict")
        await page.value("document.querySelector('.conflict').scrollIntoView()")
        await picture(page, f"marks-{key}")
        assert [await page.value(texts(f".conflict {side} b")) for side in ("del", "ins")] == marks
        assert len("".join(await page.value(texts(".conflict :is(del, ins)")))) < 800
        lefts = "[...document.querySelectorAll('.conflict [dir]')].map((line) => line.getBoundingClientRect().x)"
        assert len(set(await page.value(lefts))) == 1
        mark = "document.querySelector('.conflict b')"
        assert await page.value(f"{mark}.getBoundingClientRect().width") > 0
        assert await page.value(f"getComputedStyle({mark}).backgroundColor") != "rgba(0, 0, 0, 0)"


async def test_marks_stay_small_in_other_shapes_of_text(server: Server, tmp_path) -> None:
    unbroken, lines = "0123456789" * 300, "\n".join(map(str, range(5000)))
    pairs = [
        (f"{unbroken}a{unbroken}b", f"{unbroken}c{unbroken}d"),
        (f"a\n{lines}\nb", f"c\n{lines}\nd"),
        ('{"a":1}', '{\n  "a": 1\n} '),
        ('{"a":1}', '{\n  "a": 1\n}'),
        ('{\n  "a": 1 \n}', '{\n  "a": 1\n}'),
        ("a\r\nb", "a\nb"),
        ("<i>👩🏽‍💻</i>", "<i>👩🏽‍🔬</i>"),
        ("a b", "a\u00a0b"),
        ("on", "on\u200b"),
        ("  a", "\ta"),
        ("caf\u00e9", "cafe\u0301"),
    ]
    async with dashboard(server, tmp_path, "cluster") as page:
        await says(page, "The member is up", "#state")
        found = await page.value(MARKS % json.dumps(pairs))
        assert [one[:2] for one in found] == [
            [["a", "b"], ["c", "d"]],
            [["a", "b"], ["c", "d"]],
            [[], [" "]],
            [[], []],
            [[" "], []],
            [["␍"], []],
            [["👩🏽‍💻"], ["👩🏽‍🔬"]],
            [[" "], ["U+00A0"]],
            [[], ["U+200B"]],
            [["  "], ["09"]],
            [["caf\u00e9"], ["cafe\u0301"]],
        ]
        assert "different Unicode characters" in found[-1][2][0]
        assert "formatted differently" in found[2][2][0]
        assert found[3][2] == ["The values differ only in the formatting of their JSON."]
        assert await page.value(LONGER_THAN_NEEDED) == []
