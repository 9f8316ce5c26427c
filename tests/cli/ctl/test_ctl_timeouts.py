"""As in etcdctl, --command-timeout does not end a command that runs until it is stopped."""

import shlex
from contextlib import asynccontextmanager
from functools import partial

import pytest
import trio
from click.testing import CliRunner
from trio.testing import MockClock

from trioetcd.cli import main
from trioetcd.client.transport.channel import Channel
from trioetcd.log import null_logger


@pytest.fixture
def run(monkeypatch, tmp_path):
    """Run a command whose requests never finish, and press Ctrl-C after a minute of virtual time."""

    async def interrupted(command):
        with trio.move_on_after(60):
            return await command()
        raise KeyboardInterrupt

    async def call(*_, **__):
        await trio.sleep_forever()

    @asynccontextmanager
    async def stream(*_, **__):
        yield await call()

    async def run_inline(work, *arguments, **_):  # virtual time would pass while a thread works
        await trio.lowlevel.checkpoint()
        return work(*arguments)

    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("trioetcd.cli.replication.runtime.make_logger", lambda *_, **__: null_logger())
    monkeypatch.setattr(Channel, "call", call)
    monkeypatch.setattr(Channel, "stream", stream)
    monkeypatch.setattr(trio.to_thread, "run_sync", run_inline)
    monkeypatch.setattr(trio, "run", partial(trio.run, interrupted, clock=MockClock(autojump_threshold=0)))
    environment = {"ETCDCTL_COMMAND_TIMEOUT": "2s", "ETCDCTL_ENDPOINTS": "127.0.0.1:1"}
    return lambda line: CliRunner().invoke(main, shlex.split(line), env=environment)


@pytest.mark.parametrize(
    "line",
    [
        "backup run backup",
        "check datascale",
        "check perf",
        "elect name value",
        "elect name --listen",
        "lease keep-alive 1f",
        "lock name",
        "make-mirror 127.0.0.1:1",
        "standby follow --source-endpoints 127.0.0.1:1",
        "watch key",
    ],
)
def test_a_long_running_command_outlasts_the_timeout(run, line):
    result = run(line)
    assert result.exit_code == 5, result.output


@pytest.mark.parametrize(
    ("line", "code"),
    [("get key", 1), ("defrag", 1), ("lease keep-alive --once 1f", 2), ("snapshot save file", 5), ("top --once", 1)],
)
def test_other_commands_time_out(run, line, code):
    result = run(line)
    assert (result.exit_code, "no response within 2s" in result.output) == (code, True), result.output


def test_a_timeout_blames_no_endpoint_that_has_not_failed(run):
    result = run("get key --endpoints=127.0.0.1:1,127.0.0.1:2")
    assert result.stderr == "Error: no response within 2s (--command-timeout)\n"


@pytest.mark.parametrize("line", ["endpoint health", "endpoint status", "endpoint hashkv", "defrag"])
def test_each_endpoint_has_its_own_timeout_and_its_own_line(run, line):
    result = run(f"{line} --endpoints=127.0.0.1:1,127.0.0.1:2")
    first, second, *_ = result.stderr.splitlines()
    assert result.exit_code == 1
    assert ("127.0.0.1:1" in first, "127.0.0.1:2" in second) == (True, True)
    assert "no response within 2s" in second


def test_each_scheduled_snapshot_has_its_own_timeout(run, tmp_path):
    result = run("snapshot save file --every 25s")
    assert (result.exit_code, result.output.count("no response within 2s")) == (5, 3), result.output
    assert not [*tmp_path.iterdir()]
