"""A standby recovers from a snapshot, and a former source becomes a standby, without losing data unasked."""

from pathlib import Path
from random import Random

import pytest
import trio
from trio.testing import MockClock

from tests.node.faults import power_off_at
from tests.tools.standby.rig import (
    Intercepted,
    Pair,
    add_user_although_retired,
    enable_auth,
    machine_of,
    open_pair,
    random_write,
    start_from,
    writable,
    write_and_compact,
)
from trioetcd.api import messages as m
from trioetcd.api.standby import Action
from trioetcd.client import Compacted, EtcdError, put_op
from trioetcd.client.blocks import background
from trioetcd.storage.changes import Diverged
from trioetcd.storage.schema import META_STANDBY_SNAPSHOT, prefix_end
from trioetcd.tools.standby.session import StandbySession, read_status
from trioetcd.tools.standby.snapshots import Position


async def hang(_: object) -> None:
    await trio.sleep_forever()


def staged_chunks(pair: Pair) -> int:
    return len([*machine_of(pair.standby).engine.range(META_STANDBY_SNAPSHOT, prefix_end(META_STANDBY_SNAPSHOT))])


async def test_a_standby_resyncs_after_the_source_compacts_past_its_revision(
    autojump_clock: MockClock, tmp_path: Path
) -> None:
    async with open_pair(tmp_path, 3) as pair:
        client, random = pair.source_client, Random(1)
        async with pair.following():
            await enable_auth(client)
            for page in range(3):  # the keys are compared in pages
                await client.txn(success=[put_op(f"old/{page}/{number}", "v") for number in range(100)])
            for _ in range(30):
                await random_write(client, random)
        await pair.standby.members[2].kill()
        async with pair.standby_client.watch("later") as watch:
            for number in range(3):  # several chunks
                await client.put(f"large/{number}", bytes(900_000), lease=(await client.lease_grant(900)).ID)
                await random_write(client, random)
            await client.call(m.AuthUserAddRequest(name="alice", password="pw"))
            await write_and_compact(client)
            async with pair.following():
                with pytest.raises(Compacted), trio.fail_after(60):
                    await anext(watch)
                await client.put("after", "v")
        await pair.standby.start_all()
        await pair.standby.wait_converged()
        assert (staged_chunks(pair), (await read_status(pair.standby_client)).error) == (0, "")
        await pair.promote()


async def test_the_standby_survives_a_power_loss_at_any_point_of_installing_a_snapshot(
    autojump_clock: MockClock, pair: Pair
) -> None:
    (member,) = pair.standby.members
    for operation in range(1, 100):
        await write_and_compact(pair.source_client)

        async def arm(request: object, operation: int = operation) -> object:
            if member.is_running and member.before_operation is None:
                power_off_at(member, operation)
            return await pair.standby_client.call(request)

        async with background() as nursery:
            nursery.start_soon(
                pair._replace(standby_client=Intercepted(pair.standby_client, Action.INSTALL, arm)).follow
            )
            revision = machine_of(pair.source).store.revision
            await pair.standby.wait_for(
                lambda at=revision: not member.is_running or (member.parts.applier.applied_index and is_done(pair, at)),
                "the resync to finish",
            )
        member.before_operation = None
        if member.is_running:
            assert operation > 10
            return
        await member.wait_ended()
        await member.start()
        async with pair.following():
            pass
    raise AssertionError("the resync never finished")


def is_done(pair: Pair, revision: int) -> bool:
    (member,) = pair.standby.members
    return member.parts.machine.store.revision == revision and not member.parts.snapshotter.is_installing


async def test_a_standby_promoted_during_a_resync_keeps_its_previous_data(
    autojump_clock: MockClock, pair: Pair
) -> None:
    async def promote_first(request: object) -> object:
        assert staged_chunks(pair)
        await pair.force(source=None)
        return await pair.standby_client.call(request)

    await write_and_compact(pair.source_client)
    await pair._replace(standby_client=Intercepted(pair.standby_client, Action.INSTALL, promote_first)).follow()
    assert [kv.key for kv in (await pair.standby_client.get("", prefix=True)).kvs] == [b"first"]
    await trio.sleep(1)
    assert staged_chunks(pair) == 0


