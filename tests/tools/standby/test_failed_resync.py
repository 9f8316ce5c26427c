"""A resync or a rejoin that cannot finish stops no member, loses no data, and names a remedy that works."""

import errno
import re
from collections.abc import AsyncIterator
from contextlib import suppress
from pathlib import Path
from random import Random
from unittest.mock import patch

import pytest
import trio
from trio.testing import MockClock

from tests.tools.standby.rig import (
    Intercepted,
    Pair,
    enable_auth,
    machine_of,
    open_pair,
    root_client,
    writable,
    write_and_compact,
)
from tests.tools.standby.steps import wait_resynced
from trioetcd.api import messages as m
from trioetcd.api.standby import Action, StandbyRequest
from trioetcd.client import AuthFailed, EtcdError, InvalidArgument
from trioetcd.client.blocks import background
from trioetcd.node.reconfig.changes import Reconfiguration
from trioetcd.storage import schema
from trioetcd.storage.changes import Diverged
from trioetcd.storage.engine.transfer import write_pairs
from trioetcd.storage.mvcc.revision import first_record_of
from trioetcd.testing.cluster import MemoryCluster
from trioetcd.testing.member import MemoryMember
from trioetcd.tools.standby.promotion import PromotionFailed
from trioetcd.tools.standby.session import StandbySession, read_status
from trioetcd.tools.standby.snapshots import Position


@pytest.fixture
async def behind(tmp_path: Path) -> AsyncIterator[Pair]:
    """Three standby members that need a resync."""
    settings = {"snapshot_count": 5, "snapshot_catchup_entries": 2, "heartbeat_interval_ms": 200}
    async with open_pair(tmp_path, standby_size=3, standby_settings=settings) as pair:
        await write_and_compact(pair.source_client)
        yield pair


def run_out_of_space(_: int) -> None:
    raise OSError(errno.ENOSPC, "No space left on device")


def break_builds(*members: MemoryMember) -> None:
    for member in members:
        member.engines.receive = run_out_of_space


def mend_builds(*members: MemoryMember) -> None:
    for member in members:
        vars(member.engines).pop("receive", None)


def count_downloads(pair: Pair) -> list[None]:
    downloads, snapshot = [], pair.source_client.snapshot
    pair.source_client.snapshot = lambda: (downloads.append(None), snapshot())[1]
    return downloads


async def wait_error(pair: Pair) -> str:
    return await pair.standby.wait_for(
        lambda: machine_of(pair.standby).standby.status.error, "an error in the status", timeout_seconds=60
    )


async def restart_without_last_member(cluster: MemoryCluster) -> None:
    for member in cluster.members:
        await member.kill()
    async with trio.open_nursery() as nursery:
        for member in cluster.members[:-1]:
            nursery.start_soon(member.start)
    await trio.sleep(10)


@pytest.mark.parametrize("failing", [1, 3])
async def test_all_members_abandon_a_resync_that_any_of_them_cannot_build(
    autojump_clock: MockClock, behind: Pair, failing: int
) -> None:
    standby, downloads = behind.standby, count_downloads(behind)
    break_builds(*standby.members[:failing])
    async with background() as nursery:
        nursery.start_soon(behind.follow)
        assert re.search(r"abandoned.*member m\d.*No space left", await wait_error(behind))
        await trio.sleep(20)
    assert len(downloads) == 1
    for member in standby.members:  # the members read the votes again
        await member.kill()
    mend_builds(*standby.members)
    await standby.start_all()
    await standby.wait_converged()
    assert [one.parts.machine.store.revision for one in standby.members] == [2, 2, 2]
    async with behind.following():
        await wait_resynced(behind)
    assert not (await read_status(behind.standby_client)).error


async def test_a_standby_can_be_promoted_with_its_old_data_after_an_abandoned_resync(
    autojump_clock: MockClock, behind: Pair
) -> None:
    break_builds(*behind.standby.members)
    async with background() as nursery:
        nursery.start_soon(behind.follow)
        await wait_error(behind)
        await behind.force(source=None)
    assert [kv.key for kv in (await behind.standby_client.get("", prefix=True)).kvs] == [b"first"]


@pytest.mark.parametrize("remedy", ["start the member", "mend the disks", "remove the member and mend the disks"])
async def test_members_that_cannot_build_keep_running_while_another_member_is_down(
    autojump_clock: MockClock, behind: Pair, remedy: str
) -> None:
    """The member that is down may run a release that installs without voting."""
    standby = behind.standby
    await standby.members[2].kill()
    break_builds(*standby.members[:2])
    async with background() as nursery:
        nursery.start_soon(behind.follow)
        await trio.sleep(15)
    assert machine_of(standby).standby.status.is_installing
    assert (await standby.members[0].client.get("first", serializable=True)).kvs
    if remedy == "start the member":
        await standby.start_all()
        assert "abandoned" in await wait_error(behind)
    else:
        if remedy.startswith("remove"):  # an unapplied configuration change prevents elections after the restart
            removal = m.MemberRemoveRequest(ID=standby.members[2].id)
            with pytest.raises(EtcdError, match="while a resync is being installed"), trio.fail_after(10):
                await standby.members[0].client.call(removal)
            # A member that has not reached the INSTALL entry yet can still propose the change.
            with patch.object(Reconfiguration, "_refuse_during_install"), suppress(EtcdError), trio.move_on_after(10):
                await standby.members[0].client.call(removal)
            for member in standby.running:
                await member.stop()
                with trio.fail_after(60):
                    await member.start()
        mend_builds(*standby.members)
        await wait_resynced(behind)
    await standby.wait_converged()


