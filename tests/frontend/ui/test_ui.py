"""The /ui dashboard in a real browser, against three members under load."""

import itertools
import threading
from collections.abc import Iterator

import pytest
import trustme

from tests.frontend.ui.browser import browsing, chromium
from tests.frontend.ui.dashboard import enable_auth, fill, link, log_in, texts
from tests.harness.certificates import issue_for_days
from tests.harness.servers import Server, cluster_of, running
from tests.process.client import Refused, b64, call, everything, put
from trioetcd import __version__
from trioetcd.api import messages as m
from trioetcd.client import blocking

pytestmark = pytest.mark.process
HOSTILE = '<img src=x onerror="document.title=1">'


@pytest.fixture(scope="module")
def cluster(tmp_path_factory) -> Iterator[list[Server]]:
    chromium()  # Skips the tests before any member starts.
    servers = cluster_of("trioetcd", tmp_path_factory.mktemp("ui"), count=3, extra=["--enable-ui", "--bcrypt-cost=4"])
    with running(*servers):
        yield servers


@pytest.fixture
def load(cluster: list[Server]) -> Iterator[None]:
    """Run a writer on each member for the duration of the test."""
    stop = threading.Event()

    def write(server: Server) -> None:
        for number in itertools.count():
            try:
                put(server, f"services/{server.name}/{number % 20:02}", f'{{"port":{8000 + number % 100}}}')
            except OSError, Refused:
                stop.wait(0.1)  # one of them is killed
            if stop.wait(0.01):
                return

    writers = [threading.Thread(target=write, args=(server,)) for server in cluster]
    for writer in writers:
        writer.start()
    yield
    stop.set()
    for writer in writers:
        writer.join()


async def test_the_ui_finds_edits_and_watches_keys_and_shows_a_member_failure(
    cluster: list[Server], load, tmp_path
) -> None:
    server = cluster[0]
    put(server, "config/region", "eu-west")
    put(server, f"config/{HOSTILE}", HOSTILE)
    async with browsing(chromium(), tmp_path) as page:
        await page.look()
        await page.open(f"http://127.0.0.1:{server.client_port}/ui")
        await page.wait("document.querySelector('#state').textContent === 'All 3 members are up'")
        assert await page.value("document.querySelectorAll('.member.leads').length") == 1
        assert await page.value(texts(".member .release")) == [f"trioetcd {__version__}"] * 3

        await page.click("document.querySelector('nav a[href=\"#/keys\"]')")
        await page.click("document.querySelector('#prefix')")
        await page.write("config/")
        await page.press("Enter")
        await page.wait("document.querySelector('.found').textContent === '2 keys'")
        await page.click(
            "[...document.querySelectorAll('.keys a')].find(a => a.textContent.startsWith('config/region'))"
        )
        await page.wait("document.querySelector('#value').value === 'eu-west'")

        await page.click("document.querySelector('#value')")
        await page.write("eu-north\n")
        await page.click("document.querySelector('.key button.main')")
        await page.wait("document.querySelector('.status').textContent === 'Saved.'")
        assert everything(server)[1]["config/region"][0] == "eu-north\n"

        await page.click("document.querySelector('#value')")
        await page.write("half a tho")
        await page.click("document.querySelectorAll('.keys a')[0]")  # unsaved edits are kept
        await page.wait("document.querySelector('.key-name').textContent.includes('img')")
        await page.click("document.querySelectorAll('.keys a')[1]")
        await page.wait("document.querySelector('#value').value === 'half a tho'")
        await page.click("document.querySelector('#value')")
        await page.write("eu-north\n")

        put(cluster[1], "config/region", "us-east")  # another client, through another member
        await page.wait("document.querySelector('#value').value === 'us-east'")
        history = await page.value("[...document.querySelectorAll('.history code')].map(e => e.textContent)")
        assert history == ["us-east", "eu-north\n", "eu-west"]

        await page.click("document.querySelector('nav a[href=\"#/cluster\"]')")
        await page.wait("[...document.querySelectorAll('.plot')].length > 3")
        for name in ("m1", "p99"):
            await page.wait(
                "[...[...document.querySelectorAll('.plot')].find(p => p.textContent.startsWith('Write latency'))"
                f".querySelectorAll('.legend li')].some(li => li.textContent.startsWith({name!r}) && "
                "parseFloat(li.lastChild.textContent) > 0)"
            )
        cluster[2].kill()
        await page.wait("document.querySelector('.member.down h3')?.textContent === 'm3'")
        red, green, blue = await page.value(
            "getComputedStyle(document.querySelector('.member.down .role')).backgroundColor.match(/\\d+/g).map(Number)"
        )
        assert red > 2 * max(green, blue)
        await page.wait("document.querySelector('#state').textContent.startsWith('1 of 3 members down')")
        assert await page.value("document.querySelectorAll('img[src=x]').length") == 0
        assert page.problems == []
    cluster[2].spawn()
    cluster[2].wait_ready()


