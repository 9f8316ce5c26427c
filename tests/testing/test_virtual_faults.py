"""The fault methods of the fixtures, with extreme values and changed memberships."""

from datetime import timedelta

import pytest
import trio
from trio.testing import MockClock

from trioetcd.client import EtcdError
from trioetcd.testing.virtual import VirtualEtcd

HOUR = 3600


@pytest.mark.parametrize("ending", ["fast disk", "kill", "exit"])
async def test_nothing_waits_for_a_write_that_started_on_a_slow_disk(autojump_clock: MockClock, ending: str) -> None:
    async with VirtualEtcd(1).running() as etcd, etcd.connect() as client:
        await etcd.slow_disk(0, HOUR)
        with trio.move_on_after(1) as stalled:
            await client.put("k")
        assert stalled.cancelled_caught
        if ending == "fast disk":
            await etcd.slow_disk(0, 0)
            assert (await client.put("k")).header.revision == 3
        elif ending == "kill":
            await etcd.kill(0)
    assert trio.current_time() < 60


@pytest.mark.parametrize("fault", ["kill", "partition", "pause"])
async def test_a_fault_of_a_clients_only_member_fails_its_calls(autojump_clock: MockClock, fault: str) -> None:
    async with VirtualEtcd().running() as etcd, etcd.connect(0, timeout=10) as client:
        await client.put("k")
        await getattr(etcd, fault)(0)
        for call in (client.put, client.get):
            with pytest.raises(EtcdError):
                await call("k")


async def test_learners_do_not_count_toward_the_quorum(autojump_clock: MockClock) -> None:
    async with VirtualEtcd(1).running() as etcd:
        await etcd.cluster.add_member(is_learner=True)
        await etcd.partition(1)
        assert await etcd.leader() == 0


async def test_time_cannot_be_advanced_beyond_the_calendar(autojump_clock: MockClock) -> None:
    async with VirtualEtcd(1).running() as etcd:
        with pytest.raises(ValueError, match="100 years"):
            await etcd.advance(1e12, jump=autojump_clock.jump)


@pytest.mark.parametrize(("size", "is_direct"), [(1, True), (3, True), (1, False), (3, False)])
async def test_a_jump_of_the_clock_expires_a_lease(autojump_clock: MockClock, size: int, is_direct: bool) -> None:
    async with VirtualEtcd(size).running() as etcd, etcd.connect() as client:
        await client.put("k", lease=(await client.lease_grant(30)).ID)
        await trio.sleep(1)
        if is_direct:
            autojump_clock.jump(60)
            await trio.sleep(2)
        else:
            await etcd.advance(60, jump=autojump_clock.jump)  # as the fixtures with real ports do
        assert await client.get_value("k") is None
        assert trio.current_time() < 75  # nothing has waited for the TTL


def test_a_timedelta_gets_its_remedy_on_the_real_clock(etcd) -> None:
    with pytest.raises(TypeError, match=r"not a timedelta; call its `total_seconds\(\)`"):
        etcd.advance(timedelta(hours=1))
    etcd.advance(timedelta(hours=1).total_seconds())


@pytest.mark.etcd(size=1)
async def test_a_timedelta_gets_its_remedy_under_trio(virtual_etcd) -> None:
    with pytest.raises(TypeError, match="total_seconds"):
        await virtual_etcd.advance(timedelta(minutes=1))
    await virtual_etcd.advance(timedelta(minutes=1).total_seconds())


@pytest.mark.etcd(size=1)
async def test_a_timedelta_gets_its_remedy_under_asyncio(virtual_etcd_aio) -> None:
    with pytest.raises(TypeError, match="total_seconds"):
        await virtual_etcd_aio.advance(timedelta(minutes=1))
    await virtual_etcd_aio.advance(timedelta(minutes=1).total_seconds())