async def test_a_member_that_cannot_build_catches_up_from_a_snapshot_of_the_leader(
    autojump_clock: MockClock, behind: Pair
) -> None:
    standby = behind.standby
    stuck = standby.others(await standby.wait_leader())[0]
    client = standby.others(stuck)[0].client

    def cut_off_and_fail(_: int) -> None:
        standby.isolate(stuck)
        raise OSError(errno.EIO, "Input/output error")

    receive, stuck.engines.receive = stuck.engines.receive, cut_off_and_fail
    async with behind._replace(standby_client=client).following():
        await trio.sleep(20)
    installing = stuck.parts.machine.applied.index
    stuck.engines.receive = lambda index: (receive if index > installing else run_out_of_space)(index)
    standby.heal()
    await standby.wait_converged(timeout_seconds=120)


@pytest.mark.parametrize("seed", range(4))
async def test_members_reach_the_same_decision_through_crashes_and_failing_disks(
    autojump_clock: MockClock, behind: Pair, seed: int
) -> None:
    random, standby = Random(seed), behind.standby
    installing = trio.Event()

    async def note(request: object) -> object:
        installing.set()
        return await behind.standby_client.call(request)

    for member in standby.members:
        member.disk_seconds = random.choice([0.01, 0.05, 0.3])
    break_builds(*random.sample(standby.members, random.randrange(3)))
    async with background() as nursery:
        nursery.start_soon(
            behind._replace(standby_client=Intercepted(behind.standby_client, Action.INSTALL, note)).follow
        )
        await installing.wait()
        for _ in range(6):
            await trio.sleep(random.uniform(0, 1))
            member = random.choice(standby.members)
            await member.kill()
            random.choice([break_builds, mend_builds])(member)
            await member.start()
    mend_builds(*standby.members)
    await standby.wait_converged(timeout_seconds=200)


async def test_nothing_is_downloaded_while_any_member_lacks_space(autojump_clock: MockClock, behind: Pair) -> None:
    for number in range(4):
        await behind.source_client.put(f"large/{number}", bytes(1_000_000))
    small, downloads = behind.standby.members[2], count_downloads(behind)
    await leave_spare(small, 6_000_000)
    async with background() as nursery:
        nursery.start_soon(behind.follow)
        assert re.search(r"member m2 .*needs 1\d MB.*free some space", await wait_error(behind))
        await trio.sleep(12)
        assert not downloads
        small.filesystem.capacity_bytes = None
        await wait_resynced(behind)


async def leave_spare(member: MemoryMember, spare_bytes: int) -> None:
    member.filesystem.capacity_bytes = 1 << 40
    member.filesystem.capacity_bytes -= await member.parts.disk_space.spare_bytes() - spare_bytes
    await trio.sleep(3)


async def test_install_is_refused_if_a_member_has_lost_its_space(autojump_clock: MockClock, behind: Pair) -> None:
    """This also protects the standby from a replicator of 0.4.0, which checks nothing."""
    session = await StandbySession.claim(behind.standby_client)
    await session.load(bytes(3_000_000))
    await leave_spare(behind.standby.members[2], 1_000_000)
    with pytest.raises(EtcdError, match=r"member m2 .*free some space"):
        await behind.standby_client.call(StandbyRequest(Action.INSTALL, 1, session.status.sequence + 1, revision=9))


@pytest.mark.parametrize(
    "pair_",
    [
        (first_record_of(9), b"short"),
        (schema.REVISION_PREFIX + b"x", bytes(40)),
        (schema.id_key(schema.LEASE_PREFIX, 1), b"\x01"),
        (schema.LEASE_PREFIX, b"\x92\x01\x01"),
        (schema.AUTH_CONFIG, b"\xc1"),
        (schema.AUTH_USER_PREFIX + b"a", b"\x90"),
        (schema.AUTH_ROLE_PREFIX + b"a", b"\x92\xa1a\x01"),
    ],
)
async def test_a_snapshot_with_an_unreadable_record_is_abandoned(
    autojump_clock: MockClock, pair: Pair, pair_: tuple[bytes, bytes]
) -> None:
    session = await StandbySession.claim(pair.standby_client)
    await session.load(b"".join(write_pairs([pair_])))
    with pytest.raises(Diverged, match="snapshot of the source was invalid"):
        await session.install(Position(9, 0, (1, False)), source_id=1)
    assert machine_of(pair.standby).store.get(b"first")


