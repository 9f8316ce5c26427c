"""The `--switch` command, and the signals that interrupt `standby promote`."""

import os
import signal
import sys
from pathlib import Path

import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from trioetcd.cli.replication.runtime import until_hangup
from trioetcd.tools.processes.descendants import adopting_orphans
from trioetcd.tools.standby.promotion import PromotionFailed
from trioetcd.tools.standby.switch import Switch


async def test_cancellation_kills_the_child_processes_of_the_switch_script(tmp_path: Path) -> None:
    os.mkfifo(tmp_path / "pipe")
    async with trio.lowlevel.FdStream(os.open(tmp_path / "pipe", os.O_RDONLY | os.O_NONBLOCK)) as pipe:
        with (tmp_path / "pipe").open("wb"):  # until the child has opened it too
            async with trio.open_nursery() as nursery:
                command = f"(trap '' TERM; echo started; exec sleep 30) > {tmp_path}/pipe & wait"
                nursery.start_soon(Switch(command).run)
                await pipe.receive_some()
                nursery.cancel_scope.cancel()
        with trio.fail_after(20):
            assert await pipe.receive_some() == b""


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux lets a process adopt orphans")
async def test_a_zombie_that_nobody_removes_counts_as_stopped(tmp_path: Path, capsys: pytest.CaptureFixture) -> None:
    """The first process of a container inherits the orphans, and may never wait for them."""
    async with adopting_orphans():
        with pytest.raises(PromotionFailed, match="status 1"):
            await Switch(f"sleep 600 & echo $! > {tmp_path}/pid; exit 1").run()
        orphan = int(await trio.Path(tmp_path / "pid").read_text())
        assert await trio.to_thread.run_sync(os.waitpid, orphan, os.WNOHANG) == (orphan, signal.SIGTERM)
    assert capsys.readouterr().err == ""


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
