"""Names are shown as people write them, and are typed literally."""

# ruff: noqa: RUF001 # names in other scripts are the subject

import base64
import json
import random
import unicodedata
from collections.abc import Iterator
from urllib.parse import quote

import pytest

from tests.frontend.ui.browser import Page, chromium
from tests.frontend.ui.dashboard import (
    NAME,
    SAVE,
    dashboard,
    fill,
    find,
    go,
    link,
    lists,
    names,
    picture,
    says,
    shows,
    stored,
)
from tests.harness.servers import Server, lone_member, running
from tests.process.client import call, put

pytestmark = pytest.mark.process

SCRIPTS = {
    "Latin": (0x21, 0x24F),
    "Greek": (0x370, 0x3FF),
    "Cyrillic": (0x400, 0x45F),
    "Armenian": (0x531, 0x587),
    "Hebrew": (0x5B0, 0x5EA),
    "Arabic": (0x620, 0x6FF),
    "Devanagari": (0x900, 0x97F),
    "Bengali": (0x980, 0x9FE),
    "Tamil": (0xB82, 0xBFA),
    "Thai": (0xE01, 0xE5B),
    "Jamo": (0x1100, 0x1112),
    "Kana": (0x3041, 0x30FF),
    "Han": (0x4E00, 0x9FA5),
    "Hangul": (0xAC00, 0xD7A3),
    "Emoji": (0x1F600, 0x1F64F),
}
JOINTS = (
    " ",
    "  ",
    "/",
    "-",
    "\N{EN DASH}",
    "\N{NO-BREAK SPACE}",
    "\\",
    "\\\\",
    "\\x86",
    "%41",
    "+",
    "&",
    "?",
    "№",
    "²",
)
WRITTEN = {
    "russian": ["ресурс", "МОСКВА", "работа с базой", "заказ №5", "2020–2021", "m²", "❤️", "👩🏽‍💻", "1️⃣", "cafe\u0301"],
    "arabic": ["مرحبا بالعالم", "طلب 5", "می\u200cخواهم", "کتاب\u200cهای من", "user-محمد علي-7", "שלום עולם"],
    "bengali": [
        "বাংলা",
        "বা\u09dcি",
        "সম\u09df",
        "ক\u09c7\u09beন",
        "র\u200d্যাব",
        "किताब",
        "ശ്രീമാന്\u200d",
        "東\u3000京",
        "葛\U000e0100",
    ],
}
MARKED = {
    b"\x00\x01\xff": "[00][01][FF]",
    b"id-\x86\xd1": "id-[86][D1]",
    b"\xed\xa0\x80": "[ED][A0][80]",
    b"line\nend": "line[0A]end",
    b" edge  ": "[space]edge[space space]",
    "wide\u3000".encode(): "wide[U+3000]",
    "a\u202egpj.exe".encode(): "a[U+202E]gpj.exe",
    "a\u200bb".encode(): "a[U+200B]b",
    "a\u200cb".encode(): "a[U+200C]b",
    "a\ufe0f".encode(): "a[U+FE0F]",
    "a\u3164".encode(): "a[U+3164]",
    "\ufeffa".encode(): "[U+FEFF]a",
    "باب\u200c".encode(): "باب[U+200C]",
    "😀\U000e0041".encode(): "😀[U+E0041]",
    b"id-\\x86": "id-\\x86",
    b"id-86D1": "id-86D1",
}
LEFT_TO_RIGHT = """((element, characters) => {
    const lefts = [...characters].map((character) => {
        const nodes = document.createNodeIterator(element, NodeFilter.SHOW_TEXT);
        while (!nodes.nextNode().data.includes(character));
        const [node, range] = [nodes.referenceNode, new Range()];
        range.setStart(node, node.data.indexOf(character));
        range.setEnd(node, node.data.indexOf(character) + 1);
        return [range.getBoundingClientRect().x, character];
    });
    return lefts.sort(([a], [b]) => a - b).map(([, character]) => character).join("");
})(document.querySelector(".key-name"), %s)"""


