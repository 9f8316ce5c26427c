"""A private copy may be partial, stale or shared, and must neither lose a key nor bring back a wrong one."""

import json
import re
import shutil

import pytest
import trio

from tests.cli.virtual_commands import open_world
from tests.tools.keys.repairs import FULL, NOT_FULL, after_first_write, compact_all, contents, delete, put_all
from trioetcd.api.errors import ErrorKind
from trioetcd.client import Compacted, delete_op
from trioetcd.client.operations.history import PairReader
from trioetcd.client.operations.scan import Scan
from trioetcd.tools.keys.from_history import Undo
from trioetcd.tools.keys.selection import Mistake, Selection, Span

KEYS = {b"k/%03d" % number: b"v" for number in range(110)}


async def stop_halfway(monkeypatch, world):
    """Return the command, which has put back 100 keys."""
    await put_all(world.root, KEYS)
    line = f"undo {await delete(world.root)}"
    after_first_write(monkeypatch, world, lambda: world.root.call(FULL))
    assert (await world.run(f"{line} --command-timeout 3s")).exit_code
    await world.root.call(NOT_FULL)
    return line


async def test_a_cluster_that_was_restored_to_before_the_repair_gets_all_keys(autojump_clock, monkeypatch, tmp_path):
    async with open_world() as former:
        line = await stop_halfway(monkeypatch, former)
        shutil.copytree(former.temporary, tmp_path, dirs_exist_ok=True)
    monkeypatch.undo()
    async with open_world() as world:
        await put_all(world.root, KEYS)
        await delete(world.root)
        shutil.copytree(tmp_path, world.temporary, dirs_exist_ok=True)
        await world.succeed(line)
        assert await contents(world.root) == KEYS


@pytest.mark.parametrize("is_compacted", [False, True])
async def test_a_key_that_was_put_back_and_deleted_again_is_named(autojump_clock, monkeypatch, is_compacted):
    async with open_world() as world:
        line = await stop_halfway(monkeypatch, world)
        await world.root.delete("k/000")
        if is_compacted:
            await compact_all(world.root)
        result = await world.run(line)
        assert "99 keys already existed" in result.stderr
        assert result.stderr.endswith("deleted again:\n  'k/000'\n")
        assert [*await contents(world.root)] == [*KEYS][1:]


async def test_a_saved_file_still_works_after_overwrites_was_forgotten(autojump_clock):
    async with open_world() as world:
        await world.root.put("k", "old")
        line = f"undo {(await world.root.put('k', 'wrong')).header.revision}"
        await world.root.call(FULL)
        await world.run(f"{line} --overwrites --command-timeout 3s")
        await world.root.call(NOT_FULL)
        await compact_all(world.root)
        (file,) = world.temporary.iterdir()
        await world.succeed(f"{line} --saved '{file}'")
        await world.succeed(f"{line} --saved '{file}' --overwrites")
        assert await contents(world.root) == {b"k": b"old"}


async def test_two_commands_do_not_delete_each_others_copies(autojump_clock, monkeypatch):
    async def read_beside_another(plan, saved, read=Undo.read):
        other = Undo(
            world.root, Mistake((Span(revision, revision),), Selection((b"",), ()), False), header.cluster_id, plan
        )
        others_file, file = await read(other, saved), await read(plan, saved)
        other.spool.seal()
        others.append(other)
        assert (others_file, file) == (None, None)
        return file

    others = []
    async with open_world() as world:
        header = (await world.root.put("k", "v")).header
        revision = await delete(world.root)
        await world.root.call(FULL)
        with monkeypatch.context() as patch:
            patch.setattr(Undo, "read", read_beside_another)
            await world.run(f"undo {revision} --command-timeout 3s")
        others[0].remove_files(is_done=False)
        others[0].spool.close()
        await world.root.call(NOT_FULL)
        await compact_all(world.root)
        await world.succeed(f"undo {revision}")
        assert (await contents(world.root), [*world.temporary.iterdir()]) == ({b"k": b"v"}, [])


async def test_a_partial_copy_of_a_range_does_not_queue_finished_jobs_unasked(autojump_clock, monkeypatch):
    async def compact_later(reader, wanted, read=PairReader.read):
        monkeypatch.setattr(PairReader, "read", read)
        pairs = await read(reader, wanted)
        await compact_all(world.root)
        return pairs

    async with open_world() as world:
        await put_all(world.root, dict.fromkeys(("app/hosts/1", "app/jobs/1"), "v"))
        first = (await world.root.txn(success=[delete_op("app/hosts/1"), delete_op("app/jobs/1")])).header.revision
        line = f"undo {first}..{(await world.root.put('app/jobs/2', 'v')).header.revision} --prefix app/"
        monkeypatch.setattr(PairReader, "read", compact_later)
        line += f" --saved '{re.search(r'read into (.+), pass', (await world.run(line)).stderr)[1]}'"
        assert "'app/jobs/': 1 key" in (await world.run(line)).stderr
        await world.succeed(f"{line} --prefix app/hosts/ --exclude app/jobs/")
        assert [*await contents(world.root)] == [b"app/hosts/1", b"app/jobs/2"]


