"""A program that stalls, because its C calls hold the GIL, neither blames the servers nor hides the cause."""

import sys
from contextlib import asynccontextmanager
from types import ModuleType

import pytest
import trio

from tests.client.fake_cluster import cluster_of
from trioetcd.api import messages as m
from trioetcd.client import LeaseLost, Unavailable
from trioetcd.client.blocks import background
from trioetcd.client.transport.stalls import has_mock_clock
from trioetcd.testing.cluster import MemoryCluster

pytestmark = pytest.mark.usefixtures("transport")


@pytest.fixture(autouse=True)
def _treat_the_clock_as_real(monkeypatch):
    monkeypatch.setattr("trioetcd.client.transport.stalls.has_mock_clock", lambda: False)


class Stalls(trio.abc.Instrument):
    """Stalls the loop in each iteration."""

    def __init__(self, clock, seconds):
        self._clock, self._seconds = clock, seconds

    def after_io_wait(self, _timeout):
        self._clock.jump(self._seconds)

    def __enter__(self):
        trio.lowlevel.add_instrument(self)
        return self

    def __exit__(self, *_):
        trio.lowlevel.remove_instrument(self)


async def answer(call):
    await call.answer(m.RangeResponse(count=7))


async def test_stalls_do_not_count_against_the_dial_timeout(autojump_clock):
    async with cluster_of(answer, retry_seconds=0) as (client, cluster):
        with Stalls(autojump_clock, 1):
            assert (await client.get("k")).count == 7
        assert cluster.dials == ["one"]


async def test_a_dial_succeeds_while_another_thread_first_imports_trio_testing(autojump_clock, monkeypatch):
    monkeypatch.setattr("trioetcd.client.transport.stalls.has_mock_clock", has_mock_clock)
    async with cluster_of(answer, retry_seconds=0) as (client, _):
        monkeypatch.setitem(sys.modules, "trio.testing", ModuleType("trio.testing"))
        assert (await client.get("k")).count == 7


@pytest.mark.parametrize(("stall_seconds", "least", "most"), [(0, 2, 2), (10, 40, 200)])
async def test_a_dial_to_a_dead_endpoint_still_times_out(autojump_clock, stall_seconds, least, most):
    async with cluster_of(answer, retry_seconds=0) as (client, cluster):
        cluster.mute.add("one")
        with Stalls(autojump_clock, stall_seconds), pytest.raises(Unavailable, match="cannot connect: timed out"):
            await client.at("http://one:2379").get("k")
        assert least <= trio.current_time() <= most


async def test_stalls_do_not_count_against_the_probe_of_another_endpoint(autojump_clock):
    """The watch moves only if that probe passes. Pings would take 10 s to close its connection."""

    async def serve(call):
        if call.path == "/v3/watch":
            await call.begin()
            await call.tell(m.WatchResponse(header=m.ResponseHeader(revision=1), created=True))
            watched.append(call.member)
        elif call.member != "one":
            await call.answer(m.MemberListResponse(header=m.ResponseHeader(member_id=2), members=[m.Member(ID=2)]))
            return
        await trio.sleep_forever()

    watched = []
    async with cluster_of(serve, dial_seconds=0.1) as (client, _), client.watch("k") as watch, background() as nursery:
        nursery.start_soon(anext, watch)
        with trio.move_on_after(1.5):
            await client.get("k")
        with Stalls(autojump_clock, 0.05):
            await trio.sleep(5)
        assert watched == ["one", "two"]


@asynccontextmanager
async def losing(match):
    async with MemoryCluster(1) as cluster:
        with pytest.raises(LeaseLost, match=match):  # noqa: PT012 # the exit raises
            async with cluster.client.lease(6) as lease:
                yield cluster, lease
                await trio.sleep_forever()


@pytest.mark.parametrize("is_checked", [False, True])
async def test_a_loss_reports_one_long_stall(autojump_clock, is_checked):
    async with losing(r"its 6 s; this program stalled for at least 9\.0 s: .* GIL") as (_, lease):
        await trio.sleep(1)
        autojump_clock.jump(10)
        assert not is_checked or lease.is_lost


async def test_a_loss_reports_short_stalls_during_a_renewal(autojump_clock):
    async with losing(r"this program stalled for at least 1\.\d s") as (cluster, _):
        cluster.network.partition("client", "m0")
        await trio.sleep(2.9)
        for _ in range(2):
            autojump_clock.jump(0.8)
            await trio.sleep(0.9)


async def test_a_loss_does_not_blame_a_stall_that_the_lease_has_survived(autojump_clock):
    async with losing("its 6 s(?!.*stalled)") as (cluster, _):
        await trio.sleep(1)
        autojump_clock.jump(4)
        await trio.sleep(1)
        cluster.network.partition("client", "m0")
