"""A user's steps in the dashboard, and faults between the page and its member."""

import json
import os
from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from pathlib import Path

from tests.frontend.ui.browser import Page, browsing, chromium
from tests.harness.servers import Server
from tests.process.client import b64, call, text

VALUE = "document.querySelector('#value')"
STATUS = "document.querySelector('.status')"
NAME = "document.querySelector('#new-key')"
SAVE = "document.querySelector('.key button.main:not([hidden])')"

# `faults` maps a part of a request's URL or body to "hold" or "lose" for its response, or to "mute" to never send it.
_FAULTS = """{
  const send = fetch;
  Object.assign(window, { faults: {}, held: [], sent: [] });
  window.fetch = async (url, options) => {
    const request = `${url} ${options?.body}`;
    const fault = Object.entries(faults).find(([part]) => request.includes(part))?.[1];
    sent.push(request);
    if (fault === "mute") await new Promise((_, reject) => options.signal?.addEventListener("abort", reject));
    const response = await send(url, options);
    if (fault === "hold") await new Promise((resolve) => held.push(resolve));
    if (fault === "lose") throw new TypeError("Failed to fetch");
    return response;
  };
}"""


Browser = Callable[[Path], AbstractAsyncContextManager[Page]]


def in_chromium(profile: Path) -> AbstractAsyncContextManager[Page]:
    return browsing(chromium(), profile)


@asynccontextmanager
async def dashboard(
    server: Server, folder: Path, place: str, faults: dict[str, str] | None = None, *, browser: Browser = in_chromium
) -> AsyncIterator[Page]:
    """Open `#/place`, and check at the end that the page threw no exception."""
    async with browser(folder / "profile") as page:
        await page.look()
        await page.preload(f"{_FAULTS}; window.faults = {json.dumps(faults or {})}")
        await page.open(f"{server.client_url}/ui/#/{place}")
        yield page
        assert [one for one in page.problems if not one.startswith("Failed to load resource")] == []


def texts(selector: str) -> str:
    return f"[...document.querySelectorAll({selector!r})].map(e => e.textContent)"


def names(selector: str = ".keys .name") -> str:
    """The displayed names, with each mark in square brackets."""
    content = "node.data ?? [...node.childNodes].map(text).join('')"
    text = f"(node) => node.localName === 'mark' ? `[${{node.textContent}}]` : {content}"
    return f"(() => {{ const text = {text}; return [...document.querySelectorAll({selector!r})].map(text) }})()"


def link(label: str) -> str:
    """The first visible link or button whose text starts with `label`."""
    visible = "[...document.querySelectorAll('a, button')].filter(e => e.checkVisibility())"
    return f"{visible}.find(e => e.textContent.startsWith({label!r}))"


async def go(page: Page, place: str) -> None:
    changed = "new Promise((resolve) => addEventListener('hashchange', () => resolve(), { once: true }))"
    await page.value(f"location.hash = {f'#/{place}'!r}; {changed}")


async def shows(page: Page, value: str) -> None:
    await page.wait(f"{VALUE}.value === {json.dumps(value)}")


async def says(page: Page, words: str, selector: str = ".status") -> None:
    await page.wait(f"document.querySelector({selector!r}).innerText.includes({words!r})")


async def fill(page: Page, value: str, field: str = VALUE) -> None:
    await page.wait(f"!{field}.readOnly")
    await page.click(field)
    await page.write(value)


async def find(page: Page, text: str, field: str = "search") -> None:
    await fill(page, text, f"document.querySelector('#{field}')")
    await page.press("Enter")


async def lists(page: Page, expected: list[str]) -> None:
    await page.wait(f"JSON.stringify({names()}) === JSON.stringify({json.dumps(expected)})")


async def picture(page: Page, name: str) -> None:
    """Save a screenshot if $TRIOETCD_SCREENSHOTS names a folder."""
    if folder := os.environ.get("TRIOETCD_SCREENSHOTS"):
        await page.screenshot(Path(folder) / f"{name}.png")


async def replace(page: Page, old: str, new: str) -> None:
    """Select a part of the value, and type over it."""
    await page.wait(f"!{VALUE}.readOnly")
    start = f"{VALUE}.value.indexOf({json.dumps(old)})"
    await page.value(f"{VALUE}.focus(); {VALUE}.setSelectionRange({start}, {start} + {len(old)})")
    await page.insert(new)


async def submit_login(page: Page, name: str, password: str) -> None:
    await fill(page, name, "document.querySelector('#user')")
    await page.press("Tab")
    await page.write(password)
    await page.press("Enter")


async def log_in(page: Page, name: str, password: str) -> None:
    await submit_login(page, name, password)
    await page.wait(f"document.querySelector('#logout:not([hidden])').textContent === 'Log out {name}'")


def stored(server: Server, key: str) -> str | None:
    kvs = call(server, "/v3/kv/range", {"key": b64(key)}).get("kvs")
    return text(kvs[0].get("value", "")) if kvs else None


def enable_auth(server: Server) -> None:
    """Create root, and ann, who may read `app/`."""
    for path, body in (
        ("user/add", {"name": "root", "password": "r"}),
        ("user/add", {"name": "ann", "password": "a"}),
        ("role/add", {"name": "reader"}),
        ("role/grant", {"name": "reader", "perm": {"permType": "READ", "key": b64("app/"), "range_end": b64("app0")}}),
        ("user/grant", {"user": "root", "role": "root"}),
        ("user/grant", {"user": "ann", "role": "reader"}),
        ("enable", {}),
    ):
        call(server, f"/v3/auth/{path}", body)