async def test_resync_with_an_invalid_snapshot_fails_and_keeps_the_standby_data(
    autojump_clock: MockClock, pair: Pair
) -> None:
    session = await StandbySession.claim(pair.standby_client)
    await session.load(b"not a snapshot")
    with pytest.raises(Diverged, match="snapshot of the source was invalid"):
        await session.install(Position(9, 0, (1, False)), source_id=1)
    await pair.standby.members[0].kill()
    await pair.standby.start_all()
    await pair.promote()
    assert await pair.standby_client.get_value("first") == b"1"


@pytest.mark.parametrize("evidence", ["bump", "different key", "seen going back"])
async def test_a_source_restored_from_backup_overwrites_the_standby_only_with_confirmation(
    autojump_clock: MockClock, pair: Pair, evidence: str
) -> None:
    client = pair.source_client
    async with pair.following():
        await client.put("only copy", "v")
    await start_from(pair.source, pair.snapshot, lambda it: it.store.skip_revisions(9) if evidence == "bump" else None)
    await client.get("first")  # reconnects
    if evidence == "seen going back":
        with pytest.raises(Diverged, match="went back"):
            await pair.follow()
        await client.delete("first")
    await write_and_compact(client)
    with pytest.raises(Diverged, match=r"restored or replaced.*--discard-local-data"):
        await pair.follow()
    with pytest.raises(Diverged, match="--discard-local-data"):
        await pair.rejoin()
    assert machine_of(pair.standby).store.get(b"only copy")
    assert (await pair.rejoin(may_discard=True)).has_resynced
    async with pair.following():
        await pair.source.client.put("k", "v")


async def test_a_resync_that_reuses_revisions_leaves_no_cached_list_behind(
    autojump_clock: MockClock, pair: Pair
) -> None:
    async def write(value: bytes) -> None:
        await pair.source_client.txn(success=[put_op(f"list/{number}", value) for number in range(20)])

    async def read_standby() -> set[tuple[int, bytes]]:
        response = await pair.standby_client.call(m.RangeRequest(b"list/", b"list0", serializable=True))
        return {(kv.mod_revision, kv.value) for kv in response.kvs}

    async with pair.following():
        await write(b"old")
    assert await read_standby() == {(3, b"old")}
    await start_from(pair.source, pair.snapshot, lambda _: None)
    await pair.source_client.get("first")  # reconnects
    await write(b"new")
    await write_and_compact(pair.source_client)
    assert (await pair.rejoin(may_discard=True)).has_resynced
    assert await read_standby() == {(3, b"new")}


@pytest.mark.parametrize("is_compacted", [False, True])
async def test_the_old_source_rejoins_as_a_standby_and_fails_back_after_a_fenced_promotion(
    autojump_clock: MockClock, pair: Pair, is_compacted: bool
) -> None:
    await enable_auth(pair.source_client)
    await pair.source_client.put("leased", "v", lease=(await pair.source_client.lease_grant(600)).ID)
    for _ in range(3):
        await pair.promote()
        pair = pair.reversed()
        await pair.source_client.call(m.AuthRoleAddRequest(name=f"r{trio.current_time()}"))
        await (write_and_compact(pair.source_client) if is_compacted else pair.source_client.put("later", "v"))
        assert (await pair.rejoin()).has_resynced == is_compacted
        assert not (await pair.rejoin()).has_resynced
        assert await writable(pair) == ["source"]
        async with pair.following():
            pass
    assert await pair.source_client.get_value("leased") == b"v"


