"""The dashboard shows what is true, and old data looks old."""

from __future__ import annotations

import json
import signal
import subprocess
from collections.abc import Iterator

import pytest

from tests.harness.servers import Server, cluster_of, free_ports, lone_member, running
from tests.harness.tiers import require
from tests.process.client import b64, call, put
from tests.ui import browser
from tests.ui.browser import chromium
from tests.ui.dashboard import SAVE, VALUE, dashboard, fill, go, link, says, shows, stored, texts

pytestmark = [pytest.mark.process, pytest.mark.slow]
FAST_TIMEOUTS = "{ const real = setTimeout; setTimeout = (run, ms) => real(run, ms > 10_000 ? ms / 10 : ms) }"
NGINX = """
daemon off; master_process off; pid nginx.pid; error_log stderr;
events {{}}
http {{
    access_log off;
    client_body_temp_path body; proxy_temp_path proxy; fastcgi_temp_path cgi; uwsgi_temp_path wsgi; scgi_temp_path scgi;
    server {{
        listen 127.0.0.1:{port};
        location /tools/etcd/ {{ proxy_pass {url}/; }}
    }}
}}
"""


@pytest.fixture
def server(tmp_path) -> Iterator[Server]:
    chromium()  # Skips the test before the member starts.
    member = lone_member("trioetcd", tmp_path, extra=["--enable-ui"])
    with running(member):
        yield member


@pytest.fixture
def pair(tmp_path) -> Iterator[list[Server]]:
    chromium()
    servers = cluster_of("trioetcd", tmp_path, count=2, extra=["--enable-ui"])
    with running(*servers):
        yield servers


async def test_the_page_of_a_frozen_member_looks_old(server: Server, tmp_path) -> None:
    async with dashboard(server, tmp_path, "cluster") as page:
        await says(page, "The member is up", "#state")
        server.process.send_signal(signal.SIGSTOP)
        try:
            await says(page, "not responding", "#state.bad")
            await page.wait("/last known state, from \\d+ s ago/.test(document.querySelector('#notices').innerText)")
            assert await page.value("getComputedStyle(document.querySelector('main')).opacity") != "1"
        finally:
            server.process.send_signal(signal.SIGCONT)
        await says(page, "The member is up", "#state.good")
        assert await page.value("getComputedStyle(document.querySelector('main')).opacity") == "1"


async def test_a_silent_save_times_out_and_a_silent_watch_is_replaced(server: Server, tmp_path) -> None:
    put(server, "key", "first")
    async with dashboard(server, tmp_path, "keys", {"kv/txn": "mute"}) as page:
        await says(page, "1 key", ".found")
        await page.value(FAST_TIMEOUTS)
        await go(page, "keys?key=key")
        await shows(page, "first")
        await fill(page, "mine")
        await page.click(SAVE)
        await says(page, "may or may not have been saved: no response within 15 s")
        await page.click(link("Discard my edit"))
        await page.wait(f"""sent.filter((one) => one.includes('watch') && one.includes('"{b64("key")}"')).length > 1""")
        put(server, "key", "second")
        await shows(page, "second")


async def test_an_outage_is_not_counted_from_the_load_of_the_page(pair: list[Server], tmp_path) -> None:
    seconds = "Number(document.querySelector('.down .health').textContent.match(/Unreachable for \\D*(\\d+) s/)[1])"
    pair[1].kill()
    async with dashboard(pair[0], tmp_path, "cluster") as page:
        await page.wait(f"{seconds} >= 3")
        await page.value("window.isOld = true")
        await page.send("Page.reload")
        assert (await page.wait(f"!window.isOld && [{seconds}]"))[0] >= 3