async def test_a_client_cannot_vote(autojump_clock: MockClock, pair: Pair) -> None:
    with pytest.raises(InvalidArgument, match="unknown standby action"):
        await pair.standby_client.call(StandbyRequest(102, session=-1))


async def test_a_resync_needs_only_a_quorum(autojump_clock: MockClock, behind: Pair) -> None:
    await restart_without_last_member(behind.standby)
    async with background() as nursery:
        nursery.start_soon(behind.follow)
        await trio.sleep(35)
        status = await read_status(behind.standby_client)
        assert (status.error, status.source_revision) == ("", status.header.revision)
        await behind.standby.start_all()
        await wait_resynced(behind)


async def test_a_rejoin_needs_only_a_quorum(autojump_clock: MockClock, tmp_path: Path) -> None:
    async with open_pair(tmp_path, 3) as pair:
        async with pair.following():
            await trio.sleep(1)
        await pair.force(source=None)
        await restart_without_last_member(pair.source)
        await pair.reversed().rejoin()
        assert await writable(pair) == ["standby"]
        await pair.source.start_all()
        await pair.reversed().promote()
        assert await writable(pair) == ["source"]


@pytest.mark.parametrize("remedy", ["free disk space", "start the missing member"])
async def test_members_can_be_changed_again_once_a_stuck_resync_is_resolved(
    autojump_clock: MockClock, behind: Pair, remedy: str
) -> None:
    standby = behind.standby
    await standby.members[2].kill()
    break_builds(*standby.members[:2])
    async with background() as nursery:
        nursery.start_soon(behind.follow)
        await trio.sleep(15)
    removal = m.MemberRemoveRequest(ID=standby.members[2].id)
    with pytest.raises(EtcdError, match=f"while a resync is being installed.*{remedy}"):
        await standby.members[0].client.call(removal)
    if remedy == "free disk space":
        mend_builds(*standby.members)
        await wait_resynced(behind)
    else:
        await standby.start_all()
        await wait_error(behind)
    await trio.sleep(10)
    assert len((await standby.members[0].client.call(removal)).members) == 2
    assert machine_of(standby).store.get(b"first")


@pytest.mark.parametrize("when", ["before the download", "before the install", "during the install"])
async def test_a_rejoin_that_lacks_space_succeeds_when_it_is_repeated_with_more(
    autojump_clock: MockClock, pair: Pair, when: str
) -> None:
    await pair.promote()
    back = pair.reversed()
    (member,) = back.standby.members
    for number in range(3):  # the space is measured before each step of the build
        await back.source_client.put(f"large/{number}", bytes(1_000_000))
    await write_and_compact(back.source_client)
    receive = member.engines.receive

    async def fill_then_send(request: object) -> object:
        await leave_spare(member, 0)
        return await back.standby_client.call(request)

    def fill_then_receive(index: int) -> object:
        member.filesystem.capacity_bytes = 50_000_000  # less than the member's reserve
        return receive(index)

    client = back.standby_client
    if when == "during the install":
        member.engines.receive = fill_then_receive
    else:
        client = Intercepted(client, Action.CHECK if "download" in when else Action.INSTALL, fill_then_send)
    with pytest.raises(EtcdError, match=r"or enlarge its disk\. Then run `trioetcd standby rejoin` again"):
        await back._replace(standby_client=client).rejoin()
    assert not machine_of(back.standby).standby.status.snapshot_chunks, "they would take the space for the next attempt"
    mend_builds(member)
    member.filesystem.capacity_bytes = None
    await trio.sleep(3)
    assert (await back.rejoin()).has_resynced
    await back.wait_equal()


async def test_an_operator_can_log_in_and_read_the_cause_during_a_stuck_resync(
    autojump_clock: MockClock, tmp_path: Path
) -> None:
    async with open_pair(tmp_path, standby_size=3) as pair:
        async with pair.following():
            await enable_auth(pair.source_client)
        await write_and_compact(pair.source_client)
        await pair.standby.members[2].kill()
        break_builds(*pair.standby.members[:2])
        async with background() as nursery:
            nursery.start_soon(pair.follow)
            await trio.sleep(25)
        assert machine_of(pair.standby).standby.status.is_installing
        async with root_client(pair.standby) as operator, root_client(pair.standby, "wrong") as mistaken:
            assert (await operator.get("first", serializable=True)).kvs
            assert "No space left" in (await read_status(operator)).install_failure
            with pytest.raises(PromotionFailed, match=r"cannot finish installing.*No space left"):
                await pair.force(source=None, standby=operator)
            with pytest.raises(AuthFailed):
                await mistaken.get("first", serializable=True)
            mend_builds(*pair.standby.members)
            await wait_resynced(pair)
            assert (await operator.get("later", serializable=True)).kvs
