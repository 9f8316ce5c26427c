"""Follows the advice of `recover` and the other offline commands, on members that have real files."""

import errno
import re
import shlex
import shutil
import subprocess
from contextlib import nullcontext
from dataclasses import replace
from hashlib import sha256
from pathlib import Path
from unittest.mock import patch

import pytest
import trio

from tests.cli.files.recovering import run, start_forced
from tests.harness.mistakes import save_snapshot
from tests.node.remedies import WITNESS, assert_is_voter, error_of, join, peer_url, replace_as_advised, write_witness
from tests.node.space.real_disks import Lines, cluster_on, only_failure
from tests.tools.standby.rig import machine_of, open_pair, write_and_compact
from trioetcd.client.blocks import background
from trioetcd.config import StartRefused
from trioetcd.config.build import member_config
from trioetcd.config.sources import gather
from trioetcd.log import null_logger
from trioetcd.startup.files import inspection
from trioetcd.startup.files.inspection import StoppedMember
from trioetcd.storage.engine import MemoryEngine, binding
from trioetcd.storage.engine.transfer import EngineReceiver, write_engine
from trioetcd.storage.schema import POSITION


def run_shell_commands(advice):
    for command in re.findall(r"^  ((?:cp|rm|mv) .*)$", advice, re.MULTILINE):
        subprocess.run(command, shell=True, check=True)


def links_in(directory):
    return [path for path in Path(directory).rglob("*") if path.is_symlink()]


@pytest.mark.parametrize("size", [2, 3])
async def test_recovering_because_the_other_members_have_no_quorum(autojump_clock, tmp_path, size):
    async with cluster_on(tmp_path, size, Lines()) as cluster:
        await write_witness(cluster)
        survivor, damaged, *lost = cluster.members
        for member in (damaged, *lost):
            await member.stop()
        (damaged.config.data_dir / "member/db/CURRENT").unlink()
        assert "if they have no quorum, stop them and run `trioetcd recover`" in await error_of(damaged)
        damaged.config.data_dir.rename(tmp_path / "aside")
        assert "stop that process first" in run("recover", survivor.config.data_dir)
        await survivor.stop()
        advice = run("recover", survivor.config.data_dir)
        run_shell_commands(advice)
        await start_forced(cluster, advice)
        await join(cluster, damaged, survivor, is_wiped=False)


@pytest.mark.parametrize(("count", "remedy"), [(2, "Start them normally"), (1, "Restart the other members if you can")])
async def test_starting_a_majority(autojump_clock, tmp_path, count, remedy):
    async with cluster_on(tmp_path, 3, Lines()) as cluster:
        await write_witness(cluster)
        for member in cluster.members:
            await member.stop()
        assert remedy in run("recover", *(one.config.data_dir for one in cluster.members[:count]))
        cluster.members = cluster.members[:2]
        await cluster.start_all()
        assert await cluster.members[0].client.get_value(WITNESS) == b"intact"
        await cluster.members[1].client.put("later", "value")


@pytest.mark.parametrize("state", ["working directory", "earlier copy", "member", "member/db", "member/wal"])
async def test_the_backup_is_a_complete_data_directory(autojump_clock, tmp_path, monkeypatch, state):
    async with cluster_on(tmp_path / "a folder", 2, Lines()) as cluster:
        await write_witness(cluster)
        for member in cluster.members:
            await member.stop()
        directory = member.config.data_dir
        if state == "working directory":
            monkeypatch.chdir(directory)
            directory = "."
        elif state == "earlier copy":
            directory.with_name(f"{directory.name}.copy").mkdir()
        else:  # moved to another disk, and linked
            (directory / state).symlink_to((directory / state).rename(tmp_path / "another disk"))
        advice = run("recover", directory)
        run_shell_commands(advice)
        (copy,) = (shlex.split(line)[-1] for line in advice.splitlines() if line.startswith("  cp "))
        await start_forced(cluster, advice)
        await member.stop()
        assert links_in(copy) == []
        assert "1 of 2 voters survive" in run("recover", copy)


async def stop_with_separate_wals(cluster, folder):
    await write_witness(cluster)
    for member in cluster.members:
        await member.stop()
        wal_dir = member.config.wal_directory.rename(folder / f"WAL of {member.name}")
        member.config = replace(member.config, wal_dir=wal_dir)
    return [one.config for one in cluster.members]


