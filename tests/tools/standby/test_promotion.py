"""Promotion loses no write, and leaves at most one cluster writable however it fails."""

from contextlib import nullcontext, suppress
from dataclasses import replace
from functools import partial
from random import Random

import pytest
import trio
from trio.testing import MockClock

from tests.tools.standby.rig import Intercepted, Pair, enable_auth, machine_of, open_pair, writable
from tests.tools.standby.steps import as_version, delaying_fence
from trioetcd.api import messages as m
from trioetcd.api.errors import ApiError, Code
from trioetcd.api.standby import Action, StandbyRequest
from trioetcd.client import EtcdError, LeaseLost, Unavailable, get_op, value_of
from trioetcd.client.blocks import background
from trioetcd.client.errors import Unimplemented
from trioetcd.node.calls import ANYONE
from trioetcd.storage.changes import Changes, Put, Revision
from trioetcd.testing.member import open_client
from trioetcd.tools.standby.ancestry import read_any_status
from trioetcd.tools.standby.fence import StillFenced, unfence
from trioetcd.tools.standby.promotion import PromotionFailed
from trioetcd.tools.standby.session import NotStandby, StandbySession


@pytest.mark.parametrize("hash_seconds", [10, -1], ids=["hash before opening", "hash after opening"])
async def test_all_changes_committed_before_the_source_is_fenced_reach_the_standby(
    autojump_clock: MockClock, pair: Pair, hash_seconds: float
) -> None:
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


@pytest.mark.parametrize("switch", [None, trio.lowlevel.checkpoint], ids=["no switch", "a client is not switched"])
async def test_a_lock_on_the_source_is_lost_before_the_standby_gives_it_away(autojump_clock, pair, switch) -> None:
    holders = []

    async def hold(task_status):
        with suppress(LeaseLost):
            async with pair.source_client.lock("l", ttl=10):
                holders.append("source")
                task_status.started()
                try:
                    await trio.sleep_forever()
                finally:
                    holders.clear()

    async with background() as nursery:
        await nursery.start(hold)
        await pair.promote(switch=switch)
        urls = [member.client_url for member in pair.standby.members]  # the pair's clients draw the same lease IDs
        async with open_client(pair.standby.network, urls, Random(1)) as other, other.lock("l", timeout=60):
            assert holders == []


async def test_no_member_of_a_retired_source_claims_to_be_current(autojump_clock, pair) -> None:
    lease = (await pair.source_client.lease_grant(3600)).ID
    revision = (await pair.source_client.put("k", "old")).header.revision
    await pair.promote()
    await pair.standby_client.put("k", "new")
    for member in pair.source.members:
        client = pair.source_client.at(member.client_url)
        for call in (
            partial(client.get, "k"),
            partial(client.txn, compare=[value_of("k") == "old"]),
            partial(client.txn, success=[get_op("k")]),
            partial(client.lease_keep_alive, lease),
        ):
            with pytest.raises(Unavailable, match="a standby was promoted in this cluster's place"):
                await call()
        for options in ({"serializable": True}, {"revision": revision}):
            assert (await client.get("k", **options)).kvs[0].value == b"old"


async def test_a_distant_source_is_retired_after_a_switch(autojump_clock, pair) -> None:
    async def send_slowly(request: object) -> object:
        await trio.sleep(0.6)
        return await pair.source_client.call(request)

    await pair.promote(
        source=Intercepted(pair.source_client, m.AlarmRequest, send_slowly), switch=trio.lowlevel.checkpoint
    )
    with pytest.raises(Unavailable, match="a standby was promoted in this cluster's place"):
        await pair.source_client.get("first")


async def test_a_retired_source_does_not_claim_to_delete_a_user(autojump_clock, pair) -> None:
    await pair.source_client.call(m.AuthUserAddRequest(name="app", password="pw"))
    await pair.promote()
    with pytest.raises(Unavailable, match="a standby was promoted in this cluster's place"):
        await pair.source_client.call(m.AuthUserDeleteRequest(name="app"))
    assert [user.name for user in machine_of(pair.source).auth.users()] == ["app"]


@pytest.mark.parametrize("switch", [None, trio.lowlevel.checkpoint])
async def test_a_user_that_is_deleted_just_before_the_source_retires_does_not_return(autojump_clock, pair, switch):
    async def delete_before_the_second_fence(request: object) -> object:
        if machine_of(pair.source).alarms.corrupt:
            await pair.source_client.call(m.AuthUserDeleteRequest(name="app"))
        return await pair.source_client.call(request)

    await pair.source_client.call(m.AuthUserAddRequest(name="app", password="pw"))
    source = Intercepted(pair.source_client, m.AlarmAction.ACTIVATE, delete_before_the_second_fence)
    with pytest.raises(PromotionFailed, match=r"users or roles changed.*fence was lifted"):
        await pair.promote(source=source, switch=switch)
    assert await writable(pair) == ["source"]