async def test_the_ui_shows_and_edits_binary_keys_and_values_without_loss(cluster: list[Server], tmp_path) -> None:
    """Keys and values of any bytes are shown, typed and saved without loss."""
    server = cluster[0]
    call(server, "/v3/kv/put", {"key": "YgD/XA==", "value": "AAEN/w=="})  # b"b\0\xff\\", b"\0\1\r\xff"
    async with browsing(chromium(), tmp_path) as page:
        await page.look(width=400, height=800, theme="dark")
        await page.open(f"http://127.0.0.1:{server.client_port}/ui/#/keys")
        await page.click("[...document.querySelectorAll('.keys a')].find(a => a.textContent.startsWith('b00FF'))")
        assert await page.wait("document.querySelector('#value').value") == "00 01 0d ff"
        await fill(page, "00 01 0d fe")
        await page.click("document.querySelector('.key button.main')")
        await page.wait("document.querySelector('.status').textContent === 'Saved.'")
        assert call(server, "/v3/kv/range", {"key": "YgD/XA=="})["kvs"][0]["value"] == "AAEN/g=="
        lost = await page.value("""(async () => {
            const { nameOf, fromName, toHex, parseHex, asText, fromText } = await import("./bytes.js");
            const { addressOf, parseAddress } = await import("./address.js");
            const { keyName } = await import("./names.js");
            const random = (length) => crypto.getRandomValues(new Uint8Array(length));
            const samples = Array.from({ length: 3000 }, (_, n) => random(n % 12));
            samples.push(...["\\\\x41", "a\\\\", "\\u202eabc", "é 漢 😀", "\\ufeffx", " ", "%41+&=?#"].map(fromText));
            return samples.filter((one) => {
                const text = asText(one);
                const address = new URL(addressOf("keys", { key: nameOf(one) }), location).hash;
                const linked = fromName(parseAddress(address)[1].get("key"));
                const shown = keyName(nameOf(one)).textContent;
                const copies = [linked, parseHex(toHex(one)), text === null ? one : fromText(text)];
                return copies.some((copy) => copy.join() !== one.join()) || /[\\p{Cc}\\p{Cs}\\p{Bidi_C}]/u.test(shown);
            }).length;
        })()""")
        assert lost == 0
        assert page.problems == []


async def test_the_key_browser_shows_folder_key_counts_paginates_and_updates_live(
    cluster: list[Server], tmp_path
) -> None:
    server = cluster[0]
    keys = [f"/f/{folder}/{number:03}" for folder, size in (("a", 450), ("b", 2), ("c", 300)) for number in range(size)]
    for start in range(0, len(keys), 100):
        call(server, "/v3/kv/txn", {"success": [{"request_put": {"key": b64(key)}} for key in keys[start:][:100]]})
    put(server, "/f/a0", "next")  # the first key after the folder
    async with browsing(chromium(), tmp_path) as page:
        await page.look()
        await page.open(f"{server.client_url}/ui/#/keys")
        await page.click(link("/f/753 keys"))
        await page.wait(f"{texts('.keys a')}.join() === '/f/a/450 keys,/f/a0nextv1,/f/b/2 keys,/f/c/300 keys'")
        call(server, "/v3/kv/deleterange", {"key": b64("/f/a/400"), "range_end": b64("/f/c")})
        put(server, "/f/c/000", "updated")
        put(server, "/f/d/e/f", "created")
        await page.wait(f"{texts('.keys a')}.join() === '/f/a/400 keys,/f/c/300 keys,/f/d/1 key'")
        await page.click(link("/f/c/300"))
        await page.wait(f"{texts('.found')}[0] === '300 keys, showing the first 200 rows'")
        await page.click(link("Show more"))
        await page.wait(f"{texts('.keys a')}.length === 300")
        await page.click("document.querySelectorAll('.path a')[1]")
        await page.wait(f"{texts('.keys a')}.length === 3")
        assert page.problems == []