@pytest.mark.parametrize("inside", ["nothing", "link", "unused directory"])
async def test_the_backup_includes_a_separate_wal(autojump_clock, tmp_path, inside):
    async with cluster_on(tmp_path, 2, Lines()) as cluster:
        config, _ = await stop_with_separate_wals(cluster, tmp_path)
        assert "pass --wal-dir once for each data directory" in run("recover", config.data_dir)
        if inside == "link":
            (config.data_dir / "member/wal").symlink_to(config.wal_dir)
        elif inside == "unused directory":
            (config.data_dir / "member/wal").mkdir()
        advice = run("recover", config.data_dir, "--wal-dir", config.wal_dir)
        assert f"--force-new-cluster --wal-dir {shlex.quote(str(config.wal_dir))} ..." in advice
        run_shell_commands(advice)
        await (await start_forced(cluster, advice)).stop()
        assert links_in(copy := f"{config.data_dir}.copy") == []
        assert "1 of 2 voters survive" in run("recover", copy)


async def test_wal_directories_are_paired_with_data_directories_in_order(autojump_clock, tmp_path):
    def recover(*wal_dirs):
        return run("recover", first.data_dir, second.data_dir, *(f"--wal-dir={one}" for one in wal_dirs))

    async with cluster_on(tmp_path, 2, Lines()) as cluster:
        first, second = await stop_with_separate_wals(cluster, tmp_path)
        assert "Start them normally" in recover(first.wal_dir, second.wal_dir)
        assert "in the same order" in recover(second.wal_dir, first.wal_dir)
        assert "in the same order" in recover(first.wal_dir, first.wal_dir)
        assert "typo: no such directory" in recover(first.wal_dir, tmp_path / "typo")
        inside = second.wal_dir.rename(second.data_dir / "member/wal")
        assert "pass DIRECTORY/member/wal" in recover(first.wal_dir)
        assert "Start them normally" in recover(first.wal_dir, inside)
        assert f"Check that {tmp_path} is the WAL of {second.data_dir}" in recover(first.wal_dir, tmp_path)


async def test_forcing_a_member_through_its_configuration_file(autojump_clock, tmp_path):
    async with cluster_on(tmp_path, 2, Lines()) as cluster:
        await write_witness(cluster)
        for member in cluster.members:
            await member.stop()
        line = run("recover", member.config.data_dir).splitlines()[-1].strip()
        for content in (line, "name: unforced"):  # the line is removed after the start
            read = gather({"config-file": "member.yaml"}, {}, read=lambda _, content=content: content.encode())
            member.config = replace(member.config, force_new_cluster=member_config(read).force_new_cluster)
            await member.start()
            await assert_is_voter(cluster, member)
            await member.stop()


@pytest.mark.parametrize("remedy", ["restore a backup", "trioetcd member replace"])
async def test_a_directory_that_is_lost_while_the_member_runs(autojump_clock, tmp_path, remedy):
    async with cluster_on(tmp_path, 1 if "backup" in remedy else 3, Lines()) as cluster:
        member = cluster.members[0]
        await write_witness(cluster)
        backup = await save_snapshot(member, tmp_path)
        shutil.rmtree(member.config.data_dir)
        await member.wait_ended()
        message = str(only_failure(member))
        assert remedy in message
        if "backup" in remedy:
            flags = ("--initial-cluster", f"m0={peer_url(member)}", "--initial-advertise-peer-urls", peer_url(member))
            arguments = ("utl", "snapshot", "restore", backup, "--name=m0", "--data-dir", member.config.data_dir)
            await trio.to_thread.run_sync(run, *arguments, *flags)
            await member.start()
        else:
            await replace_as_advised(cluster, member, await cluster.wait_leader(), message)
        await assert_is_voter(cluster, member)


async def test_repeating_a_restore_that_lacked_the_wal_directory(autojump_clock, tmp_path):
    async def restore(*flags):
        member.config.data_dir.rename(tmp_path / f"aside{len(flags)}")
        urls = ("--initial-cluster", f"m0={peer_url(member)}", "--initial-advertise-peer-urls", peer_url(member))
        arguments = ("utl", "snapshot", "restore", backup, "--name=m0", "--data-dir", member.config.data_dir)
        await trio.to_thread.run_sync(run, *arguments, *urls, *flags)

    async with cluster_on(tmp_path, 1, Lines()) as cluster:
        member = cluster.members[0]
        await write_witness(cluster)
        backup = await save_snapshot(member, tmp_path)
        await member.stop()
        member.config = replace(member.config, wal_dir=tmp_path / "wal")
        await restore()
        assert "repeat the restore with this member's --wal-dir" in await error_of(member)
        await restore("--wal-dir", member.config.wal_dir)
        await member.start()
        await assert_is_voter(cluster, member)


def test_checking_again_with_the_wal_directory(file, tmp_path):
    data, flag = tmp_path / "data", f"--wal-dir={tmp_path / 'wal'}"
    run("utl", "snapshot", "restore", file, "--data-dir", data, flag)
    assert "repeat this command with that flag" in run("check", data).splitlines()[0]
    assert [line.split()[0] for line in run("check", data, flag).splitlines()] == ["ok", "ok"]