async def test_a_lagging_member_of_a_retired_source_does_not_claim_to_delete_a_user(autojump_clock, tmp_path):
    async with open_pair(tmp_path, 3, standby_size=1) as pair, trio.open_nursery() as nursery:
        await pair.source_client.call(m.AuthUserAddRequest(name="app", password="pw"))
        leader = await pair.source.wait_leader()
        lagging = pair.source.others(leader)[0]

        async def delete() -> None:
            with pytest.raises(ApiError, match="a standby was promoted in this cluster's place"):
                await lagging.services.auth.user_delete(m.AuthUserDeleteRequest(name="app"), ANYONE)

        async def switch() -> None:
            pair.source.isolate(lagging)
            nursery.start_soon(delete)
            await trio.sleep(0.05)

        source = pair.source_client.at(leader.client_url)
        await pair.promote(source=source, source_endpoints=[leader.client_url], switch=switch)
        pair.source.heal()


async def test_a_source_with_leases_is_refused_if_any_of_its_members_cannot_retire(autojump_clock, pair, monkeypatch):
    async def read_status(client):
        status = await read_any_status(client)
        return replace(status, can_retire=client is pair.source_client)

    monkeypatch.setattr("trioetcd.tools.standby.promotion.read_any_status", read_status)
    await pair.source_client.lease_grant(3600)
    with pytest.raises(PromotionFailed, match="two holders"):
        await pair.promote()
    assert await writable(pair) == ["source"]


async def test_a_user_that_is_deleted_during_the_switch_does_not_return_on_the_standby(autojump_clock, pair) -> None:
    await enable_auth(pair.source_client)
    await pair.source_client.call(m.AuthUserAddRequest(name="app", password="pw"))
    with pytest.raises(PromotionFailed, match=r"users or roles changed.*fence was lifted"):
        await pair.promote(switch=partial(pair.source_client.call, m.AuthUserDeleteRequest(name="app")))
    await pair.promote()
    assert [user.name for user in machine_of(pair.standby).auth.users()] == ["root"]


async def test_a_promotion_that_fails_costs_no_client_its_lease(autojump_clock, pair) -> None:
    async def refuse(_: object) -> object:
        raise EtcdError(Code.INTERNAL, "injected")

    standby = Intercepted(pair.standby_client, Action.OPEN, refuse)
    async with pair.source_client.lock("l", ttl=5) as lock:
        for options in ({"switch": trio.sleep_forever}, {"standby": standby}):
            with pytest.raises(PromotionFailed, match="fence was lifted"):
                await pair.promote(**options)
            await trio.sleep(20)
            assert (await pair.source_client.txn(compare=[lock.guard])).succeeded
            assert await writable(pair) == ["source"]


@pytest.mark.parametrize("remedy", ["switch", "end the leases"])
async def test_a_source_that_would_keep_renewing_leases_needs_a_switch(autojump_clock, pair, remedy) -> None:
    async def like_etcd(_: object) -> object:
        raise Unimplemented(Code.UNIMPLEMENTED, "unknown service")

    source = Intercepted(pair.source_client, StandbyRequest, like_etcd)
    await pair.source_client.lease_grant(30)
    with pytest.raises(PromotionFailed, match=r"Pass a --switch command.*did not fence the source"):
        await pair.promote(source=source)
    if remedy == "switch":
        await pair.promote(source=source, switch=trio.lowlevel.checkpoint)
    else:
        await trio.sleep(40)
        await pair.promote(source=source)
    assert await writable(pair) == ["standby"]


async def test_lease_timers_start_at_promotion(autojump_clock: MockClock, pair: Pair) -> None:
    async with pair.following():
        await pair.source_client.put("leased", "v", lease=(await pair.source_client.lease_grant(10)).ID)
        await trio.sleep(6)
    await pair.promote()
    await trio.sleep(9)
    assert await pair.standby_client.get_value("leased") == b"v"
    await trio.sleep(4)
    assert await pair.standby_client.get_value("leased") is None


async def test_the_source_is_unfenced_if_the_switch_script_times_out(autojump_clock: MockClock, pair: Pair) -> None:
    async with pair.following():
        await trio.sleep(1)
        with pytest.raises(PromotionFailed, match=r"within 15 s.*fence was lifted"):
            await pair.promote(switch=trio.sleep_forever, pause_seconds_max=15)
        assert await writable(pair) == ["source"]


