"""The advice in the errors of `promote`, `follow` and `rejoin` works in the state that printed it."""

from contextlib import suppress
from pathlib import Path

import pytest
import trio
from trio.testing import MockClock

from tests.tools.standby.rig import (
    Intercepted,
    Pair,
    add_user_although_retired,
    enable_auth,
    machine_of,
    open_pair,
    root_client,
    save_snapshot,
    start_from,
    stop_all,
    wipe,
    without_identity,
    writable,
    write_and_compact,
)
from tests.tools.standby.steps import as_version, delaying_fence, has_keys, take_locks, write_keys
from trioetcd.api import messages as m
from trioetcd.api.errors import Code
from trioetcd.api.standby import Action
from trioetcd.client import AuthFailed, Client, Unavailable
from trioetcd.storage.changes import Diverged
from trioetcd.testing.cluster import MemoryCluster
from trioetcd.tools.standby.fence import unfence
from trioetcd.tools.standby.promotion import PromotionFailed
from trioetcd.tools.standby.session import StandbyClient, read_status
from trioetcd.tools.standby.snapshots import make_standby

PROMOTE_OR_UNFENCE = "run `trioetcd standby promote` again, or `trioetcd standby unfence`"


async def disarm(client: Client) -> None:
    for one in (await client.call(m.AlarmRequest())).alarms:
        await client.call(m.AlarmRequest(m.AlarmAction.DEACTIVATE, one.memberID, one.alarm))


@pytest.mark.parametrize("remedy", ["repair", "force"])
@pytest.mark.parametrize("names_member", [True, False], ids=["one member differs", "no majority agrees"])
async def test_a_corrupt_source_is_repaired_or_abandoned(
    autojump_clock: MockClock, tmp_path: Path, names_member: bool, remedy: str
) -> None:
    async with open_pair(tmp_path, 3, standby_size=1) as pair:
        client, corrupt = pair.source_client, pair.source.members[2]
        async with pair.following():
            await client.put("k", "v")
            await client.call(m.AlarmRequest(m.AlarmAction.ACTIVATE, corrupt.id * names_member, m.AlarmType.CORRUPT))
            await trio.sleep(3)
        assert not (await read_status(pair.standby_client)).error
        advice = "stop it, replace it and run `trioetcd alarm disarm` on the source, or use --force instead"
        with pytest.raises(PromotionFailed, match=advice):
            await pair.promote()
        if remedy == "repair":
            await corrupt.stop()
            await pair.source.remove_member(corrupt)
            await pair.source.add_member()
            await disarm(client)
        await (pair.promote() if remedy == "repair" else pair.force())
        assert (await writable(pair), await pair.standby_client.get_value("k")) == (["standby"], b"v")


@pytest.mark.parametrize(
    "remedy", ["Upgrade the source", "pass --allow-unsafe-fence", "stop the source and use --force"]
)
async def test_a_source_whose_fence_is_unsafe_can_be_replaced_in_three_ways(
    autojump_clock: MockClock, pair: Pair, remedy: str
) -> None:
    old = as_version(pair, "3.5.35")
    await enable_auth(pair.source_client)
    with pytest.raises(PromotionFailed, match=remedy):
        await pair.promote(source=old)
    await pair.source_client.put("last", "v")
    if remedy.endswith("--force"):
        async with pair.following(source=old):
            pass
        await stop_all(pair.source)
        await pair.force(source=old)
    elif remedy.endswith("--allow-unsafe-fence"):
        await pair.promote(source=old, allows_unsafe_fence=True)
    else:
        await pair.promote(source=as_version(pair, "3.5.36"))
    assert await pair.standby_client.get_value("last") == b"v"
    await pair.standby_client.put("k", "v")


@pytest.mark.parametrize("winner", ["source", "standby"])
@pytest.mark.parametrize("cause", ["may have been promoted", "could not be lifted", "still fenced by another attempt"])
async def test_a_fence_that_a_failed_promotion_leaves_is_resolved_by_either_command(
    autojump_clock: MockClock, pair: Pair, cause: str, winner: str
) -> None:
    async def fail(_: object) -> None:
        raise Unavailable(Code.UNAVAILABLE, "unreachable")

    await pair.source_client.put("k", "v")
    timeout = {"switch": trio.sleep_forever, "pause_seconds_max": 1}
    options = timeout | {"source": Intercepted(pair.source_client, m.AlarmAction.DEACTIVATE, fail)}
    if cause == "may have been promoted":
        options = {"switch": pair.standby.members[0].kill}
    elif cause.endswith("another attempt"):
        with suppress(PromotionFailed):
            await pair.promote(**options)
        options = timeout
    with pytest.raises(PromotionFailed, match=f"{cause}.*{PROMOTE_OR_UNFENCE}"):
        await pair.promote(**options)
    await pair.standby.start_all()
    assert await writable(pair) == []
    await (unfence(**pair.arguments) if winner == "source" else pair.promote())
    assert await writable(pair) == [winner]
    assert await getattr(pair, f"{winner}_client").get_value("k") == b"v"


async def test_unfence_lifts_a_fence_that_arrives_after_the_promotion_gave_up(
    autojump_clock: MockClock, pair: Pair
) -> None:
    async with trio.open_nursery() as nursery:
        with pytest.raises(PromotionFailed, match="starts to reject writes, run `trioetcd standby unfence`"):
            await pair.promote(source=delaying_fence(pair, nursery, 40), pause_seconds_max=1)
    assert await writable(pair) == []
    assert await unfence(**pair.arguments) == 1
    assert await writable(pair) == ["source"]


