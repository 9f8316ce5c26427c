"""When `advance` skips, what ends a skip, and how skipped time counts toward a test's time limit."""

import asyncio
import inspect
import math
import re
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from functools import partial

import pytest
import trio
from trio.testing import MockClock

from trioetcd.api import messages as m
from trioetcd.client import Compacted
from trioetcd.node.environment import Environment
from trioetcd.scheduling import routine
from trioetcd.testing.aio_virtual import AioVirtualEtcd
from trioetcd.testing.member import MemoryMember
from trioetcd.testing.time_limit import run_until
from trioetcd.testing.virtual import VirtualEtcd

HOUR = 3600
YEAR = 365 * 24 * HOUR


def skipped(etcd: VirtualEtcd) -> float:
    return etcd._skipper.skipped_seconds


async def overrun(etcd: VirtualEtcd, seconds: float, test: Callable[[], Awaitable[object]]) -> str | None:
    return await run_until(partial(etcd._skipper.wait_simulated, seconds), test)


class Steps(trio.abc.Instrument):
    count = 0

    def before_task_step(self, task: trio.lowlevel.Task) -> None:
        self.count += 1


@pytest.mark.parametrize("latency", [0, 0.005])
@pytest.mark.parametrize("size", [1, 3, 5])
async def test_an_idle_hour_is_less_work_than_half_a_minute_of_sleep(
    autojump_clock: MockClock, size: int, latency: float
) -> None:
    """This fails if a monitor or an idle client polls on Trio's own timers, or keeps the cluster from being quiet."""
    async with VirtualEtcd(size, latency=latency).running() as etcd, etcd.connect() as client:
        await client.put("k")
        await trio.sleep(6)
        trio.lowlevel.add_instrument(steps := Steps())
        await trio.sleep(10)
        sleeping, steps.count, began = steps.count, 0, trio.current_time()
        await etcd.advance(HOUR)
        assert trio.current_time() == pytest.approx(began + HOUR)
        assert steps.count < 3 * sleeping
        assert skipped(etcd) > HOUR - 1


@pytest.mark.parametrize("is_planted", [False, True])
async def test_members_notice_nothing_of_a_skip(
    autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch, is_planted: bool
) -> None:
    """No stream times out, no probe fails, and no tick looks late. They would, if they ignored `resumed_at`."""
    if is_planted:
        monkeypatch.setattr(routine, "resumed_at", lambda: -math.inf)
    async with VirtualEtcd(latency=0.005).running() as etcd:
        before, unmeasured = len(etcd.logs().splitlines()), 0
        for number in range(5):
            await etcd.advance(35.3 + 0.7 * number)  # the peer closes an idle connection after 30 s
            for _ in range(5):
                await trio.sleep(1)
                peers = etcd.member(0).parts.reconfig_check._transport.status().peers
                unmeasured += sum(peer.rtt_seconds is None for peer in peers)
        lines = [line for line in etcd.logs().splitlines()[before:] if " test: " not in line]
        assert (bool(lines), bool(unmeasured)) == (is_planted, is_planted), lines


async def test_a_learner_does_not_prevent_a_skip(autojump_clock: MockClock) -> None:
    async with VirtualEtcd().running() as etcd:
        learner = await etcd.cluster.add_member(is_learner=True)
        await etcd.advance(HOUR)
        assert skipped(etcd) > HOUR - 10
        await etcd.cluster.client.call(m.MemberPromoteRequest(ID=learner.id))
        await etcd.cluster.remove_member(learner)
        await etcd.advance(HOUR)
        assert skipped(etcd) > 2 * HOUR - 30


async def test_a_token_expires_in_skipped_time(autojump_clock: MockClock) -> None:
    async with VirtualEtcd(1, auth=True).running() as etcd, etcd.connect(credentials=None) as client:
        token = (await client.call(m.AuthenticateRequest("root", "root-password"))).token
        request = (
            f"POST /v3/auth/user/list HTTP/1.1\r\nHost: a\r\nAuthorization: {token}\r\nContent-Length: 2\r\n\r\n{{}}"
        )
        for seconds, status in ((299, b"200"), (301, b"401")):
            await etcd.advance(seconds)
            async with await etcd.cluster.network.dial("client", etcd.endpoints[0]) as stream:
                await stream.send_all(request.encode())
                assert (await stream.receive_some()).split()[1] == status
        assert skipped(etcd) > 590


