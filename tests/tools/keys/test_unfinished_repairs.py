"""A repair loses no key if it stops early, or if its own writes cause a compaction."""

import re
import shlex
import signal
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest
import trio

from tests.cli.virtual_commands import open_world
from tests.tools.keys.repairs import FULL, NOT_FULL, after_first_write, compact_all, contents, delete, put_all
from trioetcd.client import put_op
from trioetcd.client.operations.history import PairReader
from trioetcd.testing.server import MemoryServer

KEYS = {b"k/%03d" % number: b"\xff\n%d" % number for number in range(250)}
SAVED_BY_3_0_0 = shlex.quote(str(Path(__file__).with_name("undo-saved-by-3.0.0.jsonl")))


def files_of(world):
    return [*world.temporary.iterdir()]


async def fill_and_delete(client):
    await put_all(client, KEYS)
    return await delete(client)


def export_of(count):
    return "".join(f'{{"key": "k/{number}", "value": "v"}}\n' for number in range(count))


@pytest.mark.parametrize("ending", ["interrupt", "timeout", "outage"])
@pytest.mark.parametrize("is_named", [False, True])
async def test_a_repeated_undo_continues_from_its_file(autojump_clock, monkeypatch, ending, is_named):
    async with open_world() as world:
        await world.root.put("leased", lease=await world.root.lease_grant(600, lease_id=7))
        revision = await fill_and_delete(world.root)
        line = f"undo {revision}{' --command-timeout 20s' if ending == 'timeout' else ''}"
        after_first_write(
            monkeypatch, world, lambda: world.etcd.kill(0) if ending == "outage" else world.root.call(FULL)
        )
        async with world.running(line) as job:
            await trio.sleep(60)
        (file,) = files_of(world)
        assert job.result.exit_code
        assert (str(file) in job.result.stderr, file.stat().st_mode & 0o777) == (True, 0o600)
        if ending == "outage":
            await world.etcd.start(0)
            await world.etcd.leader()
        await world.root.call(NOT_FULL)
        await world.root.lease_revoke(7)
        await world.root.delete("k/000")  # it was put back, so this deletion is final
        await world.root.put("k/200", "later")
        await compact_all(world.root)
        await world.root.put("k/201", "later")
        await world.root.delete("k/201")
        assert "pass that file to --saved" in (await world.run(f"{line} --prefix k/")).stderr

        await world.succeed(f"{line} --saved '{file}'" if is_named else line)
        expected = {key: value for key, value in KEYS.items() if key not in (b"k/000", b"k/201")}
        assert await contents(world.root) == expected | {b"k/200": b"later"}
        assert files_of(world) == [file] * is_named


async def test_the_keys_that_were_read_before_a_compaction_are_not_discarded(autojump_clock, monkeypatch):
    async def compact_later(reader, wanted, read=PairReader.read):
        monkeypatch.setattr(PairReader, "read", read)
        pairs = await read(reader, wanted)
        await compact_all(world.root)
        return pairs

    async with open_world() as world:
        line = f"undo {await fill_and_delete(world.root)}"
        monkeypatch.setattr(PairReader, "read", compact_later)
        count, file = re.search(r"the (\d+) keys that .* into (.+), pass", (await world.run(line)).stderr).groups()
        assert ((await world.run(line)).exit_code, await contents(world.root)) == (1, {})
        await world.succeed(f"{line} --saved '{file}'")
        assert await contents(world.root) == dict([*KEYS.items()][: int(count)])


async def test_the_file_of_a_former_cluster_with_the_same_id_is_not_used(autojump_clock):
    async with open_world() as former:
        await former.root.put("k", "former")
        line = f"undo {await delete(former.root)}"
        await former.root.call(FULL)
        await former.run(f"{line} --command-timeout 3s")
        (file,) = files_of(former)
        text = file.read_text()
    async with open_world() as world:
        await world.root.put("k", "v")
        await delete(world.root)
        (world.temporary / file.name).write_text(text)
        await world.succeed(line)
        assert (await contents(world.root), files_of(world)) == ({b"k": b"v"}, [])