@pytest.mark.parametrize("code", [Code.INTERNAL, Code.UNKNOWN])
async def test_the_source_is_unfenced_despite_an_unexplained_error(
    autojump_clock: MockClock, pair: Pair, code: Code
) -> None:
    errors = [EtcdError(code, "unexplained")]

    async def fail_once(request: object) -> object:
        if errors:
            raise errors.pop()
        return await pair.source_client.call(request)

    source = Intercepted(pair.source_client, m.AlarmAction.DEACTIVATE, fail_once)
    with pytest.raises(PromotionFailed, match="fence was lifted"):
        await pair.promote(source=source, switch=trio.sleep_forever, pause_seconds_max=1)
    assert await writable(pair) == ["source"]


async def test_cancelling_a_promotion_unfences_the_source(autojump_clock: MockClock, pair: Pair) -> None:
    with trio.move_on_after(5):
        await pair.promote(switch=trio.sleep_forever)
    assert await writable(pair) == ["source"]


async def test_promotion_fails_before_fencing_the_source_if_the_standby_data_has_diverged(
    autojump_clock: MockClock, pair: Pair
) -> None:
    await pair.source_client.put("a", "right")
    await pair.source_client.put("a", "v")
    wrong = [Revision(3, [Put(b"a", b"wrong", 0, 3, 1)]), Revision(4, [Put(b"a", b"v", 0, 3, 2)])]
    await (await StandbySession.claim(pair.standby_client)).write(Changes(revisions=wrong))
    with pytest.raises(PromotionFailed, match=r"the source has hash.*did not fence"):
        await pair.promote()
    assert await writable(pair) == ["source"]


async def test_a_delayed_request_to_make_the_standby_writable_is_rejected_after_a_promotion_rollback(
    autojump_clock: MockClock, pair: Pair
) -> None:
    delayed: list[StandbyRequest] = []

    async def delay(request: StandbyRequest) -> None:
        delayed.append(request)
        await trio.sleep_forever()

    with pytest.raises(PromotionFailed, match="fence was lifted"):
        await pair.promote(standby=Intercepted(pair.standby_client, Action.OPEN, delay))
    with pytest.raises(EtcdError, match="taken over"):
        await pair.standby_client.call(delayed[0])
    assert await writable(pair) == ["source"]


async def test_promotion_succeeds_if_the_response_to_enabling_standby_writes_is_lost(
    autojump_clock: MockClock, pair: Pair
) -> None:
    async def lose_response(request: object) -> None:
        await pair.standby_client.call(request)
        raise Unavailable(Code.UNAVAILABLE, "lost")

    await pair.promote(standby=Intercepted(pair.standby_client, Action.OPEN, lose_response))
    assert await writable(pair) == ["standby"]


@pytest.mark.parametrize("winner", ["source", "standby"])
async def test_the_source_stays_fenced_if_the_promotion_outcome_is_unknown(
    autojump_clock: MockClock, pair: Pair, winner: str
) -> None:
    with pytest.raises(PromotionFailed, match="stays fenced"):
        await pair.promote(switch=pair.standby.members[0].kill)
    await pair.standby.start_all()
    assert await writable(pair) == []
    await (unfence(**pair.arguments) if winner == "source" else pair.promote())
    assert await writable(pair) == [winner]


@pytest.mark.parametrize("winner", ["source", "standby"])
async def test_exactly_one_cluster_is_writable_after_a_promotion_races_with_unfence_or_promote(
    autojump_clock: MockClock, pair: Pair, winner: str
) -> None:
    with pytest.raises(PromotionFailed):
        await pair.promote(switch=lambda: unfence(**pair.arguments) if winner == "source" else pair.promote())
    assert await writable(pair) == [winner]


async def test_unfence_stops_a_promotion_that_has_checked_its_fence_for_the_last_time(
    autojump_clock: MockClock, pair: Pair
) -> None:
    async def unfence_then_open(request: StandbyRequest) -> object:
        assert await unfence(**pair.arguments) == 1
        return await pair.standby_client.call(request)

    with pytest.raises(PromotionFailed):
        await pair.promote(standby=Intercepted(pair.standby_client, Action.OPEN, unfence_then_open))
    assert await writable(pair) == ["source"]


async def test_a_fence_set_by_another_standby_fails_the_promotion_and_stays_in_place(
    autojump_clock: MockClock, pair: Pair
) -> None:
    async def race(request: object) -> object:
        await pair.source_client.call(m.AlarmRequest(m.AlarmAction.ACTIVATE, 99, m.AlarmType.CORRUPT))
        return await pair.source_client.call(request)

    with pytest.raises(PromotionFailed, match="another standby"):
        await pair.promote(source=Intercepted(pair.source_client, m.AlarmAction.ACTIVATE, race))
    with pytest.raises(StillFenced, match="a fence that this standby has no record of"):
        await unfence(**pair.arguments)
    assert [alarm.memberID for alarm in machine_of(pair.source).alarms.get()] == [99]


