"""The `--switch` command, and the signals that interrupt `standby promote`."""

import os
import signal
from pathlib import Path

import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from trioetcd.cli.replication.switch import Switch, until_hangup
from trioetcd.log import null_logger


async def test_cancellation_kills_the_child_processes_of_the_switch_script(tmp_path: Path) -> None:
    os.mkfifo(tmp_path / "pipe")
    async with trio.lowlevel.FdStream(os.open(tmp_path / "pipe", os.O_RDONLY | os.O_NONBLOCK)) as pipe:
        with (tmp_path / "pipe").open("wb"):  # until the child has opened it too
            async with trio.open_nursery() as nursery:
                command = f"(trap '' TERM; echo started; exec sleep 30) > {tmp_path}/pipe & wait"
                nursery.start_soon(Switch(command, null_logger()).run)
                await pipe.receive_some()
                nursery.cancel_scope.cancel()
        with trio.fail_after(20):
            assert await pipe.receive_some() == b""


@pytest.fixture
def default_sighup():
    """Handle SIGHUP as usual, even if the tests run under nohup."""
    previous = signal.signal(signal.SIGHUP, signal.SIG_DFL)
    yield
    signal.signal(signal.SIGHUP, previous)


@pytest.mark.usefixtures("default_sighup")
async def test_a_second_sighup_does_not_interrupt_a_promotion_rollback() -> None:
    steps = []
    async with until_hangup():
        try:
            signal.raise_signal(signal.SIGHUP)
            await trio.sleep_forever()
        finally:
            with trio.CancelScope(shield=True):
                signal.raise_signal(signal.SIGHUP)
                await wait_all_tasks_blocked()  # Trio would deliver an unread signal again, and kill pytest
                steps.append("rolled back")
    assert steps == ["rolled back"]