def _unreadable_state(_):
    engine = MemoryEngine()
    engine.write([(POSITION, b"\xc1")])
    stream = b"".join(write_engine(engine))
    return stream + sha256(stream).digest()


@pytest.mark.parametrize("file", ["former"], indirect=True)
@pytest.mark.parametrize(
    ("damage", "remedy"),
    [
        (lambda data: data[:20], "the file is truncated; take a new snapshot"),
        (lambda data: data[:30] + b"????" + data[34:], "; take a new snapshot"),
        (lambda data: data[:-32] + bytes(range(32)), "; take a new snapshot"),
        (lambda data: data[:-32], "take a new snapshot or"),
        (lambda data: data[:-32], "--skip-hash-check"),
        (_unreadable_state, "save a new one"),
    ],
    ids=["truncated", "overwritten", "wrong hash", "no hash", "no hash, accepted", "malformed"],
)
def test_a_damaged_snapshot_is_replaced_or_accepted(file, tmp_path, damage, remedy):
    (damaged := tmp_path / "damaged").write_bytes(damage(file.read_bytes()))
    restore = ("utl", "snapshot", "restore", "--data-dir", tmp_path / "data")
    assert remedy in run(*restore, damaged)
    run(*restore, damaged, remedy) if remedy.startswith("--") else run(*restore, file)
    assert "revision 1000000002," in run("check", tmp_path / "data")


@pytest.mark.parametrize("exists", [False, True], ids=["new", "empty"])
def test_restoring_to_another_directory(file, tmp_path, exists):
    assert "to a new or empty directory" in run("utl", "snapshot", "restore", file, "--data-dir", tmp_path)
    if exists:
        (tmp_path / "data").mkdir()
    run("utl", "snapshot", "restore", file, "--data-dir", tmp_path / "data")
    assert "revision 1000000002," in run("check", tmp_path / "data")


def test_removing_a_directory_that_blocks_a_snapshot_transfer(tmp_path):
    (path := tmp_path / "db.part").mkdir()
    with pytest.raises(FileExistsError, match="remove it"):
        EngineReceiver(path=path)
    path.rmdir()
    receiver = EngineReceiver(path=path)
    receiver.feed(b"".join(write_engine(MemoryEngine())))
    receiver.finish()


def test_installing_leveldb(file, tmp_path):
    with patch.object(binding, "plyvel", None):
        assert "build the plyvel package" in run("utl", "snapshot", "restore", file, "--data-dir", tmp_path / "data")
    run("utl", "snapshot", "restore", file, "--data-dir", tmp_path / "data")
    assert "revision 1000000002," in run("check", tmp_path / "data")


async def test_starting_a_standby_member_that_stopped_during_a_resync(autojump_clock, tmp_path, monkeypatch):
    def exported_revision():
        stopped = StoppedMember(
            data_dir=member.config.data_dir, wal_dir=None, filesystem=member.filesystem, log=null_logger()
        )
        with stopped.open_newest_state() as machine:
            return machine.store.revision

    def open_copy(_):
        copy = MemoryEngine()
        copy.write(list(member.engines.open(create=False).range(b"", None)))
        return nullcontext(copy)

    monkeypatch.setattr(inspection, "open_copy", open_copy)  # the member's database is in memory
    async with open_pair(tmp_path, standby_size=3) as pair:
        await write_and_compact(pair.source_client)
        member = pair.standby.others(await pair.standby.wait_leader())[0]

        async with background() as nursery:
            member.thread_seconds = 5  # the other members finish the resync, and this one only logs what follows it
            nursery.start_soon(pair.follow)
            await pair.standby.wait_for(
                lambda: member.parts.machine.standby.status.is_installing, "the resync", timeout_seconds=120
            )
            await pair.source_client.put("later", "value")
            await trio.sleep(20)
            await member.stop()
            with pytest.raises(StartRefused, match="start it once to finish that"):
                exported_revision()
            member.thread_seconds = 0
            await member.start()
            await pair.source_client.put("last", "value")
            await trio.sleep(20)
        await member.stop()
        assert exported_revision() == machine_of(pair.source).store.revision


def test_making_the_database_readable(file, tmp_path):
    run("utl", "snapshot", "restore", file, "--data-dir", tmp_path / "data")
    with patch("shutil.copyfile", side_effect=PermissionError(errno.EACCES, "Permission denied")):
        assert "Check that this user can read the database" in run("check", tmp_path / "data")
    assert "revision 1000000002," in run("check", tmp_path / "data")