async def test_the_key_browser_searches_within_a_prefix_and_previews_values(cluster: list[Server], tmp_path) -> None:
    server = cluster[0]
    keys = [f"/s/filler/{number:04}" for number in range(5100)]  # more than one batch
    for start in range(0, len(keys), 100):
        call(server, "/v3/kv/txn", {"success": [{"request_put": {"key": b64(key)}} for key in keys[start:][:100]]})
    for key, value in (("/s/a-web", "1"), ("/s/z/deep/WEB", HOSTILE), ("/s/other", "web"), ("/t/web", "outside")):
        put(server, key, value)
    async with browsing(chromium(), tmp_path) as page:
        await page.look()
        await page.open(f"{server.client_url}/ui/#/keys?prefix=/s/")
        await page.wait(f"{texts('.preview')}.join() === '1,,web,'")
        await page.click("document.querySelector('#search')")
        await page.write("Web")
        await page.press("Enter")
        await page.wait(f"{texts('.keys .name')}.join() === '/s/a-web,/s/z/deep/WEB'")
        await page.wait(f"{texts('.preview')}[1] === {HOSTILE!r}")
        put(server, "/s/unrelated", "3")
        put(server, "/s/a-web", "2")
        put(server, "/s/b/web", "x" * 1000)
        await page.wait(f"{texts('.preview')}.slice(0, 2).join() === '2,{'x' * 120}'")
        await page.click(link("/s/a-web"))
        await page.wait("document.querySelector('#value').value === '2'")
        assert await page.value(texts(".found")) == ["3 matching keys"]
        await page.click("document.querySelector('#search')")
        await page.write("filler")
        await page.press("Enter")
        await page.wait(f"{texts('.found')}[0] === 'The first 200 matching keys'")
        await page.click(link("Show more"))
        await page.wait(f"{texts('.keys a')}.length === 400")
        assert page.problems == []


async def test_pretty_printing_json_changes_only_whitespace(cluster: list[Server], tmp_path) -> None:
    server, editor = cluster[0], "document.querySelector('#value')"
    original = r'{"id": 12345678901234567890, "2": [1.0, {}], "1": "a, \"b\": {"}'
    formatted = '{\n  "id": 12345678901234567890,\n  "2": [\n    1.0,\n    {}\n  ],\n  "1": "a, \\"b\\": {"\n}'
    put(server, "json", original)

    async with browsing(chromium(), tmp_path) as page:
        await page.look()
        await page.open(f"{server.client_url}/ui/#/keys?prefix=json&key=json")
        assert await page.wait(f"!{editor}.readOnly && {editor}.value") == original
        for name, shown in (("json", formatted), ("text", original)):
            await page.click(f"document.querySelector('input[value={name}]')")
            assert await page.value(f"[{editor}.value, {editor}.readOnly]") == [shown, name == "json"]
            assert await page.value("document.querySelector('.key button.main').disabled")
        compact = r'{"id":12345678901234567890,"2":[1.0,{}],"1":"a, \"b\": {"}'
        for action, expected in (("Indent JSON", formatted), ("Compact JSON", compact)):
            await page.click(link(action))
            await page.click("document.querySelector('.key button.main')")
            await page.wait("document.querySelector('.status').textContent === 'Saved.'")
            assert call(server, "/v3/kv/range", {"key": b64("json")})["kvs"][0]["value"] == b64(expected)
        assert page.problems == []


async def test_the_ui_shows_a_diff_between_versions_of_a_key(cluster: list[Server], tmp_path) -> None:
    server = cluster[0]
    for key in ("flags/dark-mode", "flags/new-cart", "locks/deploy", "region", "routes/api", "routes/web", "version"):
        put(server, f"shop/{key}", {"region": "eu-west", "version": "2.4.1"}.get(key, "1"))
    for version, replicas in ((7, 2), (7, 3), (8, 5)):
        put(server, "shop/checkout", f'{{"name":"checkout","version":{version},"port":8080,"replicas":{replicas}}}')
    async with browsing(chromium(), tmp_path) as page:
        await page.look(height=760)
        await page.open(f"{server.client_url}/ui/#/keys?prefix=shop/&key=shop/checkout")
        await page.wait("document.querySelectorAll('.history li').length === 3")
        await page.wait(link("Delete"))  # the buttons move the history down
        await page.click(link("Diff"))
        await page.wait("document.querySelector('.diff')")
        changed = await page.value(texts("ins, del"))
        assert changed == ['- "version":7,', '+ "version":8,', '- "replicas":3}', '+ "replicas":5}']
        assert await page.value("""import("./diff.js").then(({ diffLines }) => {
            const samples = Array.from({ length: 64 }, (_, n) => [...n.toString(2).slice(1)]);
            samples.push(Array(3000).fill("x"), Array(3000).fill("y"));
            const without = (lines, sign) => lines.filter((line) => line[0] !== sign).map((line) => line[1]).join();
            return samples.every((a) => samples.every((b) =>
                without(diffLines(a, b), "+") === a.join() && without(diffLines(a, b), "-") === b.join()));
        })""")
        assert page.problems == []


