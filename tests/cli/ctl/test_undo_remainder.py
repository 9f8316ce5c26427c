"""An `undo` that stops early loses no key, although its history is compacted afterwards."""

from __future__ import annotations

import re
import signal
import subprocess
import sys
import tempfile
from contextlib import suppress
from pathlib import Path

import pytest
import trio

from tests.cli.virtual_commands import open_world
from trioetcd.api import messages as m
from trioetcd.cli.ctl import key_writer
from trioetcd.client import put_op
from trioetcd.testing.server import MemoryServer

KEYS = {b"k/%03d" % number: b"\xff\n%d" % number for number in range(250)}
FULL = m.AlarmRequest(m.AlarmAction.ACTIVATE, 1, m.AlarmType.NOSPACE)
NOT_FULL = m.AlarmRequest(m.AlarmAction.DEACTIVATE, 1, m.AlarmType.NOSPACE)


@pytest.fixture(autouse=True)
def folder(tmp_path, monkeypatch):
    """The temporary directory of the commands. A remedy must quote its name."""
    (path := tmp_path / "a folder").mkdir()
    monkeypatch.setattr(tempfile, "tempdir", str(path))
    monkeypatch.setenv("TMPDIR", str(path))
    return path


def remedy_in(errors):
    return re.findall(r"repeat it with (--saved '.+')", errors)[-1]


async def contents(client):
    return {one.key: one.value async for one in client.scan("", prefix=True)}


async def fill_and_delete(client):
    for start in range(0, len(KEYS), 125):
        await client.txn(success=[put_op(key, value) for key, value in [*KEYS.items()][start : start + 125]])
    return (await client.delete("", prefix=True)).header.revision


def after_first_batch(monkeypatch, action):
    async def write_once(*arguments, write=key_writer.write_in_parts):
        monkeypatch.setattr(key_writer, "write_in_parts", write)
        await write(*arguments)
        await action()

    monkeypatch.setattr(key_writer, "write_in_parts", write_once)


@pytest.mark.slow(unless={"ending": "interrupt"})
@pytest.mark.parametrize("ending", ["interrupt", "timeout", "outage"])
async def test_the_remaining_keys_come_back_from_the_saved_file(autojump_clock, monkeypatch, folder, ending):
    async with open_world() as world:
        await world.root.put("leased", lease=await world.root.lease_grant(600, lease_id=7))
        revision = await fill_and_delete(world.root)
        line = f"undo {revision}{' --command-timeout 20s' if ending == 'timeout' else ''}"
        after_first_batch(monkeypatch, lambda: world.etcd.kill(0) if ending == "outage" else world.root.call(FULL))
        async with world.running(line) as job:
            await trio.sleep(60)
        assert job.result.exit_code
        if ending == "outage":
            await world.etcd.start(0)
            await world.etcd.leader()
        await world.root.call(NOT_FULL)
        await world.root.lease_revoke(7)
        expected = dict(KEYS)
        if ending != "outage":  # the command has learned that this key is back, so its deletion is final
            await world.root.delete("k/000")
            del expected[b"k/000"]
        await world.root.compact((await world.root.put("k/200", "later")).header.revision)
        assert "have been compacted" in (await world.run(line)).stderr

        assert [one.stat().st_mode & 0o777 for one in folder.glob("*.jsonl*")] == [0o600]
        await world.succeed(f"{line} {remedy_in(job.result.stderr)}")
        assert await contents(world.root) == expected | {b"k/200": b"later"}


@pytest.mark.slow
@pytest.mark.parametrize("is_compacted", [False, True])
async def test_a_saved_key_that_the_history_shows_as_deleted_again_stays_deleted(autojump_clock, is_compacted):
    async with open_world() as world:
        await world.root.txn(success=[put_op("a", "v"), put_op("b", "v")])
        line = f"undo {(await world.root.delete('', prefix=True)).header.revision}"
        await world.root.call(FULL)
        async with world.running(line) as job:
            await trio.sleep(3)
        await world.root.call(NOT_FULL)
        for _ in range(3):
            revision = (await world.root.put("b", "later")).header.revision
        await world.root.delete("b")
        if is_compacted:
            await world.root.compact(revision)
        await world.succeed(f"{line} {remedy_in(job.result.stderr)}")
        assert await contents(world.root) == {b"a": b"v"}


@pytest.mark.slow
async def test_a_saved_file_is_validated_first_and_filtered_by_the_prefix(autojump_clock):
    text = '{"lease": "7", "ttl": 60}\n{"key": "a/1", "value": "v"}\n{"key": "b/1", "value": "v"}\n'
    async with open_world() as world:
        await world.root.compact(revision := await fill_and_delete(world.root))
        Path("cut").write_text(text + '{"key"')  # noqa: ASYNC240 # a thread would let time pass
        Path("whole").write_text(text)  # noqa: ASYNC240 # as above
        assert "line 4: invalid JSON" in (await world.run(f"undo {revision} --saved cut")).stderr
        assert await contents(world.root) == {}
        await world.succeed(f"undo {revision} --saved whole --prefix a/")
        assert (await contents(world.root), (await world.root.leases()).leases) == ({b"a/1": b"v"}, [])