@pytest.fixture
def server(tmp_path) -> Iterator[Server]:
    chromium()  # Skips the test before the member starts.
    member = lone_member("trioetcd", tmp_path, extra=["--enable-ui"])
    with running(member):
        yield member


def encoded(data: bytes) -> str:
    return base64.b64encode(data).decode()


def stored_keys(server: Server) -> list[bytes]:
    reply = call(server, "/v3/kv/range", {"key": "AA==", "range_end": "AA=="})
    return [base64.b64decode(kv["key"]) for kv in reply.get("kvs", [])]


def random_name(rng: random.Random, script: str) -> str:
    first, last = SCRIPTS[script]
    visible = [chr(code) for code in range(first, last + 1) if unicodedata.category(chr(code))[0] in "LMNPS"]
    words = ["".join(rng.choices(visible, k=rng.randint(2, 7))) for _ in range(rng.randint(1, 3))]
    return words[0] + "".join(rng.choice(JOINTS) + word for word in words[1:])


async def toggle_hex(page: Page, field: str) -> None:
    await page.click(f"document.querySelector('#{field}-hex')")


@pytest.mark.parametrize("seed", [0])
async def test_a_visible_name_is_shown_unchanged_and_typing_it_finds_its_key(
    server: Server, tmp_path, seed: int
) -> None:
    rng = random.Random(seed)
    keys = {script: {f"{script}:{random_name(rng, script)}" for _ in range(40)} for script in SCRIPTS}
    for group in keys.values():
        call(server, "/v3/kv/txn", {"success": [{"request_put": {"key": encoded(key.encode())}} for key in group]})
    async with dashboard(server, tmp_path, "keys") as page:
        for script, group in keys.items():
            await go(page, f"keys?search={script}:")
            await says(page, f"{len(group)} matching keys", ".found")
            shown = await page.value(names())
            assert shown == sorted(group, key=str.encode)
            for field, name in zip(("search", "prefix"), rng.sample(shown, 2), strict=True):
                await go(page, f"keys?{field}=nothing")
                await find(page, name, field)
                await page.wait(f"{names()}.includes({json.dumps(name)})")


@pytest.mark.parametrize("group", WRITTEN)
async def test_ordinary_names_have_no_marks(server: Server, tmp_path, group: str) -> None:
    keys = sorted(WRITTEN[group], key=str.encode)
    for key in keys:
        put(server, key, key)
    async with dashboard(server, tmp_path, "keys") as page:
        await says(page, f"{len(keys)} keys", ".found")
        assert await page.value(names()) == keys
        for at, key in enumerate(keys):
            await page.click(f"document.querySelectorAll('.keys a')[{at}]")
            await shows(page, key)
            assert await page.value(names(".key-name")) == [key]
        await picture(page, f"names-{group}")


async def test_what_would_go_unseen_is_marked_and_the_bytes_are_offered(server: Server, tmp_path) -> None:
    for key in MARKED:
        call(server, "/v3/kv/put", {"key": encoded(key), "value": encoded(key.hex().encode())})
    async with dashboard(server, tmp_path, "keys") as page:
        await says(page, f"{len(MARKED)} keys", ".found")
        assert await page.value(names()) == [MARKED[key] for key in sorted(MARKED)]
        assert await page.value("getComputedStyle(document.querySelector('.name mark')).borderTopStyle") == "solid"
        for at, key in enumerate(sorted(MARKED)):
            await page.click(f"document.querySelectorAll('.keys a')[{at}]")
            await shows(page, key.hex())
            await page.click(link("Bytes"))
            await says(page, key.hex(" "), ".exact")
        await picture(page, "names-binary")


async def test_right_to_left_text_reads_as_written_and_stays_in_its_place(server: Server, tmp_path) -> None:
    a, b = "\N{HEBREW LETTER ALEF}", "\N{HEBREW LETTER BET}"
    async with dashboard(server, tmp_path, "keys") as page:
        await says(page, "0 keys", ".found")
        for key, order in (
            (f"x-{a}-1", f"x{a}1"),
            (f"x-1-{a}", f"x1{a}"),
            (f"{a}/{b}", f"{a}{b}"),
            (f"{a} {b}", f"{b}{a}"),
            (f"{a}\u200c{b}", f"{b}{a}"),
            (f"x/{a} 1/2", f"x1{a}2"),
            (f"x {a} {b} y", f"x{b}{a}y"),
        ):
            await go(page, f"keys?key={quote(key)}")
            assert await page.value(LEFT_TO_RIGHT % json.dumps(order)) == order, key


