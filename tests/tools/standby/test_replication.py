"""A standby copies its source exactly, serves nothing that must be current, and notices a different history."""

from dataclasses import replace
from pathlib import Path
from random import Random

import pytest
import trio
from trio.testing import MockClock

from tests.tools.standby.rig import (
    Intercepted,
    Pair,
    enable_auth,
    machine_of,
    open_pair,
    random_write,
    root_client,
    save_snapshot,
    start_from,
    wipe,
    without_identity,
)
from tests.tools.standby.steps import limit_bandwidth
from trioetcd.api import messages as m
from trioetcd.api.standby import Action, StandbyRequest
from trioetcd.client import AuthFailed, EtcdError, InvalidArgument, Unavailable, delete_op, put_op
from trioetcd.client.blocks import background
from trioetcd.scheduling.slicing import SliceSize
from trioetcd.storage.changes import Changes, Delete, Diverged, Put, Revision, encode_changes
from trioetcd.storage.identity.history import History, cut, decode_history, encode_history
from trioetcd.tools.standby.replication import ReplicationLoop
from trioetcd.tools.standby.session import NotStandby, StandbyClient, StandbySession, read_status
from trioetcd.tools.standby.snapshots import make_standby

NEXT = Changes(revisions=[Revision(3, [Put(b"next", b"v", 0, 3, 1)])])


async def test_revisions_leases_and_compactions_are_copied(autojump_clock: MockClock, pair: Pair) -> None:
    random, client = Random(1), pair.source_client
    async with pair.following():
        await client.lease_grant(700, lease_id=-7)
        for _ in range(100):
            await random_write(client, random)
            await trio.sleep(0.05)
        await client.compact(40)
        await pair.wait_equal()
        assert -7 in machine_of(pair.standby).leases
        await client.lease_revoke(-7)
        await trio.sleep(12)
    store = machine_of(pair.standby).store
    assert store.compact_revision == 40
    assert (await read_status(pair.standby_client)).verified_revision == store.revision > 80


async def test_users_and_passwords_are_copied(autojump_clock: MockClock, pair: Pair) -> None:
    async with pair.following():
        await enable_auth(pair.source_client)
        await pair.source_client.call(m.AuthUserAddRequest(name="alice", password="old"))
        await pair.source_client.call(m.AuthRoleAddRequest(name="r"))
        await pair.source_client.call(m.AuthRoleGrantPermissionRequest(name="r", perm=m.Permission(key=b"k")))
        await pair.wait_equal()
        await pair.source_client.call(m.AuthUserChangePasswordRequest(name="alice", password="new"))
    assert (await pair.standby.client.call(m.AuthenticateRequest(name="alice", password="new"))).token
    with pytest.raises(EtcdError, match="user name is empty"):
        await read_status(pair.standby.client)


async def test_a_standby_refuses_writes_and_linearizable_reads(autojump_clock: MockClock, pair: Pair) -> None:
    client = pair.standby.client
    for request in (
        m.PutRequest(key=b"k"),
        m.DeleteRangeRequest(key=b"first"),
        m.TxnRequest(success=[put_op("k", "v")]),
        m.RangeRequest(key=b"first"),
        m.TxnRequest(success=[m.RequestOp(request_range=m.RangeRequest(key=b"first"))]),
        m.TxnRequest(compare=[m.Compare(key=b"first")]),
        m.CompactionRequest(revision=2),
        m.LeaseGrantRequest(TTL=5),
        m.LeaseRevokeRequest(ID=1),
        m.LeaseTimeToLiveRequest(ID=1),
        m.LockRequest(name=b"lock"),
        m.LeaderRequest(name=b"election"),
        m.AuthRoleAddRequest(name="r"),
    ):
        with pytest.raises(EtcdError, match="is a standby"):
            await client.call(request)
    with pytest.raises(Unavailable, match="is a standby"):
        await client.lease_keep_alive(1)
    assert (await client.get("first", serializable=True)).kvs[0].value == b"1"


async def test_leases_do_not_expire_on_the_standby_while_the_replicator_is_down(
    autojump_clock: MockClock, pair: Pair
) -> None:
    async with pair.following():
        await pair.source_client.put("leased", "v", lease=(await pair.source_client.lease_grant(5)).ID)
    await trio.sleep(30)
    assert machine_of(pair.standby).store.get(b"leased")
    async with pair.following():
        assert not machine_of(pair.source).store.get(b"leased")
    assert not machine_of(pair.standby).leases