async def test_leases_link_to_their_keys(cluster: list[Server], tmp_path) -> None:
    server, lease = cluster[0], str(0x694D7A1B2C3D4E5F)
    call(server, "/v3/lease/grant", {"ID": lease, "TTL": "600"})
    call(server, "/v3/kv/put", {"key": b64(f"leased/{HOSTILE}"), "lease": lease})
    async with browsing(chromium(), tmp_path) as page:
        await page.look()
        await page.open(f"{server.client_url}/ui/#/leases")
        await page.click(link("694d7a1b2c3d4e5f"))
        await page.wait(f"{texts('.side .found')}[0].endsWith('left of 10 min, 1 key')")
        await page.click(link(f"leased/{HOSTILE}"))
        await page.click("document.querySelector('.facts a[href]')")
        call(server, "/v3/lease/revoke", {"ID": lease})
        await page.wait(f"{texts('.found')}.join() === '0 leases,expired or revoked, 0 keys'")
        assert page.problems == []


async def test_the_ui_shows_alarms_and_the_trio_task_tree(cluster: list[Server], tmp_path) -> None:
    server = cluster[0]
    async with browsing(chromium(), tmp_path) as page:
        await page.look()
        await page.open(f"http://127.0.0.1:{server.client_port}/ui/#/tasks")
        await page.wait("document.querySelector('.nursery + ul .nursery + ul .nursery + ul .nursery')")
        nurseries = "[...document.querySelectorAll('.nursery')].map((one) => one.textContent)"
        assert await page.value(nurseries) == [
            "consensus nursery",
            "peers nursery",
            "background nursery",
            "clients nursery",
        ]
        await page.click("document.querySelector('#task-filter')")
        await page.write("RaftDriver")
        assert (
            await page.wait("document.querySelector('.tree li li li .name')?.textContent")
            == "node.consensus.driver.RaftDriver.run"
        )
        assert await page.value(nurseries) == ["consensus nursery"]
        alarm = {"memberID": "1", "alarm": "NOSPACE"}
        call(server, "/v3/maintenance/alarm", {**alarm, "action": "ACTIVATE"})
        await page.wait("document.querySelector('#notices').textContent.startsWith('The database is full')")
        call(server, "/v3/maintenance/alarm", {**alarm, "action": "DEACTIVATE"})
        await page.wait("document.querySelector('#notices').textContent === ''")
        assert page.problems == []


async def test_an_open_key_shows_the_changes_made_while_it_was_not_watched(cluster: list[Server], tmp_path) -> None:
    server = cluster[0]
    put(server, "unwatched", "old")
    async with browsing(chromium(), tmp_path) as page:
        await page.look()
        await page.open(f"http://127.0.0.1:{server.client_port}/ui/#/keys?key=unwatched")
        await page.wait("document.querySelector('#value').value === 'old'")
        await page.click(link("Cluster"))
        await page.wait("document.querySelector('.members')")
        put(server, "unwatched", "new")
        await page.value("history.back()")
        await page.wait("document.querySelector('#value').value === 'new'")
        assert page.problems == []


@pytest.fixture
def secured(tmp_path) -> Iterator[list[Server]]:
    chromium()
    servers = cluster_of("trioetcd", tmp_path, count=2, extra=["--enable-ui", "--bcrypt-cost=4"])
    with running(*servers):
        put(servers[0], "secret", "hidden")
        enable_auth(servers[0])
        yield servers


