"""`export | import` shows every failure, and copies of values stay only as long as they are needed."""

import os
import signal
import socket
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest
from click.testing import CliRunner

from tests.cli.virtual_commands import open_world
from tests.tools.keys.repairs import FULL, contents, delete
from trioetcd.cli import main
from trioetcd.testing.server import MemoryServer
from trioetcd.tools.keys import spool

COMMAND = [sys.executable, "-m", "trioetcd"]
LINES = "".join(f'{{"key": "k/{number}", "value": "secret"}}\n' for number in range(150))


@pytest.mark.parametrize(
    "line",
    [
        "export --prefx a",
        "export --prefix",
        "export --rev x",
        "export a b",
        "export --cert missing.pem",
        "export --user root",
        "export --user root:wrong",
        "export --endpoints ''",
        "--prefx=a export",
        "--command-timeout x export",
    ],
)
async def test_an_export_that_cannot_start_fails_the_import(autojump_clock, line):
    async with open_world() as world:
        export = await world.run(line)
        result = await world.run("import", export.stdout)
        assert (bool(export.exit_code), export.stdout.count("\n"), result.exit_code) == (True, 1, 1)
        assert result.stderr == "Error: nothing was written, because the export failed\n"


async def test_an_export_of_no_keys_or_to_a_file_prints_nothing(autojump_clock):
    async with open_world() as world:
        assert (await world.succeed("export"), await world.succeed("import")) == ("", "")
        assert (await world.run("export keys --cert missing.pem")).stdout == ""
    assert "unfinished" not in CliRunner().invoke(main, ["export", "--help"]).stdout


@pytest.mark.process
def test_an_export_that_is_stopped_before_its_first_key_shows_that():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.settimeout(60)
        words = [*COMMAND, "export", f"--endpoints=127.0.0.1:{listener.getsockname()[1]}", "--dial-timeout=0"]
        with subprocess.Popen(words, stdout=subprocess.PIPE) as export, listener.accept()[0]:
            export.terminate()
            assert (export.stdout.read(), export.wait()) == (b'{"unfinished": true}\n', -signal.SIGTERM)


@pytest.mark.parametrize("failure", ["login", "permission", "outage", "export", "ended lease"])
async def test_an_import_that_wrote_nothing_leaves_no_values(autojump_clock, failure):
    async with open_world() as world:
        await world.succeed("user add u:p")
        flags = {"login": "--user root:wrong", "permission": "--user u:p", "outage": "--command-timeout 3s"}
        texts = {"export": LINES + '{"unfinished": true}\n', "ended lease": LINES.replace("}", ', "lease": "7"}')}
        if failure == "outage":
            await world.etcd.kill(0)
        result = await world.run(f"import {flags.get(failure, '')}", texts.get(failure, LINES))
        assert (bool(result.exit_code), [*world.temporary.iterdir()], ".jsonl" in result.stderr) == (True, [], False)


@pytest.mark.process
def test_an_import_that_is_stopped_while_it_reads_leaves_no_values(tmp_path):
    words, variables = [*COMMAND, "import", "--endpoints=127.0.0.1:1"], os.environ | {"TMPDIR": str(tmp_path)}
    with subprocess.Popen(words, stdin=subprocess.PIPE, env=variables) as command:
        command.stdin.write(LINES.encode() * 100)  # a pipe holds only a part of this
        command.stdin.flush()
        assert len([*tmp_path.iterdir()]) == 1
        command.terminate()
        assert (command.wait(), [*tmp_path.iterdir()]) == (-signal.SIGTERM, [])


@pytest.mark.process
def test_a_redirected_file_is_imported_without_a_copy(tmp_path):
    """The program finds no usable temporary directory, as with a read-only root."""
    program = (
        f"import tempfile; tempfile.tempdir = {str(tmp_path / 'missing')!r}; from trioetcd.cli import main; main()"
    )
    (file := tmp_path / "keys").write_text(f"skipped\n{LINES}")
    with MemoryServer() as server, server.connect() as client, file.open("rb", buffering=0) as stdin:
        stdin.readline()
        words = [sys.executable, "-c", program, "import", f"--endpoints={server.endpoints[0]}"]
        subprocess.run(words, stdin=stdin, check=True)
        assert client.get("k/", prefix=True, count_only=True).count == 150


@pytest.mark.parametrize("is_chosen", [False, True])
async def test_the_copy_of_an_undo_is_where_a_reboot_leaves_it(autojump_clock, monkeypatch, tmp_path, is_chosen):
    async with open_world() as world:
        monkeypatch.setattr(spool, "_DEFAULT", tempfile.gettempdir())
        monkeypatch.setattr(spool, "_LASTING", str(tmp_path))
        monkeypatch.setenv("TMPDIR", str(world.temporary) if is_chosen else "")
        await world.root.put("k", "v")
        line = f"undo {await delete(world.root)} --command-timeout 3s"
        await world.root.call(FULL)
        result = await world.run(line)
        (file,) = [*Path(world.temporary if is_chosen else tmp_path).iterdir()]  # noqa: ASYNC240 # a thread would let time pass
        assert (str(file) in result.stderr, await contents(world.root)) == (True, {})
