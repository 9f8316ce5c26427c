"""What the dashboard shows after members fail, and how it fits a phone."""

import json
from collections.abc import Iterator

import pytest

from tests.frontend.ui.browser import Page, browsing, chromium
from tests.harness.servers import Server, cluster_of, running
from tests.process.client import call, put

pytestmark = pytest.mark.process
PHONE_PIXELS = 390

REPLAY = """(async (steps) => {
    const { ClusterView, summary } = await import("./cluster.js");
    const [view, now] = [new ClusterView(), Date.now];
    const texts = (element, selector) => [...element.querySelectorAll(selector)].map((one) => one.textContent);
    const shown = steps.map(([seconds, cluster]) => {
        Date.now = () => view.plots.behind.began + 1000 * seconds;
        view.update(cluster);
        return {
            round_trips: texts(view.plots.round_trip_ms.element, ".legend li"),
            lags: texts(view.plots.behind.element, ".legend li"),
            summary: summary(cluster),
            latencies: ["write_ms", "sync_ms"].map((name) => ({
                legend: texts(view.plots[name].element, ".legend b"),
                isDrawn: [...view.plots[name].element.querySelectorAll(".line")].some((one) => one.getTotalLength()),
            })),
            quota: [texts(view.element, ".disk")[0], view.element.querySelector(".meter span").className],
            levels: texts(view.plots.behind.element, ".levels span"),
            health: texts(view.element, ".health").map((text) => text.split(/[,:]| for/)[0]),
        };
    });
    Date.now = now;
    return shown;
})(%s)"""
OVERVIEW = "fetch('overview').then((r) => r.json()).then((all) => all.members[0].overview)"
NONE = "\N{EN DASH}"


@pytest.fixture
def cluster(tmp_path) -> Iterator[list[Server]]:
    chromium()  # Skips the test before any member starts.
    servers = cluster_of("trioetcd", tmp_path, count=3, extra=["--enable-ui"])
    with running(*servers):
        yield servers


async def open_dashboard(page: Page, server: Server) -> None:
    await page.open(f"{server.client_url}/ui/")
    await page.wait("document.querySelector('#state').textContent === 'All 3 members are up'")


def step(real: dict, seconds: int, *, leader: str | None, behind: dict, probes: int, down: str = "") -> list:
    """Return a time and an overview of the members a, b and c. Each has probed the others in 2 ms."""
    overview = real | {
        "clock_seconds": seconds,
        "leader": leader,
        "commit_index": 5000,
        "round_trips": {name: {"count": probes, "sum_seconds": 0.002 * probes} for name in "abc"},
    }
    members = []
    for name in "abc":
        own = overview | {"id": name, "behind": behind if name == leader else {}}
        own["round_trips"] = {peer: trips for peer, trips in overview["round_trips"].items() if peer != name}
        state = {"error": "refused"} if name in down else {"overview": own}
        members.append({"id": name, "name": name, "client_urls": [], **state})
    return [seconds, {"id": "b", "members": members, "alarms": []}]


async def test_no_figure_is_shown_where_none_is_known(cluster: list[Server], tmp_path) -> None:
    async with browsing(chromium(), tmp_path / "profile") as page:
        await open_dashboard(page, cluster[0])
        real = await page.value(OVERVIEW)
        in_sync = dict.fromkeys("abc", 0)
        steps = [
            step(real, 1, leader="a", behind=in_sync, probes=1),
            step(real, 2, leader="a", behind=in_sync, probes=2),
            step(real, 3, leader="a", behind=in_sync | {"c": 5}, probes=2),
            step(real, 4, leader="a", behind={}, probes=2, down="a"),
            step(real, 5, leader="b", behind={"b": 0}, probes=2, down="a"),
            step(real, 6, leader="b", behind={"b": 0, "c": 0}, probes=3, down="a"),
            step(real, 17, leader="b", behind=in_sync | {"a": 7}, probes=3, down="a"),
        ]
        *_, healthy, electing, elected, probed, unprobed = await page.value(REPLAY % json.dumps(steps))

        figures = "[...document.querySelectorAll('.legend b')]"
        await page.wait(f"{figures}.some((one) => one.textContent !== '{NONE}')")
        cluster[0].kill()  # it serves the page
        await page.wait(f"{figures}.every((one) => one.textContent === '{NONE}')")
    assert (healthy["round_trips"], healthy["lags"]) == (["b 2.00", "c 2.00"], ["a 0", "b 0", "c 5"])
    assert healthy["levels"] == ["6", "3", "0"]
    assert electing["health"] == ["Unreachable", "No leader", "No leader"]
    assert elected["health"] == ["Unreachable", "Healthy", "Lag unknown"]
    for shown in (electing, elected, unprobed):
        assert shown["round_trips"] == [f"b {NONE}", f"c {NONE}"]
    assert (probed["round_trips"], probed["lags"]) == ([f"b {NONE}", "c 2.00"], [f"a {NONE}", "b 0", "c 0"])
    assert unprobed["lags"][0] == "a 7"


