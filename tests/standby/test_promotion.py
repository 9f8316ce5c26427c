"""Promotion loses no write, and leaves at most one cluster writable however it fails."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import pytest
import trio
from trio.testing import MockClock

from tests.standby.rig import Pair, enable_auth, machine_of, open_pair
from trioetcd.api import messages as m
from trioetcd.api.errors import Code
from trioetcd.api.standby import Action, StandbyRequest
from trioetcd.client import Client, Compacted, EtcdError, Unavailable
from trioetcd.standby.promotion import PromotionFailed, force_promotion, unfence
from trioetcd.standby.session import NotStandby, StandbySession
from trioetcd.storage.changes import Changes, Put, Revision


class Intercepted:
    """A client that passes requests with one action to `handle` instead of sending them."""

    def __init__(self, client: Client, action: int, handle: Callable[[Any], Awaitable[object]]) -> None:
        self._client, self._action, self._handle = client, action, handle
        self.watch, self.snapshot = client.watch, client.snapshot

    async def call(self, request: object) -> object:
        return await (self._handle if getattr(request, "action", None) is self._action else self._client.call)(request)


async def writable(pair: Pair) -> list[str]:
    names = []
    for name, client in (("source", pair.source_client), ("standby", pair.standby_client)):
        try:
            await client.put("probe", "v")
            names.append(name)
        except EtcdError as error:
            if "corrupt" not in error.message and "is a standby" not in error.message:
                raise
    return names


@pytest.mark.parametrize("hash_seconds", [10, -1], ids=["hash before opening", "hash after opening"])
async def test_changes_up_to_the_fence_arrive(autojump_clock: MockClock, pair: Pair, hash_seconds: float) -> None:
    client = pair.source_client

    async def write_then_fence(request: object) -> object:
        await client.put("last", "v")
        await client.lease_grant(77, lease_id=7)
        await enable_auth(client)
        return await client.call(request)

    async def switch() -> None:
        assert await writable(pair) == []

    source = Intercepted(client, m.AlarmAction.ACTIVATE, write_then_fence)
    promoted = await pair.promote(source=source, switch=switch, fenced_hash_seconds_max=hash_seconds)
    assert promoted.revision == promoted.verified_revision == 3
    await pair.wait_equal()
    assert await writable(pair) == ["standby"]
    with pytest.raises(NotStandby):
        await unfence(**pair.arguments)


async def test_lease_timers_start_at_promotion(autojump_clock: MockClock, pair: Pair) -> None:
    async with pair.following():
        await pair.source_client.put("leased", "v", lease=(await pair.source_client.lease_grant(10)).ID)
        await trio.sleep(6)
    await pair.promote()
    await trio.sleep(9)
    assert await pair.standby_client.get_value("leased") == b"v"
    await trio.sleep(4)
    assert await pair.standby_client.get_value("leased") is None


async def test_a_slow_switch_lifts_the_fence(autojump_clock: MockClock, pair: Pair) -> None:
    async with pair.following():
        await trio.sleep(1)
        with pytest.raises(PromotionFailed, match=r"within 15 s.*fence was lifted"):
            await pair.promote(switch=trio.sleep_forever, pause_seconds_max=15)
        assert await writable(pair) == ["source"]


async def test_cancellation_lifts_the_fence(autojump_clock: MockClock, pair: Pair) -> None:
    with trio.move_on_after(5):
        await pair.promote(switch=trio.sleep_forever)
    assert await writable(pair) == ["source"]


async def test_different_data_is_found_before_fencing(autojump_clock: MockClock, pair: Pair) -> None:
    await pair.source_client.put("a", "right")
    await pair.source_client.put("b", "v")
    wrong = [Revision(3, [Put(b"a", b"wrong", 0, 3, 1)]), Revision(4, [Put(b"b", b"v", 0, 4, 1)])]
    await (await StandbySession.claim(pair.standby_client)).write(Changes(revisions=wrong))
    with pytest.raises(PromotionFailed, match=r"the source has hash.*did not fence"):
        await pair.promote()
    assert await writable(pair) == ["source"]


async def test_a_delayed_open_has_no_effect_after_the_fence_is_lifted(autojump_clock: MockClock, pair: Pair) -> None:
    delayed: list[StandbyRequest] = []

    async def delay(request: StandbyRequest) -> None:
        delayed.append(request)
        await trio.sleep_forever()

    with pytest.raises(PromotionFailed, match="fence was lifted"):
        await pair.promote(standby=Intercepted(pair.standby_client, Action.OPEN, delay))
    with pytest.raises(EtcdError, match="taken over"):
        await pair.standby_client.call(delayed[0])
    assert await writable(pair) == ["source"]


async def test_a_lost_response_to_open_is_a_success(autojump_clock: MockClock, pair: Pair) -> None:
    async def lose_response(request: object) -> None:
        await pair.standby_client.call(request)
        raise Unavailable(Code.UNAVAILABLE, "lost")

    await pair.promote(standby=Intercepted(pair.standby_client, Action.OPEN, lose_response))
    assert await writable(pair) == ["standby"]


@pytest.mark.parametrize("winner", ["source", "standby"])
async def test_an_unknown_outcome_keeps_the_fence(autojump_clock: MockClock, pair: Pair, winner: str) -> None:
    with pytest.raises(PromotionFailed, match="stays fenced"):
        await pair.promote(switch=pair.standby.members[0].kill)
    await pair.standby.start_all()
    assert await writable(pair) == []
    await (unfence(**pair.arguments) if winner == "source" else pair.promote())
    assert await writable(pair) == [winner]


@pytest.mark.parametrize("winner", ["source", "standby"])
async def test_a_concurrent_command_wins_cleanly(autojump_clock: MockClock, pair: Pair, winner: str) -> None:
    with pytest.raises(PromotionFailed):
        await pair.promote(switch=lambda: unfence(**pair.arguments) if winner == "source" else pair.promote())
    assert await writable(pair) == [winner]


async def test_another_standbys_fence_is_respected(autojump_clock: MockClock, pair: Pair) -> None:
    async def race(request: object) -> object:
        await pair.source_client.call(m.AlarmRequest(m.AlarmAction.ACTIVATE, 99, m.AlarmType.CORRUPT))
        return await pair.source_client.call(request)

    with pytest.raises(PromotionFailed, match="another standby"):
        await pair.promote(source=Intercepted(pair.source_client, m.AlarmAction.ACTIVATE, race))
    assert await unfence(**pair.arguments) == 0
    assert [alarm.memberID for alarm in machine_of(pair.source).alarms.get()] == [99]


async def test_a_disarmed_fence_fails_the_promotion(autojump_clock: MockClock, pair: Pair) -> None:
    async def disarm(request: m.AlarmRequest) -> object:
        await pair.source_client.call(request)
        return await pair.source_client.call(m.AlarmRequest(m.AlarmAction.DEACTIVATE, request.memberID, request.alarm))

    with pytest.raises(PromotionFailed, match="disarmed"):
        await pair.promote(source=Intercepted(pair.source_client, m.AlarmAction.ACTIVATE, disarm))
    assert await writable(pair) == ["source"]


@pytest.mark.parametrize("is_rearmed", [False, True])
async def test_a_fence_disarmed_during_the_switch_fails_the_promotion(
    autojump_clock: MockClock, pair: Pair, is_rearmed: bool
) -> None:
    client = pair.source_client

    async def disarm() -> None:
        (fence,) = (await client.call(m.AlarmRequest())).alarms
        await client.call(m.AlarmRequest(m.AlarmAction.DEACTIVATE, fence.memberID, fence.alarm))
        if is_rearmed:
            await client.put("only in the source", "v")
            await client.call(m.AlarmRequest(m.AlarmAction.ACTIVATE, fence.memberID, fence.alarm))

    with pytest.raises(PromotionFailed, match="disarmed"):
        await pair.promote(switch=disarm)
    assert await writable(pair) == ["source"]


async def test_the_switch_may_stop_the_source(autojump_clock: MockClock, pair: Pair) -> None:
    assert (await pair.promote(switch=pair.source.members[0].kill)).pause_seconds < 1
    await pair.standby_client.put("k", "v")


async def test_force_is_refused_while_the_source_is_writable(autojump_clock: MockClock, pair: Pair) -> None:
    with pytest.raises(PromotionFailed, match="running and not fenced"):
        await force_promotion(bump=1000, **pair.arguments)
    assert await writable(pair) == ["source"]


async def test_force_cancels_watches_and_needs_only_a_quorum(autojump_clock: MockClock, tmp_path: Path) -> None:
    async with open_pair(tmp_path, 3) as pair:
        async with pair.following():
            await pair.source_client.put("kept", "v")
        lost = (await pair.source_client.put("lost", "v")).header.revision
        for member in (*pair.source.members, *pair.standby.members):
            await member.kill()
        async with trio.open_nursery() as nursery:
            for member in pair.standby.members[:2]:
                nursery.start_soon(member.start)
        client = pair.standby_client
        async with client.watch("lost", start_revision=lost + 1) as watch:
            last = await force_promotion(bump=1000, **pair.arguments)
            assert (await client.put("lost", "new")).header.revision == 1004
            with pytest.raises(Compacted):
                await anext(watch)
        assert last.header.revision == 3
        await pair.standby.start_all()
        await pair.standby.wait_converged()


async def test_a_failing_attempt_cannot_unfence_a_forced_promotion(autojump_clock: MockClock, pair: Pair) -> None:
    async def force_then_fail() -> None:
        await force_promotion(bump=1000, **pair.arguments)
        raise PromotionFailed("the switch failed")

    with pytest.raises(PromotionFailed):
        await pair.promote(switch=force_then_fail)
    assert await writable(pair) == ["standby"]


async def test_a_gateway_switched_to_the_standby_is_not_taken_for_the_source(
    autojump_clock: MockClock, pair: Pair
) -> None:
    gateway = Intercepted(pair.source_client, m.AlarmAction.DEACTIVATE, pair.standby_client.call)
    with pytest.raises(PromotionFailed, match="could not be lifted"):
        await pair.promote(source=gateway, switch=trio.sleep_forever, pause_seconds_max=1)