async def test_an_idle_http_connection_is_closed_in_skipped_time(autojump_clock: MockClock) -> None:
    async with VirtualEtcd(1).running() as etcd, trio.open_nursery() as nursery:
        nursery.start_soon(etcd.advance, HOUR)
        await trio.sleep(60)
        async with await etcd.cluster.network.dial("client", etcd.endpoints[0]) as stream:
            await stream.send_all(b"GET /version HTTP/1.1\r\nHost: a\r\n\r\n")
            began = trio.current_time()
            assert b"".join([data async for data in stream]).startswith(b"HTTP/1.1 200")
        assert 300 <= trio.current_time() - began <= 300.5
        assert skipped(etcd) > 50


async def test_history_is_compacted_by_age_in_skipped_time(autojump_clock: MockClock) -> None:
    async with VirtualEtcd(auto_compaction_retention="1h").running() as etcd, etcd.connect() as client:
        first = (await client.put("k", "1")).header.revision
        await client.put("k", "2")
        await etcd.advance(HOUR - 60)
        await client.get("k", revision=first)
        await etcd.advance(1.2 * HOUR)
        with pytest.raises(Compacted):
            await client.get("k", revision=first)
        assert skipped(etcd) > 2 * HOUR


def _skew_the_clock(etcd: VirtualEtcd) -> None:
    etcd.member(0).wall_offset_seconds = 30


def _fill_the_disk(etcd: VirtualEtcd) -> None:
    etcd.member(0).filesystem.capacity_bytes = 20 << 20


@pytest.mark.parametrize(
    ("change", "line"),
    [
        (_skew_the_clock, "the clock difference from a peer is too high"),
        (_fill_the_disk, "the disk is almost full"),
        (lambda etcd: etcd.cluster.network.drop_connections("m0", "m1"), "established TCP streaming connection"),
        (lambda etcd: etcd.cluster.isolate(etcd.cluster.leader()), "elected leader"),
        (lambda etcd: etcd.cluster.leader().power_off(), "elected leader"),
        (lambda etcd: setattr(etcd.cluster.network, "transit", lambda *_: None), "lost leader"),
    ],
    ids=["clock skew", "full disk", "reset", "partition", "kill", "custom transit"],
)
async def test_members_react_to_a_change_during_a_skip(
    autojump_clock: MockClock, nursery: trio.Nursery, change: Callable[[VirtualEtcd], None], line: str
) -> None:
    async with VirtualEtcd().running() as etcd:
        nursery.start_soon(etcd.advance, HOUR)
        await trio.sleep(60)
        before = len(etcd.logs())
        change(etcd)
        await trio.sleep(5)
        assert line in etcd.logs()[before:]
        assert skipped(etcd) > 50
        nursery.cancel_scope.cancel()


async def test_overlapping_and_cancelled_advances_leave_the_timers_running(autojump_clock: MockClock) -> None:
    async with VirtualEtcd().running() as etcd:
        began = trio.current_time()
        with trio.move_on_after(3 * HOUR):
            async with trio.open_nursery() as nursery:
                for hours in (1, 2, 4):
                    nursery.start_soon(etcd.advance, hours * HOUR)
        assert trio.current_time() == pytest.approx(began + 3 * HOUR)
        assert 3 * HOUR - 10 < skipped(etcd) < 3 * HOUR
        leader = await etcd.leader()
        await etcd.partition(leader)
        assert await etcd.leader() != leader


async def test_nothing_is_skipped_on_a_clock_that_waits_before_it_jumps(autojump_clock: MockClock) -> None:
    async with VirtualEtcd(1).running() as etcd:
        await trio.sleep(6)
        autojump_clock.autojump_threshold = 0.0001
        await etcd.advance(1)
        assert skipped(etcd) == 0