async def test_a_quorum_is_not_called_intact_while_the_leader_has_yet_to_step_down(cluster, tmp_path) -> None:
    async with browsing(chromium(), tmp_path / "profile") as page:
        await open_dashboard(page, cluster[0])
        real = await page.value(OVERVIEW)
        steps = [
            step(real, at, leader=leader, behind={}, probes=1, down=down)
            for at, (leader, down) in enumerate((("b", "a"), ("b", "ac"), (None, "ac")))
        ]
        shown = await page.value(REPLAY % json.dumps(steps))
    assert [one["summary"] for one in shown] == [
        ["warn", "1 of 3 members down, quorum intact"],
        ["bad", "2 of 3 members down, quorum in doubt"],
        ["bad", "No quorum: 1 of 3 members is up"],
    ]
    assert [one["health"][1] for one in shown] == ["Healthy", "Quorum in doubt", "No leader"]


async def test_rare_writes_appear_in_the_latency_plots(cluster: list[Server], tmp_path) -> None:
    def after(writes: int) -> dict:
        totals = real["durations"]["write"] | {"count": writes, "buckets": [0, writes]}
        return real | {"durations": {"write": totals, "log_sync": totals}}

    async with browsing(chromium(), tmp_path / "profile") as page:
        await open_dashboard(page, cluster[0])
        real = await page.value(OVERVIEW)
        steps = [step(after(min(at // 4, 3)), at, leader="a", behind={}, probes=1) for at in range(24)]
        shown = await page.value(REPLAY % json.dumps(steps))
    for at in range(5, 23):
        assert all(plot["isDrawn"] and NONE not in plot["legend"] for plot in shown[at]["latencies"]), at
    assert all(set(plot["legend"]) == {NONE} for plot in shown[23]["latencies"])  # 11 s after the last write


async def test_a_card_shows_the_quota_that_fills_first(cluster: list[Server], tmp_path) -> None:
    def used(memory_mib: int, quota_mib: int) -> dict:
        memory = {"memory_charged_bytes": memory_mib << 20, "memory_quota_bytes": quota_mib << 20}
        return real | memory | {"database_in_use_bytes": 200 << 20, "quota_bytes": 1000 << 20}

    async with browsing(chromium(), tmp_path / "profile") as page:
        await open_dashboard(page, cluster[0])
        real = await page.value(OVERVIEW)
        overviews = [used(100, 0), used(100, 1000), used(178, 200), used(182, 200), used(192, 200)]
        steps = [step(one, at, leader="a", behind={}, probes=1) for at, one in enumerate(overviews)]
        shown = await page.value(REPLAY % json.dumps(steps))
    assert [one["quota"] for one in shown] == [
        *[["Database: 200 MiB of 1000 MiB, 20.0%", ""]] * 2,
        ["Memory: 178 MiB of 200 MiB, 89.0%", ""],
        ["Memory: 182 MiB of 200 MiB, 91.0%", "warn"],
        ["Memory: 192 MiB of 200 MiB, 96.0%", "bad"],
    ]


async def test_a_phone_shows_the_members_and_explains_a_lost_quorum(cluster: list[Server], tmp_path) -> None:
    server = cluster[0]
    put(server, "long/" + "x" * 200, "y" * 200)
    members = {one["name"]: int(one["ID"]) for one in call(server, "/v3/cluster/member/list", {})["members"]}
    async with browsing(chromium(), tmp_path / "profile") as page:
        await page.look(width=PHONE_PIXELS, height=844)
        await open_dashboard(page, server)
        for view, ready in (
            ("keys?prefix=long/", ".keys a"),
            ("keys?key=long/" + "x" * 200, ".history li"),
            ("leases", ".side"),
            ("clients", ".clients"),
            ("tasks", ".task"),
            ("cluster", ".member"),
        ):
            await page.value(f"location.hash = '#/{view}'")
            await page.wait(f"document.querySelector({ready!r})")
            assert await page.value("document.documentElement.scrollWidth") == PHONE_PIXELS, view

        for other in cluster[1:]:
            other.kill()
        await page.wait("document.querySelector('#notices').textContent.includes('needs 2 of the 3 voting members')")
        cards = await page.value("[...document.querySelectorAll('.member')].map((one) => one.textContent)")
        for one, card in zip(cluster, cards, strict=True):
            assert f"{members[one.name]:x} 127.0.0.1:{one.client_port}" in card
        await page.wait(f"document.querySelector('.down .health').textContent.includes(':{cluster[1].peer_port}: ')")
        assert await page.value("document.documentElement.scrollWidth") == PHONE_PIXELS

        await page.value("location.hash = '#/keys'")
        await page.wait("document.querySelector('.problem').textContent.includes('cannot be read without a quorum')")
        cluster[1].spawn()
        await page.wait("document.querySelector('.found').textContent === '1 key'")
        await page.wait("!document.querySelector('#notices').textContent")
