"""A running member notices that its files are gone or damaged, and reacts in one way."""

import shutil
from contextlib import suppress
from random import Random
from unittest.mock import Mock

import pytest
import trio

from tests.node.remedies import assert_is_voter, replace_as_advised, write_witness
from tests.node.space.real_disks import Lines, cluster_on, only_failure
from tests.storage.damage import flip
from trioetcd.api import messages as m
from trioetcd.client import EtcdError
from trioetcd.storage.engine import EngineDamage


def replace_with_copy(path, aside):
    path.rename(aside)
    shutil.copytree(aside, path)


def leave_empty(path, aside):
    path.rename(aside)
    path.mkdir()


def delete_files(path, _):
    for file in path.iterdir():
        shutil.rmtree(file) if file.is_dir() else file.unlink()


def delete(path, _):
    shutil.rmtree(path)


@pytest.mark.parametrize(
    ("name", "lose"),
    [
        *((name, lose) for name in ("m0", "wal") for lose in (delete, delete_files, replace_with_copy, leave_empty)),
        *(("m0/member/db", lose) for lose in (delete, delete_files, replace_with_copy)),
        ("m0/member/snap", delete),
    ],
)
async def test_a_member_exits_when_it_loses_a_directory(tmp_path, autojump_clock, name, lose):
    async with cluster_on(tmp_path, 1, Lines(), wal_dir=tmp_path / "wal") as cluster:
        (member,) = cluster.members
        await member.client.put("key", "value")
        lose(tmp_path / name, tmp_path / "aside")
        with trio.move_on_after(1.1):
            await member.wait_ended()
        message = str(only_failure(member))
        assert message.startswith(str(tmp_path / name))
        assert "while the member was running; if it was moved or unmounted, put it back" in message
        if (tmp_path / "aside").exists():
            shutil.rmtree(tmp_path / name)
            (tmp_path / "aside").rename(tmp_path / name)
            await member.start()
            assert await member.client.get_value("key") == b"value"


async def test_a_member_may_replace_its_own_files(tmp_path, autojump_clock):
    settings = {"snapshot_count": 5, "snapshot_catchup_entries": 1, "max_wals": 1, "wal_segment_bytes": 8000}
    async with cluster_on(tmp_path, 3, log := Lines(), **settings) as cluster:
        leader = await cluster.wait_leader()
        follower = cluster.others(leader)[0]
        follower.thread_seconds = 0.7  # so that checks fall between all steps of the installation
        cluster.isolate(follower)
        for _ in range(20):
            await leader.client.put("key", bytes(1000))
        await trio.sleep(31)
        cluster.heal()
        await cluster.wait_converged()
        await trio.sleep(10)
        assert log.having("applied snapshot")
        assert log.having("purged old files")
        assert len(cluster.running) == 3


async def send_snapshot(cluster, leader):
    await cluster.start_all()


async def read(cluster, leader):
    await leader.client.get("", prefix=True)


async def back_up(cluster, leader):
    async with leader.client.snapshot() as pieces:
        async for _ in pieces:
            pass


async def apply_write(cluster, leader):
    await leader.client.delete("", prefix=True, prev_kv=True)


async def rewrite(cluster, leader):
    await leader.client.call(m.DefragmentRequest())


async def hash_for_peer(cluster, leader):
    await cluster.start_all()  # with the initial corruption check


@pytest.mark.parametrize("find", [send_snapshot, read, back_up, apply_write, rewrite, hash_for_peer])
async def test_a_leader_that_finds_damage_hands_over_and_exits(tmp_path, autojump_clock, find):
    settings = {"snapshot_count": 5, "snapshot_catchup_entries": 1, "initial_corrupt_check": find is hash_for_peer}
    async with cluster_on(tmp_path, 3, log := Lines(), **settings) as cluster:
        leader, random = await cluster.wait_leader(), Random(1)
        healthy, lagging = cluster.others(leader)
        if find is send_snapshot:
            await lagging.stop()
        for number in range(20):
            await leader.client.put(f"key{number}", random.randbytes(10_000))
        await cluster.wait_converged()
        await leader.stop()  # empties its cache, and moves the records to a table
        await leader.start()
        await (await cluster.wait_leader()).client.call(m.MoveLeaderRequest(targetID=leader.id))
        await cluster.wait_converged()
        if find is hash_for_peer:
            await lagging.stop()
        table = max(leader.config.data_dir.glob("member/db/*.ldb"), key=lambda file: file.stat().st_size)
        flip(table, 100_000)
        log.lines.clear()

        with suppress(EtcdError):
            await find(cluster, leader)
        with trio.move_on_after(5):
            await leader.wait_ended()

        failure = only_failure(leader)
        assert isinstance(failure, EngineDamage)
        assert f"its table {table.name} is damaged" in str(failure)
        assert "trioetcd member replace" in str(failure)
        assert [line["logger"] for line in log.having("transferred leadership")] == [leader.name]
        await healthy.client.put("after", "the failure")
        await cluster.wait_converged()
        assert set(cluster.running) == {healthy, lagging}

        if find is read:
            await write_witness(cluster)
            leader.config.data_dir.rename(tmp_path / "aside")
            await replace_as_advised(cluster, leader, healthy, str(failure))
            await assert_is_voter(cluster, leader)


async def test_damage_that_is_found_while_opening_a_snapshot_stops_the_leader(tmp_path, autojump_clock, monkeypatch):
    damage = EngineDamage(tmp_path, "the block with the applied index is damaged")
    async with cluster_on(tmp_path, 3, Lines(), snapshot_count=5, snapshot_catchup_entries=1) as cluster:
        leader = await cluster.wait_leader()
        _, lagging = cluster.others(leader)
        await lagging.stop()
        for number in range(20):
            await leader.client.put(f"key{number}", "value")
        monkeypatch.setattr(leader.parts.machine, "view", Mock(side_effect=damage))
        await lagging.start()
        with trio.move_on_after(10):
            await leader.wait_ended()
        assert not leader.is_running
        assert only_failure(leader) is damage
        await cluster.wait_converged()


async def test_a_failed_leader_serves_neither_clients_nor_snapshots_while_it_hands_over(tmp_path, autojump_clock):
    async with cluster_on(tmp_path, 3, Lines()) as cluster:
        leader = await cluster.wait_leader()
        await cluster.wait_converged()
        handler = leader.parts.driver._transport._handler
        cluster.isolate(leader)  # so that the transfer takes until its timeout
        handler._supervisor.fail(EngineDamage(tmp_path, "checksum mismatch"))
        await trio.sleep(0.5)
        assert leader.is_leader
        with pytest.raises(ConnectionRefusedError):
            await cluster.network.dial("client", leader.client_url)
        for call in (lambda: handler.hash_kv(0), lambda: handler.open_snapshot(None)):
            with pytest.raises(Exception, match="stopping after a storage failure"):
                await call()
        await trio.sleep(0.6)
        assert leader.is_down