async def test_omitting_the_endpoints_forces_a_promotion_although_the_source_may_have_a_quorum(
    autojump_clock: MockClock, tmp_path: Path
) -> None:
    async with open_pair(tmp_path, 3, standby_size=1) as pair:
        first, *others = pair.source.members
        for member in others:
            await member.kill()
        with pytest.raises(PromotionFailed, match=r"may still have a quorum.*omit --source-endpoints"):
            await pair.force(source_endpoints=[first.client_url])
        await pair.force(source=None)
        assert await pair.standby_client.get_value("first") == b"1"


@pytest.mark.parametrize("is_compacted", [False, True])
async def test_a_standby_that_rejects_the_new_password_is_updated_with_both_passwords(
    autojump_clock: MockClock, pair: Pair, is_compacted: bool
) -> None:
    async with pair.following():
        await enable_auth(pair.source_client)
    await pair.source_client.call(m.AuthUserChangePasswordRequest(name="root", password="new"))
    async with root_client(pair.source, "new") as source, root_client(pair.standby, "new") as renewed:
        await (write_and_compact(source) if is_compacted else source.put("later", "1"))
        with pytest.raises(AuthFailed, match="pass the old one with --user, and the new one with --source-user"):
            await pair.follow(source=source, standby=StandbyClient(renewed, None))
        async with pair.following(source=source, standby=StandbyClient(pair.standby_client, renewed)):
            pass
        assert (await renewed.get("later", serializable=True)).kvs[0].value == b"1"


@pytest.mark.parametrize("remedy", ["--trust-source", "--discard-local-data"])
async def test_a_key_that_changes_just_before_the_download_needs_either_confirmation(
    autojump_clock: MockClock, pair: Pair, remedy: str
) -> None:
    async def change_first(request: object) -> object:
        await pair.source_client.put("first", "changed")
        return await pair.standby_client.call(request)

    with without_identity(pair) as pair:
        await write_and_compact(pair.source_client)
        with pytest.raises(Diverged, match=f"nothing proves.*{remedy}"):
            await pair.follow(standby=Intercepted(pair.standby_client, Action.CHECK, change_first))
        assert machine_of(pair.standby).store.revision == 2
        if remedy == "--discard-local-data":
            await pair.rejoin(may_discard=True)
        async with pair.following(trusts_source=remedy == "--trust-source"):
            pass


@pytest.mark.parametrize("state", ["diverged standby", "fenced former source"])
async def test_a_snapshot_that_is_saved_before_discarding_restores_the_discarded_data(
    autojump_clock: MockClock, pair: Pair, tmp_path: Path, state: str
) -> None:
    await write_keys(pair)
    if state == "diverged standby":
        await wipe(pair.source)
    else:
        await pair.promote()
        pair = pair.reversed()
        await add_user_although_retired(pair.standby, "only here")
        await pair.source_client.delete("only/", prefix=True)
    await pair.source_client.compact(await take_locks(pair.source_client, 40))
    with pytest.raises(Diverged, match=r"Save a snapshot .* then run `trioetcd standby rejoin --discard-local-data`"):
        await pair.rejoin()
    async with pair.standby_client.snapshot() as blobs:
        (tmp_path / "saved").write_bytes(b"".join([blob async for blob in blobs]))
    await pair.rejoin(may_discard=True)
    async with pair.following():
        assert not has_keys(pair)
    await start_from(pair.standby, tmp_path / "saved", lambda _: None)
    assert has_keys(pair)
    assert not machine_of(pair.standby).standby.active


async def test_a_standby_is_discarded_in_favor_of_an_unrelated_source(autojump_clock: MockClock, pair: Pair) -> None:
    async with pair.following():
        await trio.sleep(1)
    async with MemoryCluster(1, seed=9, initial_cluster_token="unrelated") as source, root_client(source) as client:
        pair = pair._replace(source=source, source_client=client)
        await write_and_compact(client)
        with pytest.raises(Diverged, match=r"the source is cluster .*rejoin --discard-local-data"):
            await pair.follow()
        await pair.rejoin(may_discard=True)
        async with pair.following():
            await client.put("k", "v")


@pytest.mark.parametrize("remedy", ["trioetcd compaction 3", "trioetcd standby init"])
async def test_a_former_source_with_its_own_users_is_discarded_in_either_way(
    autojump_clock: MockClock, pair: Pair, remedy: str
) -> None:
    await pair.promote()
    pair = pair.reversed()
    await add_user_although_retired(pair.standby, "only here")
    await pair.source_client.put("k", "v")
    with pytest.raises(Diverged, match=f"`{remedy}`"):
        await pair.rejoin(may_discard=True)
    if remedy.endswith("init"):
        await start_from(pair.standby, await save_snapshot(pair.source_client, pair.snapshot), make_standby)
    else:
        await pair.source_client.compact(int(remedy.rsplit(maxsplit=1)[-1]))
        await pair.rejoin(may_discard=True)
    async with pair.following():
        await pair.source_client.put("k", "later")


async def test_a_resync_continues_once_the_alarm_that_exposes_the_sources_users_is_gone(
    autojump_clock: MockClock, pair: Pair
) -> None:
    client = pair.source_client
    async with pair.following():
        await enable_auth(client)
    await write_and_compact(client)

    async def raise_alarm(request: object) -> object:
        await client.call(m.AlarmRequest(m.AlarmAction.ACTIVATE, pair.source.members[0].id, m.AlarmType.CORRUPT))
        return await pair.standby_client.call(request)

    old = pair._replace(source_client=as_version(pair, "3.5.35"))
    with pytest.raises(Unavailable, match="until its CORRUPT alarm is gone"):
        await old._replace(standby_client=Intercepted(pair.standby_client, Action.DEMOTE, raise_alarm)).rejoin()
    await disarm(client)
    async with old.following():
        pass
