"""The dashboard shows what is true, and old data looks old."""

import signal
from collections.abc import Iterator

import pytest

from tests.frontend.ui import browser
from tests.frontend.ui.browser import chromium
from tests.frontend.ui.dashboard import SAVE, VALUE, dashboard, fill, go, link, lists, says, shows, stored, texts
from tests.frontend.ui.nginx import nginx
from tests.harness.servers import Server, cluster_of, lone_member, running
from tests.process.client import b64, call, put

pytestmark = pytest.mark.process
FAST_TIMEOUTS = "{ const real = setTimeout; setTimeout = (run, ms) => real(run, ms > 10_000 ? ms / 10 : ms) }"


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


async def test_a_card_shows_how_far_back_the_history_reaches(server: Server, tmp_path) -> None:
    seconds = (
        "Number(document.querySelector('.member dl').innerText.match(/History reaches back\\s+at least (\\d+) s/)?.[1])"
    )
    async with dashboard(server, tmp_path, "cluster") as page:
        await page.wait(f"{seconds} >= 5")
        put(server, "key", "first")
        call(server, "/v3/kv/compaction", {"revision": 2})
        await page.wait(f"{seconds} < 5")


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
        await page.value("faults['v3/watch'] = 'mute'")
        put(server, "key", "second")
        await page.wait(f"""sent.some((one) => one.includes('watch') && one.includes('"{b64("key")}"'))""")
        await page.value("faults = {}")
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


async def test_a_stale_page_dims_a_draft_once(server: Server, tmp_path) -> None:
    put(server, "key", "first")
    async with dashboard(server, tmp_path, "keys?key=key") as page:
        await fill(page, "draft")
        server.kill()
        await page.wait("document.querySelector('.stale .key.outdated') && document.querySelector('.keys.outdated')")
        for element in ("#value", ".keys"):
            around = f"[...document.querySelectorAll('{element}, :has({element})')]"
            assert await page.value(f"{around}.filter((one) => getComputedStyle(one).opacity < 1).length") == 1


@pytest.mark.parametrize(
    ("search", "found"), [("", "250 keys, showing the first 200 rows"), ("n", "The first 200 matching keys")]
)
async def test_later_keys_take_the_place_of_deleted_ones(server: Server, tmp_path, search: str, found: str) -> None:
    keys = [f"f/n{number:03}" for number in range(500)]
    for start in range(0, len(keys), 100):
        call(server, "/v3/kv/txn", {"success": [{"request_put": {"key": b64(key)}} for key in keys[start:][:100]]})
    async with dashboard(server, tmp_path, f"keys?prefix=f/&search={search}") as page:
        await lists(page, keys[:200])
        call(server, "/v3/kv/deleterange", {"key": b64("f/"), "range_end": b64("f/n250")})
        await lists(page, keys[250:450])
        assert await page.value(texts(".found")) == [found]
        if not search:
            call(server, "/v3/kv/deleterange", {"key": b64("f/n440"), "range_end": b64("f0")})
            await page.wait(f"{texts('.found')}[0] === '190 keys' && !{link('Show more')}")


async def test_a_page_continues_after_its_revision_was_compacted(server: Server, tmp_path) -> None:
    put(server, "key", "first")
    async with dashboard(server, tmp_path, "keys?key=key") as page:
        await shows(page, "first")
        await page.value("faults['ui/overview'] = 'hold'")
        await page.wait("held.length")
        revisions = [put(server, key, "second") for key in ("key", "other")]
        call(server, "/v3/kv/compaction", {"revision": revisions[1]})
        await page.value("faults = {}; held.pop()()")
        await shows(page, "second")
        await lists(page, ["key", "other"])


async def test_every_address_shows_a_view_or_says_that_there_is_none(server: Server, tmp_path) -> None:
    put(server, "why?", "because")
    async with dashboard(server, tmp_path, "constructor") as page:
        await says(page, "There is no view", "main")
        for place, words in (
            *((name, "There is no view") for name in ("__proto__", "toString", "nothing", "keys/a", "%", "/")),
            ("keys?key=why?", "Version 1"),
            ("keys?prefix=%&search=%ff%&&=&__proto__", "0 matching keys"),
            ("keys?from=z&to=a", "1 key"),
            ("keys?prefix=%0a/%00/%ff&key=%00", "does not exist"),
            ("leases?id=%ff", "hexadecimal digits"),
            ("leases?id=ffffffffffffffff", "expired or revoked"),
            ("", "up for"),
        ):
            await go(page, "tasks")
            await go(page, place)
            await says(page, words, "main")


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
    with nginx(server, tmp_path) as port:
        yield port


@pytest.mark.parametrize("host", ["localhost", "proxy.internal", "proxy.example"])
async def test_the_dashboard_works_behind_a_reverse_proxy_with_a_path_prefix(
    server: Server, proxy_port: int, tmp_path, monkeypatch: pytest.MonkeyPatch, host: str
) -> None:
    monkeypatch.setattr(browser, "FLAGS", (*browser.FLAGS, "--host-resolver-rules=MAP proxy.* 127.0.0.1"))
    origin = f"http://{host}:{proxy_port}"
    put(server, "key", "first")
    async with dashboard(server, tmp_path, "cluster") as page:
        await says(page, "The member is up", "#state")
        await page.open(f"{origin}/tools/etcd/ui#/keys?key=key")
        if host == "proxy.example":  # without TLS, the member cannot tell this name from another site
            await says(page, f"--cors={origin}", ".problem")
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
