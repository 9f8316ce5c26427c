"""Follows the advice of a member whose real disk fills up while it builds the database for a resync."""

import os
import shutil
from contextlib import ExitStack
from random import Random
from unittest.mock import patch

import pytest
import trio

from tests.node.space.real_disks import Lines, put_on_disk
from tests.process.small_disk import filled, small_disk
from tests.tools.standby.rig import (
    Pair,
    enable_auth,
    machine_of,
    root_client,
    save_snapshot,
    simulated_runtime,
    start_again,
    start_from,
    write_and_compact,
)
from tests.tools.standby.steps import wait_resynced
from trioetcd.client.blocks import background
from trioetcd.node.service.standby import ResyncCheck
from trioetcd.node.space.disk_monitor import DATABASE_RESERVE_BYTES
from trioetcd.storage.engine.transfer import write_pairs
from trioetcd.storage.mvcc.revision import first_record_of
from trioetcd.storage.wal.segment import SEGMENT_BYTES
from trioetcd.testing.cluster import MemoryCluster
from trioetcd.tools.standby.session import Blocked, StandbySession, read_status
from trioetcd.tools.standby.snapshots import Position, make_standby


@pytest.mark.parametrize("size", [1, 3], ids=["abandoned", "stuck while a member is down"])
async def test_the_resync_finishes_after_the_advice_is_followed(autojump_clock, tmp_path, size):
    log = Lines()
    with small_disk(tmp_path / "disk") as disk, ExitStack() as filler:
        async with (
            MemoryCluster(1, bcrypt_cost=4) as source,
            MemoryCluster(size, seed=1, start=False, initial_cluster_token="standby", log=log.logger) as standby,
            root_client(source) as client,
            root_client(standby) as copy,
            background() as nursery,
        ):
            await client.put("first", "1")
            await enable_auth(client)
            pair = Pair(source, standby, client, copy, await save_snapshot(client, tmp_path / "s"), simulated_runtime())
            for member in standby.members:
                put_on_disk(member, disk / member.name)
                member.wipe = lambda: None
            await start_from(standby, pair.snapshot, make_standby)
            await trio.sleep(5)
            for member in standby.members[2:]:
                await member.stop()
            await (await StandbySession.claim(copy)).load(Random(0).randbytes(20_000_000))  # an earlier attempt
            for number in range(3):
                await client.put(f"large/{number}", Random(number).randbytes(1_000_000))
            await write_and_compact(client)

            for member in standby.running:

                def fill_then_receive(index, receive=member.engines.receive):
                    if not (disk / "filler").exists():
                        filler.enter_context(filled(disk, left_bytes=DATABASE_RESERVE_BYTES))
                    return receive(index)

                member.engines.receive = fill_then_receive
            nursery.start_soon(pair.follow)
            failure, *_ = await standby.wait_for(lambda: log.having("failed to build"), "a failure", timeout_seconds=60)
            await trio.sleep(10)
            assert machine_of(standby).standby.status.is_installing == (size == 3)
            assert failure["error"].endswith("for the new database: free some space, or enlarge its disk")
            if size == 3:
                async with root_client(standby) as operator:
                    assert "ran out of disk space" in (await read_status(operator)).install_failure
            os.truncate(disk / "filler", 0)
            await wait_resynced(pair)
            await pair.wait_equal()


async def test_abandoning_a_resync_frees_the_staged_data_without_needing_space(autojump_clock, tmp_path):
    """48 chunks fill LevelDB's memtable three times. If they were stored there, the next write would start a merge."""
    free_bytes, chunks = 24_000_000, [Random(number).randbytes(1 << 20) for number in range(49)]
    stream = b"".join(write_pairs((first_record_of(number), data) for number, data in enumerate(chunks, 2)))
    with small_disk(tmp_path / "disk") as disk, ExitStack() as filler:
        async with (
            MemoryCluster(1) as source,
            MemoryCluster(1, start=False, wal_segment_bytes=SEGMENT_BYTES) as standby,  # no segment is purged
        ):
            (member,) = standby.members
            await source.client.put("first", "1")
            put_on_disk(member, disk / member.name)
            member.wipe = lambda: None
            await start_from(standby, await save_snapshot(source.client, tmp_path / "s"), make_standby, SEGMENT_BYTES)
            await member.stop()  # leaves a table in level 0
            await start_again(standby)
            session = await StandbySession.claim(member.client)
            await session.load(stream[: 48 << 20])  # the build does not get further than the first chunk
            await trio.sleep(3)  # deleted files are released
            filler.enter_context(filled(disk, left_bytes=free_bytes))
            with patch.object(ResyncCheck, "check"), pytest.raises(Blocked, match="abandoned"):  # it has just passed
                await session.install(Position(49, 0, (1, False)), source_id=1)
            for _ in range(5):  # each start adds a table, and the fourth causes a merge
                await trio.sleep(2)
                member.parts.machine.engine.settle()
                await StandbySession.claim(member.client)
                await member.stop()
                assert member.failure is None
                await member.start()
            assert (await member.client.get("first", serializable=True)).kvs
            assert shutil.disk_usage(disk).free > free_bytes + 40_000_000