async def test_a_large_deletion_is_replicated_as_a_single_revision(autojump_clock: MockClock, tmp_path: Path) -> None:
    """Long keys make a deletion exceed one request. Interleaved keys keep a lease from looking like a range."""
    async with open_pair(tmp_path, max_txn_ops=1000, slice_size=SliceSize(deletions=100)) as pair, pair.following():
        client = pair.source_client
        await client.lease_grant(500, lease_id=1)
        await client.txn(success=[put_op(f"a{number:03}", "", lease=number % 2) for number in range(700)])
        await client.txn(success=[put_op(f"z{number:03}" + "x" * 2000, "") for number in range(600)])
        await pair.wait_equal()
        async with pair.standby.client.watch("", prefix=True) as watch:
            await client.lease_revoke(1)
            await client.txn(success=[delete_op("a", prefix=True), delete_op("z", prefix=True)])
            await client.put("a001", "again")
            assert [len(await watch.next_revision_events()) for _ in range(3)] == [350, 950, 1]


@pytest.mark.parametrize("bump", [0, 1000])
async def test_a_source_compacted_at_its_latest_revision_can_be_replicated(
    autojump_clock: MockClock, pair: Pair, bump: int
) -> None:
    await pair.source_client.compact((await pair.source_client.delete("first")).header.revision, physical=True)
    await save_snapshot(pair.source_client, pair.snapshot)
    if bump:
        await start_from(pair.source, pair.snapshot, lambda machine: machine.store.skip_revisions(bump))
        await save_snapshot(pair.source_client, pair.snapshot)
    await start_from(pair.standby, pair.snapshot, make_standby)
    assert (await pair.promote()).verified_revision == 3 + bump


@pytest.mark.parametrize(
    ("token", "values", "message"),
    [
        ("", "", "went back from revision 4 to 2"),
        ("", "xyz", "revision 4 has different content"),
        ("", "xb", "the source has hash"),
        ("other", "abc", "restored or replaced, or the endpoints are wrong"),
    ],
)
async def test_a_source_restored_from_an_older_snapshot_is_reported_as_diverged(
    autojump_clock: MockClock, pair: Pair, token: str, values: str, message: str
) -> None:
    async with pair.following():
        for value in "ab":
            await pair.source_client.put("k", value)
    if token:
        pair.source.members[0].config = replace(pair.source.members[0].config, initial_cluster_token=token)
    await start_from(pair.source, pair.snapshot, lambda _: None)
    await pair.source_client.get("k")  # reconnects
    for value in values:
        await pair.source_client.put("k", value)
    with pytest.raises(Diverged, match=message), without_identity(pair) as like_etcd:
        await like_etcd.follow()
    assert machine_of(pair.standby).store.revision == 4


async def test_swapping_source_and_standby_endpoints_fails_without_writing_to_the_source(
    autojump_clock: MockClock, pair: Pair
) -> None:
    await trio.sleep(10)
    before = machine_of(pair.source).applied
    with pytest.raises(NotStandby):
        await pair._replace(source_client=pair.standby.client, standby_client=pair.source.client).follow()
    assert machine_of(pair.source).applied == before


async def test_a_member_added_to_a_standby_cluster_is_also_in_standby_mode(
    autojump_clock: MockClock, pair: Pair
) -> None:
    session = await StandbySession.claim(pair.standby_client)
    added = await pair.standby.call_member_add(is_learner=True)
    await session.write(NEXT)
    await pair.standby.new_member(added).start()
    await pair.standby.wait_converged()
    assert pair.standby.members[1].parts.machine.standby.active


async def test_replication_requests_resent_after_a_standby_restart_are_applied_only_once(
    autojump_clock: MockClock, pair: Pair
) -> None:
    client, data = pair.standby_client, encode_changes(NEXT)
    await StandbySession.claim(client)
    for request in (StandbyRequest(Action.STAGE, 1, 1, data[:9]), StandbyRequest(Action.APPLY, 1, 2, data[9:])):
        await client.call(request)
        await pair.standby.members[0].stop()
        await pair.standby.start_all()
        await read_status(client)
        await client.call(request)
    assert machine_of(pair.standby).store.revision == 3


async def test_a_superseded_replicator_session_can_neither_write_nor_promote_the_standby(
    autojump_clock: MockClock, pair: Pair
) -> None:
    old = await StandbySession.claim(pair.standby_client)
    await StandbySession.claim(pair.standby_client)
    with pytest.raises(EtcdError, match="taken over"):
        await old.write(NEXT)
    with pytest.raises(EtcdError, match="taken over"):
        await old.open(2)