async def test_a_key_that_was_opened_without_a_quorum_appears_with_it(pair: list[Server], tmp_path) -> None:
    put(pair[0], "outside", "first")
    pair[1].kill()
    async with dashboard(pair[0], tmp_path, "keys?prefix=folder/&key=outside") as page:
        await says(page, "without a quorum")
        assert await page.value(f"{VALUE}.readOnly")
        pair[1].spawn()
        await shows(page, "first")
        await page.wait(f"!{VALUE}.readOnly && !document.querySelector('.status').textContent")


async def test_a_key_outside_the_listed_folder_updates(server: Server, tmp_path) -> None:
    put(server, "outside", "first")
    async with dashboard(server, tmp_path, "keys?prefix=folder/&key=outside") as page:
        await shows(page, "first")
        await page.wait("sent.some((one) => one.includes('watch'))")
        put(server, "outside", "second")
        await shows(page, "second")
        call(server, "/v3/kv/deleterange", {"key": b64("outside")})
        await says(page, "The key was deleted.")
        assert await page.value(texts(".history li > :nth-child(2)")) == ["deleted", "second", "first"]


async def test_the_time_left_of_a_lease_counts_down(server: Server, tmp_path) -> None:
    lease = call(server, "/v3/lease/grant", {"TTL": "600"})["ID"]
    call(server, "/v3/kv/put", {"key": b64("key"), "lease": lease})
    left = "document.querySelector('.facts').textContent.match(/\\(.* left/)[0]"
    async with dashboard(server, tmp_path, "keys?key=key") as page:
        await page.wait(f"{left} !== {await page.wait(left)!r}")


async def test_a_failed_read_of_the_history_is_not_a_compaction(server: Server, tmp_path) -> None:
    revisions = [put(server, "key", value) for value in "abc"]
    call(server, "/v3/kv/compaction", {"revision": revisions[1]})
    async with dashboard(server, tmp_path, "keys?key=key", {'"revision"': "lose"}) as page:
        await says(page, "Earlier versions", ".key")
        assert "compacted" not in await page.value("document.body.innerText")
        await page.value("faults = {}")
        await page.click(link("Try again"))
        await says(page, "Earlier versions have been compacted.", ".key")
        assert await page.value(texts(".history code")) == ["c", "b"]


async def test_different_keys_look_different(server: Server, tmp_path) -> None:
    shown = {
        "a b": "a b",
        "a b ": "a b\\x20",
        "a  b": "a\\x20\\x20b",
        "caf\u00e9": "caf\u00e9",
        "cafe\u0301": "cafe\\xcc\\x81",
        "a\u3164": "a\\xe3\\x85\\xa4",
        "a\ufe0f": "a\\xef\\xb8\\x8f",
        "\u212a": "\\xe2\\x84\\xaa",
        "a\u2010b": "a\\xe2\\x80\\x90b",
        "p\u0430y": "p\\xd0\\xb0y",
        "\u0441\u043e": "\\xd1\\x81\\xd0\\xbe",
        "\u1100\u1161": "\u1100\\xe1\\x85\\xa1",
    } | {name: name for name in ("\u0434\u043e\u043c", "\uac00", "漢字", "किताब", "x-\u05d0-1", "x-1-\u05d0")}
    for key in shown:
        put(server, key, key)
    async with dashboard(server, tmp_path, "keys") as page:
        await says(page, f"{len(shown)} keys", ".found")
        assert await page.value(texts(".keys .name")) == [shown[key] for key in sorted(shown, key=str.encode)]
        alef = "\N{HEBREW LETTER ALEF}"
        letter, digit = await page.value(f"""(() => {{
            const nodes = document.createNodeIterator({link(f"x-{alef}")}, NodeFilter.SHOW_TEXT);
            const range = new Range();
            return [..."{alef}1"].map((character) => {{
                while (!nodes.referenceNode.data?.includes(character)) nodes.nextNode();
                const at = nodes.referenceNode.data.indexOf(character);
                range.setStart(nodes.referenceNode, at);
                range.setEnd(nodes.referenceNode, at + 1);
                return range.getBoundingClientRect().x;
            }});
        }})()""")
        assert letter < digit
        for at, key in enumerate(sorted(shown, key=str.encode)):
            await page.click(f"document.querySelectorAll('.keys a')[{at}]")
            await shows(page, key)