async def test_only_root_sees_the_clients_and_their_names_stay_text(secured: list[Server], tmp_path) -> None:
    server = secured[0]
    with blocking.connect(server.client_url, credentials=("root", "r")) as root:
        root.call(m.AuthUserAddRequest(name=HOSTILE, password="h"))
    with blocking.connect(server.client_url, credentials=(HOSTILE, "h")) as hostile:
        hostile.status()
        async with browsing(chromium(), tmp_path / "profile") as page:
            await page.look()
            await page.open(f"http://127.0.0.1:{server.client_port}/ui/#/clients")
            await log_in(page, "root", "r")
            await page.wait(f"{texts('.clients td:first-child')}.some((name) => name.startsWith('<img'))")
            assert HOSTILE in await page.value(texts(".clients td:first-child"))
            await page.click("document.querySelector('#logout')")
            await log_in(page, "ann", "a")
            await page.wait("document.querySelector('.clients .found').textContent.includes('root role')")
            assert await page.value(texts(".clients td")) == []


async def test_a_user_sees_nothing_that_the_previous_user_had_open(secured: list[Server], tmp_path) -> None:
    async with browsing(chromium(), tmp_path / "profile") as page:
        await page.look()
        await page.open(f"http://127.0.0.1:{secured[0].client_port}/ui/#/keys?key=secret")
        await log_in(page, "root", "r")
        await page.wait("document.querySelector('#value').value === 'hidden'")
        await page.click("document.querySelector('#logout')")
        await log_in(page, "ann", "a")
        await page.value("location.hash = '#/keys?key=secret'")
        await page.wait("document.querySelector('.status').textContent.includes('do not have permission')")
        assert "hidden" not in await page.value("document.querySelector('#value').value + document.body.innerText")


async def test_a_page_loaded_without_quorum_allows_edits_once_it_returns(secured: list[Server], tmp_path) -> None:
    async with browsing(chromium(), tmp_path / "profile") as page:
        await page.look()
        await page.open(f"http://127.0.0.1:{secured[0].client_port}/ui/#/keys?key=secret")
        await log_in(page, "root", "r")
        secured[1].kill()
        await page.send("Page.reload")
        requests = "performance.getEntriesByType('resource').filter((one) => one.name.endsWith('user/get'))"
        await page.wait(f"{requests}.some((one) => one.responseStatus >= 400)")
        secured[1].spawn()
        await page.wait("document.querySelector('#value').value === 'hidden'")
        await page.wait("!document.querySelector('#value').readOnly")


async def test_a_user_can_log_in_and_cannot_edit_read_only_keys(cluster: list[Server], tmp_path) -> None:
    server = cluster[0]
    put(server, "app/name", "shop")
    put(server, "secret", "no")
    enable_auth(server)
    async with browsing(chromium(), tmp_path) as page:
        await page.look()
        await page.open(f"http://127.0.0.1:{server.client_port}/ui/#/keys")
        await page.click("document.querySelector('#user')")
        await page.write("ann")
        await page.press("Tab")
        await page.write("wrong")
        await page.press("Enter")
        await page.wait("document.querySelector('.failure').textContent.includes('password is wrong')")
        await page.write("a")
        await page.press("Enter")
        await page.click("[...document.querySelectorAll('.keys a')].find(a => a.textContent.startsWith('app/name'))")
        await page.wait("document.querySelector('#value').value === 'shop'")
        assert await page.value("document.querySelector('#value').readOnly")
        assert await page.value("document.querySelector('.key button.main').hidden")
        await page.click("document.querySelector('#logout')")
        await page.wait("document.querySelector('#password')")


async def test_the_ui_warns_about_a_certificate_that_expires_soon(tmp_path) -> None:
    executable = chromium()
    certificate, key = issue_for_days(trustme.CA(), tmp_path / "peer", name=HOSTILE, days=(-300, 10.6))
    (server,) = cluster_of("trioetcd", tmp_path, count=1, extra=["--enable-ui"])
    server.command = [*server.command, f"--peer-cert-file={certificate}", f"--peer-key-file={key}"]
    with running(server):
        async with browsing(executable, tmp_path / "profile") as page:
            await page.look()
            await page.open(f"http://127.0.0.1:{server.client_port}/ui")
            text = await page.wait("document.querySelector('.notice.warn')?.textContent")
            assert text == f"The certificate “{HOSTILE}” in {certificate} on m1 expires in 10 d 14 h. Renew it."
            assert "Certificates10 d left" in await page.value("document.querySelector('.member').textContent")