# -- the time limit


async def test_a_stuck_test_ends_after_the_time_that_was_not_skipped(autojump_clock: MockClock) -> None:
    async with VirtualEtcd(1).running() as etcd:
        await trio.sleep(6)
        began = trio.current_time()

        async def test() -> None:
            await etcd.advance(HOUR)
            await trio.sleep_forever()

        report = await overrun(etcd, 5, test)
        assert trio.current_time() - began == pytest.approx(5 + skipped(etcd))
    assert report is not None
    assert report.startswith("still running after 5 virtual seconds, not counting 3600 that `advance` skipped\n\n")
    assert "await trio.sleep_forever()" in report


async def test_an_endless_loop_of_advances_ends(autojump_clock: MockClock) -> None:
    async with VirtualEtcd(1).running() as etcd:

        async def test() -> None:
            while True:
                await etcd.advance(HOUR)

        assert "still running after 10 virtual seconds, not counting" in str(await overrun(etcd, 10, test))


@asynccontextmanager
async def _obstructed(name: str) -> AsyncIterator[VirtualEtcd]:
    async with VirtualEtcd().running() as etcd, trio.open_nursery() as nursery:
        follower = (await etcd.leader() + 1) % 3

        async def repeat(function: Callable[[], Awaitable[object]], seconds: float) -> None:
            while True:
                await function()
                await trio.sleep(seconds)

        await trio.sleep(6)
        if name in ("kill", "may_pause"):
            await etcd.kill(follower)
        if name == "may_pause":
            etcd.member(follower).may_pause = True
            await etcd.start(follower)
            etcd.member(follower).may_pause = False  # it was read at the start
        elif name == "pause":
            await etcd.pause(follower)
        elif name == "unstarted member":
            await etcd.cluster.call_member_add()
        elif name == "writes":
            nursery.start_soon(repeat, partial(etcd.cluster.client.put, "k"), 0.2)
        elif name == "polling":
            nursery.start_soon(repeat, trio.lowlevel.checkpoint, 1)
        yield etcd
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize(
    ("name", "reason"),
    [
        ("kill", "m. was down"),
        ("pause", "a partition, a pause or another network fault was in force"),
        ("may_pause", "m. was started with may_pause"),
        ("unstarted member", "the members had not all been connected and serving for 5 seconds"),
        ("writes", "requests kept the cluster busy"),
        ("polling", "clients and other tasks kept waking up, which counts as 1 ms each time"),
    ],
)
async def test_an_advance_that_cannot_skip_ends_with_the_reason(
    autojump_clock: MockClock, name: str, reason: str
) -> None:
    async with _obstructed(name) as etcd:
        report = await overrun(etcd, 3, partial(etcd.advance, YEAR))
    assert re.search(rf"\n`advance` could not skip [23] seconds, because {reason}\. ", str(report)), report


@pytest.mark.parametrize("remedy", [None, "advance less", "raise the limit"])
def test_the_asyncio_fixture_has_the_same_limit_and_its_remedies_work(remedy: str | None) -> None:
    etcd = AioVirtualEtcd()

    async def test() -> None:
        await etcd.advance(HOUR)
        await etcd.kill(0)
        await etcd.advance(1 if remedy == "advance less" else 15)
        await asyncio.sleep(0)

    if remedy is None:
        with pytest.raises(TimeoutError, match=r"after 15 virtual seconds, not counting 359.*\n.* because m0 was down"):
            etcd.run(test, seconds=15)
    else:
        etcd.run(test, seconds=30 if remedy == "raise the limit" else 15)


def test_the_hooks_of_skipping_are_not_public() -> None:
    etcd = VirtualEtcd()
    names = {*dir(etcd), *dir(etcd.cluster.network), *dir(MemoryMember), *inspect.signature(Environment).parameters}
    assert names & {"timers", "machine_state", "has_faults", "resets", "skipped_seconds"} == set()