@pytest.mark.slow
async def test_nothing_is_saved_by_a_command_that_finishes_or_changes_nothing(autojump_clock, folder):
    async with open_world() as world:
        await world.root.put("service/7", "10.0.0.1", lease=await world.root.lease_grant(600, lease_id=7))
        line = f"undo {await fill_and_delete(world.root)}"
        for setup in ("role add r", "role grant-permission r read '' --prefix", "user add u:p", "user grant-role u r"):
            await world.succeed(setup)
        root, world.etcd.credentials = world.etcd.credentials, ("u", "p")
        assert "permission denied" in (await world.run(line)).stderr
        world.etcd.credentials = root
        assert (await world.run(line)).stderr.endswith("--keep-registrations\n")
        await world.succeed(f"{line} --keep-registrations")
    assert [*folder.iterdir()] == []


@pytest.mark.slow
@pytest.mark.parametrize("is_interrupted", [False, True])
async def test_skipped_registrations_are_saved_once_the_history_is_gone(autojump_clock, monkeypatch, is_interrupted):
    async def compact():
        await world.root.compact(revision)
        if is_interrupted:
            await world.root.call(FULL)

    async with open_world() as world:
        await world.root.put("a/7", "10.0.0.1", lease=await world.root.lease_grant(600, lease_id=7))
        line = f"undo {(revision := await fill_and_delete(world.root))}"
        after_first_batch(monkeypatch, compact)
        async with world.running(line) as job:
            await trio.sleep(10)
        await world.root.call(NOT_FULL)
        await world.succeed(f"{line} --keep-registrations {remedy_in(job.result.stderr)}")
        assert await contents(world.root) == KEYS | {b"a/7": b"10.0.0.1"}


async def test_the_file_exists_only_while_the_command_waits_if_that_succeeds(autojump_clock, folder):
    async with open_world() as world:
        await world.root.put("k", "v")
        revision = (await world.root.delete("k")).header.revision
        await world.root.call(FULL)
        async with world.running(f"undo {revision}") as job:
            await trio.sleep(3)
            assert [one.read_text() for one in folder.glob("*.jsonl")] == ['{"key": "k", "value": "v"}\n']
            await world.root.call(NOT_FULL)
            assert (await job.wait()).exit_code == 0
        assert [*folder.glob("*.jsonl*")] == []


async def test_a_failure_to_save_is_reported_before_the_user_interrupts(autojump_clock, monkeypatch, folder):
    async with open_world() as world:
        await world.root.put("k", "v")
        revision = (await world.root.delete("k")).header.revision
        await world.root.call(FULL)
        monkeypatch.setattr(tempfile, "tempdir", str(folder / "missing"))
        async with world.running(f"undo {revision}") as job:
            await trio.sleep(3)
            await world.root.call(NOT_FULL)
            result = await job.wait()
        assert re.search(r"cannot save 1 key .*No such file.* the only copy", result.stderr), result.stderr
        assert (result.exit_code, await contents(world.root)) == (0, {b"k": b"v"})


STALLING = """
import sys, trio
from trioetcd.cli import main
from trioetcd.cli.ctl import key_writer

async def stall(*_):
    print("stalled", file=sys.stderr)
    await trio.sleep_forever()

async def write_once(*arguments, write=key_writer.write_in_parts):
    key_writer.write_in_parts = stall
    await write(*arguments)

key_writer.write_in_parts = write_once
main(sys.argv[1:])
"""


@pytest.mark.slow
@pytest.mark.process
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM, signal.SIGHUP], ids=lambda one: one.name)
def test_a_signal_saves_the_keys_even_if_it_is_repeated_and_the_terminal_is_gone(folder, number):
    with MemoryServer() as server, server.connect() as client:
        for start in range(0, 5000, 100):
            client.txn(success=[put_op(f"k/{one}", "v") for one in range(start, start + 100)])
        revision = client.delete("k/", prefix=True).header.revision
        command = [sys.executable, "-c", STALLING, "undo", str(revision), f"--endpoints={server.host}:{server.port}"]
        with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as process:
            try:
                assert process.stderr.readline() == "stalled\n"
                process.stderr.close()
                while process.poll() is None:
                    process.send_signal(number)
                    with suppress(subprocess.TimeoutExpired):
                        process.wait(0.005)
            finally:
                process.kill()
        (saved,) = folder.iterdir()
        assert len(saved.read_text().splitlines()) == 4900


SIGNALLED_WHILE_SAVING = """
import signal, sys
from trioetcd.cli import main
from trioetcd.cli.ctl import undo_remainder

def signal_once(pair, key_line=undo_remainder.key_line):
    undo_remainder.key_line = key_line
    signal.raise_signal(int(sys.argv[1]))
    return key_line(pair)

undo_remainder.key_line = signal_once
main(sys.argv[2:])
"""


@pytest.mark.slow
@pytest.mark.process
@pytest.mark.parametrize(("number", "code"), [(signal.SIGINT, 5), (signal.SIGTERM, -signal.SIGTERM)])
def test_a_signal_during_the_save_stops_the_command_afterwards(folder, number, code):
    with MemoryServer() as server, server.connect() as client:
        client.put("k", "v")
        words = ["undo", str(client.delete("k").header.revision), f"--endpoints={server.host}:{server.port}"]
        client.call(FULL)
        command = [sys.executable, "-c", SIGNALLED_WHILE_SAVING, str(int(number)), *words, "--command-timeout=20s"]
        assert subprocess.run(command, check=False).returncode == code
    assert [one.read_text() for one in folder.iterdir()] == ['{"key": "k", "value": "v"}\n']