async def test_an_invalid_batch_of_changes_is_rejected_entirely(autojump_clock: MockClock, pair: Pair) -> None:
    client, good = pair.standby_client, NEXT.revisions[0].ops[0]
    await StandbySession.claim(client)
    for data in (b"", b"\xc1", b"\x81\xa1x" + b"\x91" * 100_000, encode_changes(Changes(leases={1: 0}))):
        with pytest.raises(InvalidArgument, match="invalid standby changes"):
            await client.call(StandbyRequest(Action.APPLY, 1, 1, data))
    for revision in (
        Revision(4, [good]),
        Revision(3, [good, Delete([b"x"])]),
        Revision(3, [good, Put(b"first", b"", 0, 2, 3)]),
    ):
        with pytest.raises(Diverged):
            await (await StandbySession.claim(client)).write(Changes(revisions=[revision]))
    assert machine_of(pair.standby).store.get(b"next") is None


async def test_a_second_replicator_takes_over_only_after_the_first_stops(autojump_clock: MockClock, pair: Pair) -> None:
    async with trio.open_nursery() as nursery:
        async with pair.following():
            await trio.sleep(1)
            nursery.start_soon(pair.follow)
            await trio.sleep(12)
            assert (await read_status(pair.standby_client)).session == 1
        await pair.source_client.put("k", "v")
        await pair.wait_equal()
        await pair.promote()  # ends the spare replicator


@pytest.mark.parametrize("side", ["source", "standby"])
async def test_the_standby_catches_up_on_a_large_revision_over_a_slow_link(
    autojump_clock: MockClock, pair: Pair, side: str
) -> None:
    """The backlog is one revision, which takes more than a minute to arrive."""
    await pair.source_client.txn(success=[put_op(f"k{number}", bytes(100_000)) for number in range(12)])
    limit_bandwidth(getattr(pair, side), 20_000)
    async with background() as nursery:
        nursery.start_soon(pair.follow)
        await pair.standby.wait_for(
            lambda: machine_of(pair.standby).store.get(b"k0"), "the keys to reach the standby", timeout_seconds=200
        )


async def test_the_replicator_reports_a_rejected_password_and_resumes_with_the_correct_password(
    autojump_clock: MockClock, pair: Pair
) -> None:
    async with pair.following():
        await enable_auth(pair.source_client)
    await pair.source_client.call(m.AuthUserChangePasswordRequest(name="root", password="new"))
    with pytest.raises(AuthFailed):
        await pair.follow()
    assert "authentication failed" in (await read_status(pair.standby_client)).error
    async with root_client(pair.source, "new") as source, root_client(pair.standby, "new") as renewed:
        standby = StandbyClient(pair.standby_client, renewed)
        async with pair._replace(source_client=source, standby_client=standby).following():
            await trio.sleep(10)
            await source.put("k", "v")
        assert not (await read_status(renewed)).error


async def test_replicator_health_and_lag_reflect_a_source_outage_and_recovery(
    autojump_clock: MockClock, pair: Pair
) -> None:
    follower = ReplicationLoop(hash_seconds=5, **pair.arguments)
    async with background() as nursery:
        nursery.start_soon(follower.run)
        await trio.sleep(2)
        assert (follower.problem, follower.is_active, follower.revision) == ("", True, 2)
        await pair.source.members[0].kill()
        await trio.sleep(20)
        assert "cannot connect" in follower.problem
        assert (follower.is_active, follower.lag_seconds >= 20, follower.interruptions > 0) == (False, True, True)
        await pair.source.start_all()
        await trio.sleep(10)
        assert (follower.problem, follower.lag_seconds < 1) == ("", True)


async def test_a_leader_that_opens_no_branch_delays_only_the_first_check_of_its_term(
    autojump_clock: MockClock, pair: Pair
) -> None:
    """Such a leader runs a release before 0.5.0."""

    async def close_last_branch(request: StandbyRequest) -> object:
        status = await pair.source_client.call(request)
        history = decode_history(status.history)
        status.history = encode_history(History(history.origin, history.revision, cut(history.branches, 2)))
        return status

    async with pair.following(source=Intercepted(pair.source_client, StandbyRequest, close_last_branch)):
        await trio.sleep(3)
        for number in range(20):
            revision = (await pair.source_client.put("k", str(number))).header.revision
            await trio.sleep(0.3)
            assert machine_of(pair.standby).store.revision == revision


async def test_a_standby_that_restarts_without_its_data_is_not_taken_for_promoted(
    autojump_clock: MockClock, pair: Pair
) -> None:
    async def lose_data() -> None:
        await trio.sleep(10)
        await wipe(pair.standby)

    async with background() as nursery:
        nursery.start_soon(lose_data)
        with pytest.raises(NotStandby), trio.fail_after(60):
            await pair.follow()


async def test_the_follower_returns_after_a_promotion(autojump_clock: MockClock, pair: Pair) -> None:
    with trio.fail_after(120):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(pair.follow)
            await trio.sleep(10)
            await pair.promote()
