"""Commands whose standard output is closed by its reader, is full, or was left non-blocking."""

import os
import resource
import select
import signal
import subprocess
import sys
from functools import partial
from unittest.mock import Mock

import pytest

from tests.cli.virtual_commands import open_world
from tests.harness.calls import wait_for
from trioetcd.testing.server import MemoryServer

VALUE = b"x" * 200_000  # more than a pipe holds


@pytest.mark.parametrize(
    ("line", "code"),
    [
        ("endpoint health", 0),
        ("endpoint health --cluster --user=root:wrong", 2),
        ("endpoint health -w json --user=root:wrong", 1),
        ("endpoint status -w json --user=root:wrong", 1),
        ("endpoint hashkv -w json --user=root:wrong", 2),
        ("endpoint hashkv", 0),
        ("defrag", 6),
        ("txn", 0),
    ],
)
async def test_a_closed_pipe_hides_no_failure_or_unfinished_work(autojump_clock, monkeypatch, line, code):
    monkeypatch.setattr("trioetcd.cli.ctl.output.display.Display._write", Mock(side_effect=BrokenPipeError))
    async with open_world() as world:
        result = await world.run(line, "\n\n\n")
        assert result.exit_code == code, result.output


@pytest.fixture(scope="module")
def server():
    with MemoryServer() as server:
        with server.connect() as client:
            client.put("k", VALUE)
        yield server


def start(server, line, stdout, *, is_buffered, **options):
    variables = {"ETCDCTL_ENDPOINTS": server.endpoints[0], "PYTHONUNBUFFERED": "" if is_buffered else "1"}
    command = [sys.executable, "-m", "trioetcd", *line.split(), "--command-timeout=1m"]
    return subprocess.Popen(command, env=os.environ | variables, stdout=stdout, stderr=subprocess.PIPE, **options)


@pytest.mark.process
def test_a_reader_may_leave_while_output_is_still_buffered(server):
    reader, writer = os.pipe()
    os.close(reader)
    with start(server, "ls", writer, is_buffered=True) as process:
        os.close(writer)
        assert (process.communicate()[1], process.returncode) == (b"", 0)


@pytest.mark.process
def test_output_is_complete_on_a_pipe_that_was_left_non_blocking(server):
    reader, writer = os.pipe()
    os.set_blocking(writer, False)
    with (
        start(server, "get k --print-value-only", writer, is_buffered=False) as process,
        os.fdopen(reader, "rb") as pipe,
    ):
        os.close(writer)
        assert len(pipe.read()) == len(VALUE) + 1
        assert process.wait() == 0


@pytest.mark.process
def test_an_unbuffered_export_fails_if_its_last_line_does_not_fit(server, tmp_path):
    def limit():
        resource.setrlimit(resource.RLIMIT_FSIZE, (len(VALUE), len(VALUE)))

    with (
        (tmp_path / "keys").open("wb") as file,
        start(server, "export", file, is_buffered=False, preexec_fn=limit) as process,
    ):
        assert (process.communicate()[1], process.returncode) == (b"Error: -: File too large\n", 1)


@pytest.mark.process
def test_ctrl_c_ends_a_command_whose_reader_has_stalled(server):
    with server.connect() as client:
        for number in range(100):  # values that fit into the output's buffer
            client.put(f"many/{number}", b"x" * 2000)
    reader, writer = os.pipe()
    restore = partial(signal.signal, signal.SIGINT, signal.SIG_DFL)
    with start(server, "export --prefix=many/", writer, is_buffered=True, preexec_fn=restore) as process:
        try:
            wait_for(lambda: not select.select([], [writer], [], 0)[1] or None, "a full pipe", seconds_max=60)
            process.send_signal(signal.SIGINT)
            assert process.wait(30) == 5
        finally:
            os.close(reader)
            os.close(writer)