async def test_typed_names_are_literal(server: Server, tmp_path) -> None:
    key = r"\\host\x86\%41"
    put(server, "\\host", "another")
    async with dashboard(server, tmp_path, "keys?new=") as page:
        await fill(page, key, NAME)
        await fill(page, "mine")
        await page.click(SAVE)
        await says(page, "Saved.")
        assert stored(server, key) == "mine"
        for field, text in (("prefix", r"\\h"), ("search", r"\X86")):
            await go(page, "keys")
            await lists(page, [key, "\\host"])
            await find(page, text, field)
            await lists(page, [key])


async def test_binary_names_are_typed_in_hexadecimal_by_choice(server: Server, tmp_path) -> None:
    async with dashboard(server, tmp_path, "keys?new=") as page:
        await fill(page, "mine")
        await fill(page, "é", NAME)
        await toggle_hex(page, "new-key")
        assert await page.value(f"{NAME}.value") == "c3 a9"
        for typed, problem in (("ff", "cannot be edited as text"), ("ff 2", "must be even")):
            await fill(page, typed, NAME)
            await toggle_hex(page, "new-key")
            await says(page, problem, ".key .field")
        await page.click(SAVE)
        assert await page.value("sent.filter((one) => one.includes('txn'))") == []
        await fill(page, "ff 2f c3 a9", NAME)
        await page.click(SAVE)
        await says(page, "Saved.")
        assert stored_keys(server) == [b"\xff/\xc3\xa9"]

        await page.click("document.querySelector('.folder a')")
        await lists(page, ["[FF]/é"])
        await page.click(link("New key"))
        await page.wait(f"{NAME}.value === 'ff 2f' && document.querySelector('#prefix').value === 'ff 2f'")
        put(server, "a9", "text")
        await go(page, "keys")
        await toggle_hex(page, "search")
        await find(page, "a9")
        await lists(page, ["[FF]/é"])


async def test_a_search_finds_a_full_name_in_its_folder_and_ignores_case(server: Server, tmp_path) -> None:
    for key in ("app/", "app/map", "app/db/host", "app/db/port", "app/ΟΔΟΣΑ"):
        put(server, key, "")
    async with dashboard(server, tmp_path, "keys?prefix=app/") as page:
        for search, found in (
            ("app/db/host", "app/db/host"),
            ("οδος", "app/ΟΔΟΣΑ"),
            ("P/DB/P", "app/db/port"),
            ("ap", "app/map"),
            ("app/", "app/"),
        ):
            await find(page, search)
            await lists(page, [found])


async def test_translation_leaves_names_and_values_alone(server: Server, tmp_path) -> None:
    lease = call(server, "/v3/lease/grant", {"TTL": "600"})["ID"]
    key = {"key": encoded(b"maison/maison"), "value": encoded(b"maison"), "lease": lease}
    call(server, "/v3/kv/put", key)
    has_word = "(one) => [...one.childNodes].some((node) => node.data?.includes('maison'))"
    around = f"[...document.querySelectorAll('main *')].filter({has_word})"
    async with dashboard(server, tmp_path, "keys?prefix=maison/") as page:

        async def check(selector: str) -> None:
            await says(page, "maison", selector)
            assert await page.value(f"{around}.filter((one) => one.translate).map((one) => one.outerHTML)") == []

        await check(".preview")
        call(server, "/v3/kv/put", key | {"value": encoded(b"maison 2")})
        await check(".feed")
        await go(page, "keys?key=maison/maison")
        await page.wait(f"document.querySelectorAll('.history li').length === 2 && {link('Delete')}")
        await page.click(link("Diff"))
        await check(".past .diff")
        await page.click("document.querySelector('.facts a')")
        await check(".attached")