async def test_rejoin_after_a_forced_promotion_needs_confirmation_to_discard_unreplicated_writes(
    autojump_clock: MockClock, pair: Pair
) -> None:
    async with pair.following():
        pass
    await pair.source_client.put("first", "never copied")
    await pair.force(source=None)
    back = pair.reversed()
    with pytest.raises(Diverged, match="revisions 3 to 3 exist only on this cluster"):
        await back.rejoin()
    assert await pair.source_client.get_value("first") == b"never copied"
    with trio.move_on_after(5):
        stuck = Intercepted(back.standby_client, Action.LOAD, hang)
        await back._replace(standby_client=stuck).rejoin(may_discard=True)
    assert "has not finished" in (await read_status(back.standby_client)).error
    with pytest.raises(Diverged, match="--discard-local-data"):
        await back.rejoin()
    await back.rejoin(may_discard=True)
    await back.promote()
    assert await pair.source_client.get_value("first") == b"1"


async def test_rejoin_needs_confirmation_if_a_user_was_added_after_fencing(
    autojump_clock: MockClock, pair: Pair
) -> None:
    await pair.promote()
    await add_user_although_retired(pair.source, "alice")
    with pytest.raises(Diverged, match="users or roles changed"):
        await pair.reversed().rejoin()
    with pytest.raises(Diverged, match="must be compacted at a revision above 2"):
        await pair.reversed().rejoin(may_discard=True)


async def test_rejoin_fails_rather_than_discard_a_concurrent_write_to_the_old_source(
    autojump_clock: MockClock, pair: Pair
) -> None:
    async def write_first(request: object) -> object:
        await pair.source_client.put("late", "v")
        return await pair.source_client.call(request)

    async with pair.following():
        await trio.sleep(1)
    await pair.force(source=None)
    back = pair.reversed()._replace(standby_client=Intercepted(pair.source_client, Action.DEMOTE, write_first))
    with pytest.raises(EtcdError, match="still receiving writes"):
        await back.rejoin()
    assert await pair.source_client.get_value("late") == b"v"
    await pair.reversed().rejoin(may_discard=True)  # the clients have stopped


@pytest.mark.parametrize("is_promoted", [False, True])
async def test_rejoin_with_swapped_endpoints_does_not_demote_the_writable_cluster(
    autojump_clock: MockClock, pair: Pair, is_promoted: bool
) -> None:
    if is_promoted:
        await pair.promote()
    with pytest.raises((Diverged, EtcdError), match="is fenced" if is_promoted else "is a standby"):
        await (pair if is_promoted else pair.reversed()).rejoin(may_discard=True)
    assert await writable(pair) == ["standby" if is_promoted else "source"]
    await (pair.reversed() if is_promoted else pair).rejoin()


@pytest.mark.parametrize(("size", "is_behind"), [(1, False), (1, True), (3, False), (3, True)])
async def test_rejoin_on_a_slow_disk_recognizes_its_own_repeated_requests(
    autojump_clock: MockClock, tmp_path: Path, size: int, is_behind: bool
) -> None:
    # A leader whose fsync outlasts the election timeout may hand over, and no election can finish on such disks.
    timing = {"heartbeat_interval_ms": 500, "election_timeout_ms": 5000} if size > 1 and is_behind else {}
    async with open_pair(tmp_path, size, standby_size=1, **timing) as pair:
        async with pair.following():
            await trio.sleep(1)
        await pair.promote()
        back = pair.reversed()
        if is_behind:
            await write_and_compact(back.source_client)
        for member in back.standby.members:
            member.disk_seconds = 2.5
        with trio.fail_after(150):
            assert (await back.rejoin()).has_resynced == is_behind
        assert (await read_status(back.standby_client)).active


async def test_rejoin_resends_a_lost_demotion_that_follows_a_lost_response(
    autojump_clock: MockClock, pair: Pair
) -> None:
    async def lose_response(request: object) -> None:
        await hang(await pair.source_client.call(request))

    async def demote(request: object) -> object:
        return await next(fates, pair.source_client.call)(request)

    fates = iter((lose_response, pair.source_client.call, hang))
    async with pair.following():
        await trio.sleep(1)
    await pair.promote()
    await pair.reversed()._replace(standby_client=Intercepted(pair.source_client, Action.DEMOTE, demote)).rejoin()
    assert (await read_status(pair.source_client)).active