async def test_a_key_that_is_deleted_again_while_undo_waits_stays_deleted(autojump_clock, monkeypatch):
    async def delete_again():
        await world.root.put("k/249", "later")
        await world.root.delete("k/249")
        await world.root.call(FULL)

    async with open_world() as world:
        revision = await fill_and_delete(world.root)
        after_first_write(monkeypatch, world, delete_again)
        async with world.running(f"undo {revision}") as job:
            await trio.sleep(5)
            await world.root.call(NOT_FULL)
            assert "deleted again:\n  'k/249'" in (await job.wait()).stderr
        assert [*await contents(world.root)] == [*KEYS][:-1]


async def test_a_file_that_3_0_0_saved_is_read_and_filtered_by_the_prefix(autojump_clock):
    async with open_world() as world:
        await world.root.put("other", lease=await world.root.lease_grant(600, lease_id=7))
        line = f"undo {await delete(world.root)} --saved {SAVED_BY_3_0_0}"
        await compact_all(world.root)
        await world.succeed(f"{line} --prefix b/")
        assert await contents(world.root) == {b"b/empty": b""}
        assert "restart that program:\n  'a/lock/7'" in (await world.run(line)).stderr
        assert [(one.key, one.value, one.lease) async for one in world.root.scan("a/", prefix=True)] == [
            (b"a/leased", b"v", 7),
            (b"a/text", "grün\n\u2028".encode(), 0),
            (b"a/\xff", b"\0\xfe", 0),
        ]


async def test_a_saved_file_is_validated_first_and_grants_no_lease(autojump_clock):
    async with open_world() as world:
        line = f"undo {(await world.root.put('other')).header.revision} --saved {world.temporary.name!r}"
        file = Path(world.temporary.name)
        file.write_text(text := '{"lease": "7", "ttl": 60}\n' + export_of(101))  # noqa: ASYNC240 # a thread would let time pass
        await world.succeed(f"{line} --prefix k/100")
        file.write_text(text + '{"key"')  # noqa: ASYNC240 # as above
        result = await world.run(line)
        assert (result.exit_code, "line 103: invalid JSON" in result.stderr) == (3, True)
        assert ([*await contents(world.root)], (await world.root.leases()).leases) == ([b"k/100", b"other"], [])


async def test_skipped_registrations_stay_in_the_file(autojump_clock):
    async with open_world() as world:
        await world.root.put("a/7", "10.0.0.1", lease=await world.root.lease_grant(600, lease_id=7))
        line = f"undo {await fill_and_delete(world.root)}"
        assert (await world.run(line)).stderr.endswith("--keep-registrations\n")
        await compact_all(world.root)
        await world.succeed(f"{line} --keep-registrations")
        assert (await contents(world.root), files_of(world)) == (KEYS | {b"a/7": b"10.0.0.1"}, [])


@pytest.mark.parametrize("command", ["undo {}", "undo {} --dry-run", "import"])
@pytest.mark.parametrize("count", [100, 101])
async def test_only_one_transaction_is_written_without_a_file(autojump_clock, monkeypatch, command, count):
    async with open_world() as world:
        await put_all(world.root, {f"k/{number}": "v" for number in range(count)})
        line = command.format(await delete(world.root))
        with monkeypatch.context() as patch:
            patch.setattr(tempfile, "tempdir", str(world.temporary / "missing"))
            result = await world.run(line, export_of(count))
        assert (result.exit_code, "Set TMPDIR" in result.stderr) == ((0, False) if count == 100 else (1, True))
        assert len(await contents(world.root)) == (100 if count == 100 and "dry" not in command else 0)