async def test_the_advice_of_an_unfinished_import_keeps_its_options(autojump_clock):
    async with open_world() as world:
        await world.root.call(FULL)
        result = await world.run("import --only-missing --command-timeout 3s", '{"key": "k", "value": "old"}')
        assert "repeat it with that file instead of the pipe" in result.stderr


async def test_the_output_of_a_failed_export_is_not_taken_for_complete(autojump_clock, monkeypatch):
    async def fail_later(scan, step=Scan.__anext__):
        if (pair := await step(scan)).key == b"k/105":
            raise Compacted(*ErrorKind.COMPACTED.value)
        return pair

    async with open_world() as world:
        await put_all(world.root, KEYS)
        with monkeypatch.context() as patch:
            patch.setattr(Scan, "__anext__", fail_later)
            export = await world.run(f"export --rev {await delete(world.root) - 1}")
        result = await world.run("import --only-missing", export.stdout)
        assert (bool(export.exit_code), result.exit_code, await contents(world.root)) == (True, 1, {})
        await world.succeed(f"import '{re.search(r'are in (.+)', result.stderr)[1]}'")
        assert [*await contents(world.root)] == [*KEYS][:100]


@pytest.mark.parametrize("is_compacted", [False, True])
async def test_a_compaction_that_may_hide_a_later_deletion_is_reported(autojump_clock, monkeypatch, is_compacted):
    async def read_and_compact(plan, saved, read=Undo.read):
        file = await read(plan, saved)
        if is_compacted:
            await compact_all(world.root)
        return file

    async with open_world() as world:
        await put_all(world.root, {"a": "v", "b": "v"})
        revision = await delete(world.root)
        await world.root.put("b", "again")
        await world.root.delete("b")
        monkeypatch.setattr(Undo, "read", read_and_compact)
        result = await world.run(f"undo {revision}")
        assert (result.exit_code, b"b" in await contents(world.root)) == (0, is_compacted)
        assert (f"revisions {revision + 1}..{revision + 2} were compacted" in result.stderr) == is_compacted


async def stop_before_an_overwrite(world):
    """Return the command that continues from its file, and that file."""
    await world.root.put("k", "old")
    line = f"undo {(await world.root.put('k', 'wrong')).header.revision} --overwrites"
    await world.root.call(FULL)
    await world.run(f"{line} --command-timeout 3s")
    await world.root.call(NOT_FULL)
    (file,) = world.temporary.iterdir()
    return f"{line} --saved '{file}'", file


@pytest.mark.parametrize(
    "edit",
    [lambda text: f"\ufeff{text.strip()}\r\n", lambda text: json.dumps(json.loads(text), separators=(",", ":"))],
    ids=["notepad", "jq"],
)
async def test_a_saved_file_that_was_edited_keeps_its_guards_and_marks(autojump_clock, edit):
    async with open_world() as world:
        line, file = await stop_before_an_overwrite(world)
        file.write_bytes(edited := edit(file.read_text()).encode())
        await world.succeed(line)
        assert (await contents(world.root), file.read_bytes()) == ({b"k": b"old"}, edited.replace(b'"-', b'"k'))


async def test_a_saved_file_that_is_not_utf_8_is_refused_clearly(autojump_clock):
    async with open_world() as world:
        line, file = await stop_before_an_overwrite(world)
        file.write_text(file.read_text(), encoding="utf-16")
        result = await world.run(line)
        assert (result.exit_code, result.stderr) == (3, f"Error: {file} is not UTF-8; save it as UTF-8\n")


async def test_an_export_that_fails_before_its_first_key_fails_the_import(autojump_clock):
    async with open_world() as world:
        await world.root.put("k", "v")
        revision = await delete(world.root)
        await compact_all(world.root)
        export = await world.run(f"export --rev {revision - 1}")
        result = await world.run("import", export.stdout)
        assert (bool(export.exit_code), result.exit_code, [*world.temporary.iterdir()]) == (True, 1, [])
        assert result.stderr == "Error: nothing was written, because the export failed\n"


async def test_the_output_of_a_killed_export_is_not_taken_for_complete(autojump_clock, monkeypatch):
    async def stall_later(scan, step=Scan.__anext__):
        if (pair := await step(scan)).key == b"k/105":
            await trio.sleep_forever()
        return pair

    async with open_world() as world:
        await put_all(world.root, KEYS)
        with monkeypatch.context() as patch:
            patch.setattr(Scan, "__anext__", stall_later)
            async with world.running(f"export --rev {await delete(world.root) - 1}") as export:
                await trio.sleep(1)
                output = export.stdout
        result = await world.run("import", output)
        assert (result.exit_code, "line 100: " in result.stderr, await contents(world.root)) == (3, True, {})
