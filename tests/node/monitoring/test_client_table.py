"""What the operator sees of the clients, and what others do not."""

import json

import trio
from prometheus_client.parser import text_string_to_metric_families

from tests.node.auth.auth_calls import log_in, set_up
from tests.node.limits.limited import limited
from trioetcd.api import messages as m
from trioetcd.cli.ctl.top import _client_lines
from trioetcd.net.http11 import ClientConnection
from trioetcd.node.monitoring import client_table


async def test_the_table_shows_each_clients_load_with_the_busiest_first(autojump_clock, tmp_path):
    async with limited(tmp_path, "addresses: {local: {blocked: true}, 10.0.0.0/8: {watchers: 9}}") as world:
        busy, quiet, blocked = [await world.connect("grpc", host) for host in ("10.0.0.1", "::1", "")]
        await quiet.watch()
        await busy.put(bytes(1000))

        async def load():
            await trio.sleep(0.1)
            for _ in range(20):
                await busy.call(m.RangeRequest(key=b"a"))
            await busy.put(bytes(5000))
            await blocked.put()

        world.nursery.start_soon(load)
        first, second, third, own = json.loads((await world.get("/clients")).body)["clients"]
        assert 5000 < first.pop("received_bytes_per_second") < 5200
        assert 20_000 < first.pop("sent_bytes_per_second") < 22_000
        assert first == {
            "client": "10.0.0.1",
            "kind": "address",
            "calls_per_second": 21,
            "waiting": 0,
            "refusals_per_second": 0,
            "watchers": 0,
            "connections": 1,
            "busiest_rpc": "Range",
            "limit": "limited",
        }
        assert (second["client"], second["refusals_per_second"], second["limit"]) == ("local", 1, "blocked")
        assert (third["client"], third["watchers"], third["limit"], own["client"]) == ("::1", 1, "", "10.9.9.9")


async def test_a_users_row_names_the_host_that_floods_even_if_it_reconnects_for_each_call(autojump_clock, tmp_path):
    async with limited(tmp_path) as world:
        await set_up(world.member)
        alice, root = await log_in(world.member, "alice", "apw"), await log_in(world.member, "root", "rpw")
        read = m.RangeRequest(key=b"a")
        quiet = [await world.connect("grpc", f"10.0.0.{number}", alice) for number in (1, 1, 2, 3, 4, 5, 6)]
        for caller in quiet:
            await caller.call(read)

        async def load():
            await trio.sleep(0.1)
            await quiet[-1].call(read)
            for _ in range(7):
                caller = await world.connect("json", "10.0.0.99", alice)
                await caller.call(read)
                await caller.close()

        world.nursery.start_soon(load)
        table = json.loads((await world.get("/clients", (b"Authorization", root.encode()))).body)
        (row,) = (row for row in table["clients"] if row["client"] == "alice")
        hosts = [("10.0.0.99", 7, 0), ("10.0.0.6", 1, 1), ("10.0.0.1", 0, 2), ("10.0.0.2", 0, 1), ("10.0.0.3", 0, 1)]
        assert ([tuple(one.values()) for one in row["hosts"]], row["host_count"]) == (hosts, 7)
        assert " 10.0.0.99 (7/s) 10.0.0.6 (1/s) +5 " in _client_lines([table | {"errors": []}], is_live=False)[1]
        for caller in quiet:
            await caller.close()
        assert (world.client("alice").hosts, world.member.parts.clients.host_calls) == ({}, None)


async def test_the_table_has_only_the_busiest_of_many_clients(autojump_clock, tmp_path):
    async with limited(tmp_path) as world:
        flows = [world.member.parts.clients.open_flow(f"2001:db8::{number}") for number in range(1000)]
        await (await world.connect("grpc")).watch()
        table = json.loads((await world.get("/clients")).body)
        assert (len(table["clients"]), table["count"]) == (client_table.ROWS_MAX, len(flows) + 2)
        assert table["clients"][0]["client"] == "10.0.0.1"


async def test_many_small_callers_do_not_hide_the_heaviest_client_of_each_kind(autojump_clock, tmp_path):
    async with limited(tmp_path, "addresses: {10.0.0.3: {calls-per-second: 0.1}}") as world:
        watcher, lister, slowed = [await world.connect("grpc", f"10.0.0.{number}") for number in (1, 2, 3)]
        await watcher.watch()
        await lister.put(bytes(10_000))
        for _ in range(4):
            await slowed.stream(m.RangeRequest(key=b"b"), is_last=True)
        small = [world.member.parts.clients.open_flow(f"2001:db8::{number}").client for number in range(300)]

        async def load():
            await trio.sleep(0.1)
            await lister.call(m.RangeRequest(key=b"a"))
            for client in small:
                client.calls["Range"] += 5
                client.sent_bytes += 100

        world.nursery.start_soon(load)
        rows = {row["client"]: row for row in json.loads((await world.get("/clients")).body)["clients"]}
        assert {"10.0.0.1", "10.0.0.2", "10.0.0.3"} <= rows.keys()
        assert (len(rows), rows["10.0.0.3"]["waiting"]) == (client_table.ROWS_MAX, 3)


async def test_only_root_sees_clients_that_the_file_does_not_name(autojump_clock, tmp_path):
    text = 'default: {watchers: 5}\nusers: {"a\\"\\n}": {}}\naddresses: {10.0.0.0/24: {blocked: true}}'
    async with limited(tmp_path, text, enable_ui=True) as world:
        await set_up(world.member)
        alice, root = await log_in(world.member, "alice", "apw"), await log_in(world.member, "root", "rpw")
        await (await world.connect("grpc", token=alice)).watch()
        await (await world.connect("grpc", "10.0.0.77")).put()
        callers = ([], [(b"Authorization", alice.encode())], [(b"Authorization", root.encode())])
        pages = [await world.get("/clients", *headers) for headers in callers]
        assert [(page.status, b"alice" in page.body) for page in pages] == [(400, False), (403, False), (200, True)]

        peer = await world.cluster.network.host("client").dial(str(world.member.config.listen_peer_urls[0]))
        others = [await ClientConnection(peer, host="a").request("GET", "/members/overview")]
        paths = ("/ui/overview", "/debug/vars", "/debug/tasks", "/debug/tasks?json", "/metrics")
        others += [await world.get(path, *callers[2]) for path in paths]
        for page in others:
            assert (page.status, b"alice" in page.body, b"10.0.0.77" in page.body) == (200, False, False)
        samples = {
            (sample.name.split("_")[2], *sample.labels.values()): sample.value
            for family in text_string_to_metric_families(others[-1].body.decode())
            for sample in family.samples
            if sample.name.startswith("trioetcd_client_")
        }
        assert samples == {
            ("limits",): 1,
            ("calls", "default", ""): 1,
            ("calls", "user", 'a"\n}'): 0,
            ("calls", "address", "10.0.0.0/24"): 1,
            ("refusals", "default", ""): 0,
            ("refusals", "user", 'a"\n}'): 0,
            ("refusals", "address", "10.0.0.0/24"): 1,
        }