async def test_without_a_file_the_servers_limit_counts_too(autojump_clock, monkeypatch):
    async with open_world() as world:
        small = await world.connect(await world.add_cluster(max_txn_ops=4))
        with monkeypatch.context() as patch:
            patch.setattr(tempfile, "tempdir", str(world.temporary / "missing"))
            world.etcd.credentials = ()
            result = await world.run(f"import --endpoints {world.endpoints(1)}", export_of(5))
        assert (result.exit_code, "Set TMPDIR" in result.stderr, await contents(small)) == (1, True, {})


async def test_a_pipe_is_read_to_its_end_before_the_first_write(autojump_clock):
    async with open_world() as world:
        assert (await world.run("import", export_of(250) + "{")).exit_code == 3
        assert (await contents(world.root), files_of(world)) == ({}, [])


async def test_the_keys_of_a_pipe_stay_in_a_file_if_they_do_not_fit(autojump_clock, monkeypatch):
    async with open_world() as world:
        after_first_write(monkeypatch, world, lambda: world.root.call(FULL))
        result = await world.run("import --command-timeout 30s", export_of(250))
        file = re.search(r"the database is full.* stay in (.+) until", result.stderr)[1]
        await world.root.call(NOT_FULL)
        await world.succeed(f"import '{file}'")
        assert (result.exit_code, len(await contents(world.root))) == (1, 250)


@pytest.mark.parametrize("command", ["import", "backup restore-prefix b '' --yes"])
async def test_every_repair_waits_for_space(autojump_clock, command):
    async with open_world() as world:
        await world.root.put("k/0", "v")
        async with world.running("backup run b"):
            await trio.sleep(10)
        await delete(world.root)
        await world.root.call(FULL)
        async with trio.open_nursery() as nursery:
            nursery.start_soon((job := world.job(command, export_of(1))).run)
            await trio.sleep(90)
            await world.root.call(NOT_FULL)
        assert (job.result.exit_code, job.result.stderr.count("waiting for space")) == (0, 1)
        assert (await contents(world.root), files_of(world)) == ({b"k/0": b"v"}, [])


async def test_a_missing_lease_or_a_large_value_does_not_fail_the_other_keys(autojump_clock):
    async with open_world() as world:
        result = await world.run("import", '{"key": "a", "value": "", "lease": "7"}\n' + export_of(1))
        assert (result.exit_code, "ended:\n  'a'\n" in result.stderr) == (1, True)
        assert await contents(world.root) == {b"k/0": b"v"}
        result = await world.run("import", f'{{"key": "b", "value": "{"x" * 1_600_000}"}}\n{export_of(2)}')
        assert (result.exit_code, "the value of 'b' has 1,600,000 bytes" in result.stderr) == (1, True)
        assert [*await contents(world.root)] == [b"k/0", b"k/1"]


STALLING = """
import sys, trio
from trioetcd.cli import main
from trioetcd.client import Client

async def stall_after_write(client, original=Client.txn, **options):
    await original(client, **options)
    print("stalled", file=sys.stderr)
    await trio.sleep_forever()

Client.txn = stall_after_write
main(sys.argv[1:])
"""


@pytest.mark.process
def test_a_killed_undo_is_continued_after_a_compaction(tmp_path, monkeypatch):
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    with MemoryServer() as server, server.connect() as client:
        for start in range(0, 500, 100):
            client.txn(success=[put_op(f"k/{one}", "v") for one in range(start, start + 100)])
        words = ["undo", str(client.delete("k/", prefix=True).header.revision), f"--endpoints={server.endpoints[0]}"]
        with subprocess.Popen([sys.executable, "-c", STALLING, *words], stderr=subprocess.PIPE, text=True) as process:
            first_line = process.stderr.readline()
            process.kill()
        assert (first_line, process.returncode) == ("stalled\n", -signal.SIGKILL)
        client.compact(client.put("other").header.revision)
        subprocess.run([sys.executable, "-m", "trioetcd", *words], check=True)
        assert (client.get("k/", prefix=True, count_only=True).count, [*tmp_path.iterdir()]) == (500, [])