async def test_promotion_fails_if_the_fence_alarm_is_disarmed_right_after_being_raised(
    autojump_clock: MockClock, pair: Pair
) -> None:
    async def disarm(request: m.AlarmRequest) -> object:
        await pair.source_client.call(request)
        return await pair.source_client.call(m.AlarmRequest(m.AlarmAction.DEACTIVATE, request.memberID, request.alarm))

    with pytest.raises(PromotionFailed, match="disarmed"):
        await pair.promote(source=Intercepted(pair.source_client, m.AlarmAction.ACTIVATE, disarm))
    assert await writable(pair) == ["source"]


@pytest.mark.parametrize("is_rearmed", [False, True])
async def test_promotion_fails_if_the_fence_alarm_is_disarmed_while_the_switch_script_runs(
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


async def test_promotion_succeeds_if_the_switch_script_stops_the_source_cluster(
    autojump_clock: MockClock, pair: Pair
) -> None:
    assert (await pair.promote(switch=pair.source.members[0].kill)).pause_seconds < 1
    await pair.standby_client.put("k", "v")


async def test_unfencing_is_reported_as_failed_if_the_source_endpoint_now_routes_to_the_standby(
    autojump_clock: MockClock, pair: Pair
) -> None:
    gateway = Intercepted(pair.source_client, m.AlarmAction.DEACTIVATE, pair.standby_client.call)
    with pytest.raises(PromotionFailed, match="could not be lifted"):
        await pair.promote(source=gateway, switch=trio.sleep_forever, pause_seconds_max=1)


async def test_rollback_unfences_the_source_even_if_the_fence_request_was_delayed(
    autojump_clock: MockClock, pair: Pair
) -> None:
    async with trio.open_nursery() as nursery:
        with pytest.raises(PromotionFailed, match="fence was lifted"):
            await pair.promote(source=delaying_fence(pair, nursery, 5), pause_seconds_max=1)
    assert await writable(pair) == ["source"]


async def test_a_delayed_fence_request_is_undone_if_the_promotion_was_rolled_back(
    autojump_clock: MockClock, pair: Pair
) -> None:
    async with pair.following():
        await trio.sleep(1)
        async with trio.open_nursery() as nursery:
            with pytest.raises(PromotionFailed, match="may still take effect"):
                await pair.promote(source=delaying_fence(pair, nursery, 100), pause_seconds_max=1)
        await trio.sleep(5)
        assert await writable(pair) == ["source"]


async def test_a_failed_retry_reports_that_the_source_is_still_fenced_by_an_earlier_promotion_attempt(
    autojump_clock: MockClock, pair: Pair
) -> None:
    with pytest.raises(PromotionFailed, match="stays fenced"):
        await pair.promote(switch=pair.standby.members[0].kill)
    await pair.standby.start_all()
    with pytest.raises(PromotionFailed, match="still fenced by another attempt"):
        await pair.promote(switch=trio.sleep_forever, pause_seconds_max=1)
    async with pair.following():  # the operator must decide, because clients may have been switched
        await trio.sleep(20)
    assert await writable(pair) == []


@pytest.mark.parametrize(
    ("version", "has_auth", "is_refused"),
    [
        ("3.5.1", True, True),
        ("3.5.35", True, True),
        ("3.5.36", True, False),
        ("3.6.0-rc.1", True, False),
        ("3.5.1", False, False),
    ],
)
async def test_promotion_is_refused_if_fencing_would_disable_permission_checks_on_the_source(
    autojump_clock: MockClock, pair: Pair, version: str, has_auth: bool, is_refused: bool
) -> None:
    if has_auth:
        await enable_auth(pair.source_client)
    with pytest.raises(PromotionFailed, match="--allow-unsafe-fence") if is_refused else nullcontext():
        await pair.promote(source=as_version(pair, version))
    assert await writable(pair) == ["source" if is_refused else "standby"]


async def test_promotion_with_allow_unsafe_fence_does_not_copy_auth_changes_made_after_fencing(
    autojump_clock: MockClock, pair: Pair
) -> None:
    async def fence_then_add_user(request: object) -> object:
        response = await pair.source_client.call(request)
        if not machine_of(pair.source).alarms.is_retired:
            await pair.source_client.call(m.AuthUserAddRequest(name=f"behind {request.memberID}", password="pw"))
        await trio.sleep(3)
        return response

    await enable_auth(pair.source_client)
    source = Intercepted(as_version(pair, "3.5.1"), m.AlarmAction.ACTIVATE, fence_then_add_user)
    await pair.promote(source=source, allows_unsafe_fence=True)
    assert [user.name for user in machine_of(pair.standby).auth.users()] == ["root"]
