"""Data that may lack a renewal gives each lease its full TTL, however it was copied or recovered."""

import json
from dataclasses import replace
from pathlib import Path

import pytest
import trio
from click.testing import CliRunner
from trio.testing import MockClock

from tests.harness.earlier_members import module_of
from tests.tools.backup.backups import Backups
from tests.tools.standby.rig import Pair, machine_of, open_pair, save_snapshot, start_standby, write_and_compact
from trioetcd.api import messages as m
from trioetcd.api.proto_codec import decode
from trioetcd.cli import main
from trioetcd.cli.ctl.key_reports import Tally
from trioetcd.cli.files.stopped import stopped_member
from trioetcd.client import Client
from trioetcd.embed import embed
from trioetcd.startup.files import stale_checkpoints
from trioetcd.storage.engine.transfer import write_engine
from trioetcd.storage.etcd_files import state_writer
from trioetcd.storage.etcd_files.raft_messages import StoredLease
from trioetcd.storage.etcd_files.source import open_source
from trioetcd.testing.cluster import MemoryCluster
from trioetcd.tools.keys.export import export_keys

TTL = 3600
LEASE = 7


async def grant_and_checkpoint(cluster: MemoryCluster, client: Client, *lease_ids: int) -> None:
    for lease_id in lease_ids:
        await client.lease_grant(TTL, lease_id=lease_id)
        await client.put(f"leased/{lease_id}", "v", lease=lease_id)
    await trio.sleep(5)
    await (await cluster.wait_leader()).parts.checkpoints.record_all()
    assert all(0 < machine_of(cluster).leases.all[one].remaining_ttl_seconds < TTL - 3 for one in lease_ids)


async def assert_has_full_ttl(cluster: MemoryCluster, lease_id: int = LEASE) -> None:
    leader = await cluster.wait_leader()
    assert not leader.parts.machine.leases.all[lease_id].remaining_ttl_seconds
    assert (await leader.client.lease_time_to_live(lease_id)).TTL >= TTL - 2


def leases_in(snapshot: Path) -> list[StoredLease]:
    with open_source(snapshot) as source:
        return [decode(StoredLease, raw) for _, raw in source.database.items(b"lease")]


def utl(*arguments: object) -> None:
    result = CliRunner().invoke(main, ["utl", *map(str, arguments)])
    assert result.exit_code == 0, result.output


