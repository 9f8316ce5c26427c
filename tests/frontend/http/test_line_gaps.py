"""The times at which a JSON watch's lines are written. A proxy joins those that arrive together."""

import json
from contextlib import aclosing
from itertools import pairwise

import pytest
import trio

from trioetcd.client.blocks import background
from trioetcd.frontend.http import line_gaps
from trioetcd.frontend.http.line_gaps import GapBudget, LineGaps
from trioetcd.net.http11 import ClientConnection
from trioetcd.testing.cluster import MemoryCluster


def intervals_ms(times):
    return [round(1000 * (later - earlier), 3) for earlier, later in pairwise(times)]


async def watch(cluster, start_revision=0, headers=(), *, task_status):
    """Watch all keys, and record each line with its time. The network has no latency."""
    body = json.dumps({"create_request": {"key": "AA==", "range_end": "AA==", "start_revision": start_revision}})
    stream = await cluster.network.host("client").dial(cluster.members[0].client_url)
    async with (
        aclosing(ClientConnection(stream, host="member")) as connection,
        connection.stream("POST", "/v3/watch", headers, body=body.encode()) as exchange,
    ):
        await exchange.receive_head()
        task_status.started(lines := [])
        while chunk := await exchange.receive_some():
            lines.append((trio.current_time(), json.loads(chunk)))


@pytest.mark.parametrize(("budget", "expected"), [(500, [[2], [2]]), (1, [[0], [2]])])
async def test_leases_that_expire_together_are_written_apart_within_one_budget(
    autojump_clock, monkeypatch, budget, expected
):
    monkeypatch.setattr(line_gaps, "_GAPS_PER_SECOND", budget)
    async with MemoryCluster(1) as cluster, background() as tasks:
        for key in "ab":
            await cluster.client.put(key, lease=await cluster.client.lease_grant(2))
        watchers = [await tasks.start(watch, cluster) for _ in range(2)]
        await trio.sleep(4)
    assert sorted(intervals_ms(at for at, _ in lines[1:]) for lines in watchers) == expected
    for lines in watchers:
        assert [line["result"]["header"]["revision"] for _, line in lines] == ["3", "4", "5"]


async def test_a_replay_is_written_apart_from_the_confirmation(autojump_clock):
    async with MemoryCluster(1) as cluster, background() as tasks:
        await cluster.client.put("a")
        lines = await tasks.start(watch, cluster, 1)
        await trio.sleep(1)
    assert intervals_ms(at for at, _ in lines) == [2]


async def test_a_deadline_that_expires_in_a_gap_is_reported(autojump_clock):
    async with MemoryCluster(1) as cluster, background() as tasks:
        await cluster.client.put("a")
        lines = await tasks.start(watch, cluster, 1, [(b"Grpc-Timeout", b"1m")])
        await trio.sleep(1)
    assert [[*line] for _, line in lines] == [["result"], ["error"]]


async def writes_of(gaps, count):
    """Send lines, and return the delay in milliseconds and the number of lines of each write."""

    async def write(lines):
        writes.append((round(1000 * (trio.current_time() - started), 3), len(lines)))

    writes, started = [], trio.current_time()
    await gaps.send([b"line"] * count, write)
    return writes


async def test_a_line_waits_only_for_the_rest_of_its_gap(autojump_clock):
    gaps = LineGaps(GapBudget())
    assert await writes_of(gaps, 1) == [(0, 1)]
    await trio.sleep(0.0015)
    assert await writes_of(gaps, 2) == [(0.5, 1), (2.5, 1)]
    await trio.sleep(0.003)
    assert await writes_of(gaps, 1) == [(0, 1)]


async def test_a_busy_stream_gets_no_gaps_until_it_has_been_quiet(autojump_clock):
    gaps = LineGaps(GapBudget())
    assert await writes_of(gaps, 17) == [(2 * number, 1) for number in range(17)]
    for _ in range(3):
        await trio.sleep(0.09)
        assert await writes_of(gaps, 2) == [(0, 2)]
    await trio.sleep(0.11)
    assert await writes_of(gaps, 18) == [(0, 18)]
    await trio.sleep(0.11)
    assert await writes_of(gaps, 2) == [(0, 1), (2, 1)]


def test_the_budget_renews_every_second_and_a_refusal_takes_nothing():
    budget = GapBudget()
    takes = [(499, 0), (2, 0.1), (1, 0.2), (1, 0.9), (500, 1)]
    assert [budget.take(*one) for one in takes] == [True, False, True, False, True]
