"""A source that has lost data never overwrites its standby without confirmation, and an intact one needs none."""

import re
from contextlib import nullcontext

import pytest
import trio
from trio.testing import MockClock

from tests.tools.standby.rig import (
    Intercepted,
    Pair,
    copy_disks,
    machine_of,
    open_pair,
    save_snapshot,
    start_again,
    start_from,
    stop_all,
    wipe,
    without_identity,
    write_and_compact,
)
from tests.tools.standby.steps import has_keys, take_locks, write_keys
from trioetcd.api import messages as m
from trioetcd.api.standby import Action
from trioetcd.node.consensus.proposals import Proposals
from trioetcd.storage.changes import Diverged
from trioetcd.storage.internal_ops import MemberAttributes
from trioetcd.tools.standby.promotion import PromotionFailed
from trioetcd.tools.standby.session import read_status
from trioetcd.tools.standby.snapshots import make_standby


@pytest.mark.parametrize("has_identity", [True, False])
@pytest.mark.parametrize("mistake", ["wipe", "restore", "roll back"])
async def test_a_source_that_lost_data_and_left_no_trace_does_not_erase_the_standby(
    autojump_clock: MockClock, pair: Pair, mistake: str, has_identity: bool
) -> None:
    roll_back = await copy_disks(pair.source)
    with nullcontext(pair) if has_identity else without_identity(pair) as pair:
        await write_keys(pair)
        if mistake == "restore":
            await start_from(pair.source, pair.snapshot, lambda _: None)
        else:
            await (wipe(pair.source) if mistake == "wipe" else roll_back())
        await pair.source_client.compact(await take_locks(pair.source_client, 40))
        cause = "restored or replaced" if has_identity else "nothing proves"
        for command in (pair.rejoin, pair.follow, pair.follow):
            with pytest.raises(Diverged, match=f"{cause}.*--discard-local-data"), trio.fail_after(60):
                await command()
        assert has_keys(pair)
        assert cause in (await read_status(pair.standby_client)).error
        await pair.rejoin(may_discard=True)
        async with pair.following():
            await pair.source_client.put("k", "v")


async def test_a_source_that_is_wiped_just_before_the_download_does_not_erase_the_standby(
    autojump_clock: MockClock, pair: Pair
) -> None:
    async def wipe_first(request: object) -> object:
        await wipe(pair.source)
        await take_locks(pair.source_client, 40)
        return await pair.standby_client.call(request)

    await write_keys(pair)
    await write_and_compact(pair.source_client)
    with pytest.raises(Diverged, match="restored or replaced"), trio.fail_after(60):
        await pair.follow(standby=Intercepted(pair.standby_client, Action.CHECK, wipe_first))
    assert has_keys(pair)
    with pytest.raises(Diverged, match="run `trioetcd compaction"):
        await pair.rejoin(may_discard=True)
    await pair.source_client.compact(machine_of(pair.source).store.revision)
    await pair.rejoin(may_discard=True)
    await pair.wait_equal()


@pytest.mark.parametrize("has_identity", [True, False])
async def test_a_wiped_source_that_was_compacted_at_the_standbys_revision_is_not_followed(
    autojump_clock: MockClock, pair: Pair, has_identity: bool
) -> None:
    """The last revision has no events left to compare."""
    with nullcontext(pair) if has_identity else without_identity(pair) as pair:
        await write_keys(pair)
        await wipe(pair.source)
        await pair.source_client.compact(await take_locks(pair.source_client, 26))
        await pair.source_client.put("foreign", "v")
        before = await read_status(pair.standby_client)
        with pytest.raises(Diverged, match="restored or replaced"), trio.fail_after(60):
            await pair.follow()
    after = await read_status(pair.standby_client)
    assert (after.header.revision, after.synced_ms) == (27, before.synced_ms)


async def test_writes_that_precede_a_new_leaders_branch_leave_the_standby_with_proof(
    autojump_clock: MockClock, tmp_path, monkeypatch
) -> None:
    submit = Proposals.submit

    async def announce_late(proposals, request, **options):
        if isinstance(request.op, MemberAttributes):
            await trio.sleep(0.3)
        return await submit(proposals, request, **options)

    async with open_pair(tmp_path, 3, standby_size=1) as pair:
        async with pair.following():
            await pair.wait_equal()
            monkeypatch.setattr(Proposals, "submit", announce_late)
            leader = await pair.source.wait_leader()
            await leader.client.call(m.MoveLeaderRequest(targetID=pair.source.others(leader)[0].id))
            await pair.source_client.put("copied", "v")
        await pair.source_client.delete("", prefix=True)  # leaves no key as evidence
        await write_and_compact(pair.source_client)
        async with pair.following():
            pass


@pytest.mark.parametrize("event", ["elections", "restore", "restore with a bump"])
async def test_a_source_that_still_has_all_data_resyncs_the_standby_without_confirmation(
    autojump_clock: MockClock, pair: Pair, event: str
) -> None:
    async with pair.following():
        await stop_all(pair.source)
        await start_again(pair.source)
        await pair.source_client.put("copied", "v")
    await pair.source_client.delete("", prefix=True)  # leaves no key as evidence
    if event == "elections":
        for _ in range(3):
            await stop_all(pair.source)
            await start_again(pair.source)
    else:
        await save_snapshot(pair.source_client, pair.snapshot)
        await start_from(pair.source, pair.snapshot, lambda it: it.store.skip_revisions(9) if "bump" in event else None)
    for _ in range(2):  # the second resync relies on the history that the first has stored
        await write_and_compact(pair.source_client)
        with pytest.raises(PromotionFailed, match="run `trioetcd standby follow` to resync"):
            await pair.promote()
        async with pair.following():
            pass
    await pair.promote()


async def test_a_source_without_identity_resyncs_the_standby_if_no_key_is_lost_or_it_is_trusted(
    autojump_clock: MockClock, pair: Pair
) -> None:
    with without_identity(pair) as pair:
        for page in range(3):  # the keys are compared in pages
            async with pair.following():
                for number in range(90):
                    await pair.source_client.put(f"{number}/{page}", "v")
        for number in range(250):
            await pair.source_client.put(f"1/new/{number}", "v")
        await write_and_compact(pair.source_client)
        async with pair.following():
            pass
        await pair.source_client.put("9/2", "changed")
        await pair.source_client.compact(await take_locks(pair.source_client, 0))
        with pytest.raises(Diverged, match=r"nothing proves.*--trust-source"):
            await pair.follow()
        async with pair.following(trusts_source=True):
            pass


@pytest.mark.parametrize("source_revision", [3, 40])
async def test_the_remedies_work_if_the_source_is_not_compacted_past_the_standby(
    autojump_clock: MockClock, pair: Pair, source_revision: int
) -> None:
    await write_keys(pair)
    await wipe(pair.source)
    await take_locks(pair.source_client, source_revision)
    with pytest.raises(Diverged, match="--discard-local-data"):
        await pair.follow()
    with pytest.raises(Diverged, match="trioetcd standby init") as caught:
        await pair.rejoin(may_discard=True)
    if source_revision > 27:
        await pair.source_client.compact(int(re.findall(r"`trioetcd compaction (\d+)`", str(caught.value))[0]))
        await pair.rejoin(may_discard=True)
    else:
        assert "trioetcd compaction" not in str(caught.value)
        await start_from(pair.standby, await save_snapshot(pair.source_client, pair.snapshot), make_standby)
    async with pair.following():
        await pair.source_client.put("k", "v")