@pytest.fixture
def saving_checkpoints(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let members save snapshots with checkpoints, as etcd and 1.5.0 do."""
    earlier = module_of("1.5.0", "storage.etcd_files.state_writer")
    assert earlier is not state_writer
    monkeypatch.setattr("trioetcd.node.maintenance.snapshot_stream.database_pages", earlier.database_pages)


@pytest.fixture
async def pair(tmp_path: Path):
    async with open_pair(tmp_path) as opened:
        yield opened


async def test_a_saved_snapshot_has_no_checkpoints(autojump_clock: MockClock, tmp_path: Path) -> None:
    async with MemoryCluster(1) as cluster:
        await grant_and_checkpoint(cluster, cluster.client, LEASE)
        assert leases_in(await save_snapshot(cluster.client, tmp_path / "saved")) == [StoredLease(LEASE, TTL)]


@pytest.mark.parametrize("kind", ["etcd", "legacy"])
def test_a_snapshot_loses_its_checkpoints_in_a_restore_or_export(request, tmp_path: Path, kind: str) -> None:
    if kind == "etcd":  # the other case also runs without the git history, as it must for a planted bug
        request.getfixturevalue("saving_checkpoints")
    snapshot = tmp_path / "saved"

    async def save() -> None:
        async with MemoryCluster(1) as cluster:
            await grant_and_checkpoint(cluster, cluster.client, LEASE)
            if kind == "etcd":
                assert leases_in(await save_snapshot(cluster.client, snapshot))[0].RemainingTTL
            else:
                with machine_of(cluster).view()[1] as view:
                    snapshot.write_bytes(b"".join(write_engine(view)))

    trio.run(save, clock=MockClock(autojump_threshold=0))
    utl("snapshot", "restore", "--skip-hash-check", snapshot, "--data-dir", tmp_path / "restored")
    with stopped_member(tmp_path / "restored").open_state() as machine:
        assert machine.leases.digest_items() == [[LEASE, TTL, 0]]
    utl("export", "--skip-hash-check", snapshot, tmp_path / "exported")
    assert leases_in(tmp_path / "exported") == [StoredLease(LEASE, TTL)]


async def test_a_directory_loses_its_checkpoints_in_an_export_or_salvage(tmp_path: Path) -> None:
    directory = tmp_path / "member"
    async with embed(directory) as client:
        await client.lease_grant(TTL, lease_id=LEASE)
        while (await client.lease_time_to_live(LEASE)).TTL > TTL - 2:  # noqa: ASYNC110 # only time has to pass
            await trio.sleep(0.1)
    with stopped_member(directory).open_newest_state() as machine:
        assert machine.leases.all[LEASE].remaining_ttl_seconds, "an embedded member checkpoints as it stops"
    for name, flags in {"exported": [], "salvaged": ["--salvage"]}.items():
        utl("export", *flags, directory, tmp_path / name)
        assert leases_in(tmp_path / name) == [StoredLease(LEASE, TTL)]


async def test_exported_keys_have_the_granted_ttl(autojump_clock: MockClock) -> None:
    lines: list[bytes] = []
    async with MemoryCluster(1) as cluster:
        await grant_and_checkpoint(cluster, cluster.client, LEASE)
        await export_keys(cluster.client, b"", lines.append, Tally("exported"))
    assert json.loads(lines[0]) == {"lease": f"{LEASE:016x}", "ttl": TTL}


@pytest.mark.usefixtures("saving_checkpoints")
async def test_a_continuous_backup_restores_the_granted_ttls(autojump_clock: MockClock, pair: Pair) -> None:
    backups = Backups(pair)
    await grant_and_checkpoint(pair.source, pair.source_client, LEASE)  # in the snapshot
    async with backups.recording():
        await grant_and_checkpoint(pair.source, pair.source_client, LEASE + 1)  # in the change log
    backups.restore()
    assert leases_in(backups.output) == [StoredLease(LEASE, TTL), StoredLease(LEASE + 1, TTL)]


@pytest.mark.usefixtures("saving_checkpoints")
@pytest.mark.parametrize("route", ["snapshot", "replication", "resync", "demotion"])
async def test_a_promoted_standby_gives_the_full_ttl(autojump_clock: MockClock, pair: Pair, route: str) -> None:
    await grant_and_checkpoint(pair.source, pair.source_client, LEASE)
    if route == "snapshot":
        await start_standby(pair.standby, await save_snapshot(pair.source_client, pair.snapshot))
    elif route == "resync":
        await write_and_compact(pair.source_client)
    elif route == "demotion":
        async with pair.following():
            await trio.sleep(1)
        await pair.promote()
        pair = pair.reversed()
        await pair.rejoin()
    async with pair.following():
        await trio.sleep(3)
    await (await pair.standby.wait_leader()).parts.checkpoints.record_all()
    await pair.promote()
    await assert_has_full_ttl(pair.standby)


@pytest.mark.parametrize("ending", ["stop", "kill"])  # the checkpoints are in the database, or only in the WAL
async def test_a_forced_member_that_missed_a_renewal_gives_the_full_ttl(autojump_clock, monkeypatch, ending) -> None:
    monkeypatch.setattr(stale_checkpoints, "_PER_ENTRY", 2)
    lease_ids = range(1, 4)
    async with MemoryCluster(3) as cluster:
        await grant_and_checkpoint(cluster, cluster.client, *lease_ids)
        leader = await cluster.wait_leader()
        survivor = cluster.others(leader)[0]
        await cluster.wait_converged()
        await getattr(survivor, ending)()
        for lease_id in lease_ids:
            assert (await leader.client.call(m.LeaseTimeToLiveRequest(lease_id))).TTL < TTL - 3
            assert (await leader.client.lease_keep_alive(lease_id)).TTL == TTL
        for member in cluster.running:
            await member.kill()
        survivor.config = replace(survivor.config, force_new_cluster=True)
        cluster.members = (survivor,)
        await survivor.start()
        await survivor.kill()  # before it can lead
        await survivor.start()
        for lease_id in lease_ids:
            await assert_has_full_ttl(cluster, lease_id)
        await cluster.add_member(through=survivor.client)
        await cluster.wait_converged()