async def test_a_search_finds_the_characters_that_are_displayed_as_escapes(server: Server, tmp_path) -> None:
    for key in ("c:\\dir", "東\u3000京", "a\u200cb", "nul\0", "e3"):
        put(server, key, key)
    async with dashboard(server, tmp_path, "keys") as page:
        for search, found in (
            (":\\DIR", "c:\\\\dir"),
            ("東\u3000京", "東\\xe3\\x80\\x80京"),
            ("a\u200cb", "a\\xe2\\x80\\x8cb"),
            ("l\\x00", "nul\\x00"),
            ("e3", "e3"),
        ):
            await fill(page, search, "document.querySelector('#search')")
            await page.press("Enter")
            await page.wait(f"{texts('.keys .name')}.join() === {json.dumps(found)}")


async def test_a_learner_points_to_the_voters(server: Server, tmp_path) -> None:
    learner = cluster_of("trioetcd", tmp_path, count=2, extra=["--enable-ui", "--initial-cluster-state=existing"])[1]
    peers = [f"http://127.0.0.1:{one.peer_port}" for one in (server, learner)]
    learner.command = [*learner.command, f"--initial-cluster=m1={peers[0]},m2={peers[1]}"]
    call(server, "/v3/cluster/member/add", {"peerURLs": peers[1:], "isLearner": True})
    with running(learner):
        async with dashboard(learner, tmp_path, "cluster") as page:
            await page.wait(f"{texts('.role')}.join() === 'leader,learner'")
            await go(page, "keys")
            await says(page, "cannot be browsed on a learner", ".problem")
            await page.click("document.querySelector('.notice a')")
            await page.wait(f"location.port === '{server.client_port}'")
            await says(page, "All 2 members are up", "#state")
            assert await page.value(texts(".notice")) == []


@pytest.fixture
def proxy_port(server: Server, tmp_path) -> Iterator[int]:
    (port,) = free_ports(1)
    (tmp_path / "nginx.conf").write_text(NGINX.format(port=port, url=server.client_url))
    with subprocess.Popen([require("nginx"), "-p", tmp_path, "-c", "nginx.conf", "-e", "stderr"]) as nginx:
        yield port
        nginx.terminate()


@pytest.mark.parametrize("host", ["localhost", "proxy.example"])
async def test_the_dashboard_works_behind_a_reverse_proxy_with_a_path_prefix(
    server: Server, proxy_port: int, tmp_path, monkeypatch: pytest.MonkeyPatch, host: str
) -> None:
    monkeypatch.setattr(browser, "FLAGS", (*browser.FLAGS, "--host-resolver-rules=MAP proxy.example 127.0.0.1"))
    origin = f"http://{host}:{proxy_port}"
    put(server, "key", "first")
    async with dashboard(server, tmp_path, "cluster") as page:
        await says(page, "The member is up", "#state")
        await page.open(f"{origin}/tools/etcd/ui#/keys?key=key")
        if host != "localhost":  # without TLS, the member cannot tell this name from another site
            await says(page, f"--cors={origin}", "#notices")
            server.stop()
            server.command = [*server.command, f"--cors={origin}"]
            server.spawn()
            server.wait_ready()
            await page.send("Page.reload")
        await shows(page, "first")
        put(server, "key", "watched")
        await shows(page, "watched")
        await fill(page, "mine")
        await page.click(SAVE)
        await says(page, "Saved.")
        assert stored(server, "key") == "mine"
        for place, selector, words in (("tasks", ".tree", "nursery"), ("clients", ".found", " client")):
            await go(page, place)
            await says(page, words, selector)
        server.kill()
        await says(page, "ago: HTTP 502 Bad Gateway.", "#notices")
