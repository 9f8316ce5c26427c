"""Process handling for `standby promote`, which must not leave a fence or a running script behind."""

import os
import signal
import subprocess
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Final

import trio

from trioetcd.client.blocks import background
from trioetcd.log import Logger
from trioetcd.tools.standby.promotion import PromotionFailed

_GRACE_SECONDS: Final = 1.0
_POLL_SECONDS: Final = 0.01


class Switch:
    """The `--switch` command. It runs in its own process group, which can outlive the shell."""

    def __init__(self, command: str | None, log: Logger) -> None:
        self._command = command
        self._log = log
        self._shell: trio.Process | None = None  # only while its group exists, because the ID can then be reused

    async def run(self) -> None:
        """Wait for the shell to exit. Its background processes keep running only if it succeeds."""
        if not self._command:
            return
        shell = self._shell = await trio.lowlevel.open_process(
            ["/bin/sh", "-c", self._command], stdin=subprocess.DEVNULL, start_new_session=True
        )
        try:
            status = await shell.wait()
        finally:
            if shell.returncode != 0:
                await self.stop()
        if status:
            raise PromotionFailed(f"the --switch command exited with status {status}")
        if not self._signal(shell, 0):
            self._shell = None

    async def stop(self) -> None:
        """Stop every process in the group, so that none can switch clients later. This cannot be cancelled."""
        shell, self._shell = self._shell, None
        if shell is None:
            return
        with trio.CancelScope(shield=True):
            self._signal(shell, signal.SIGTERM)
            with trio.move_on_after(_GRACE_SECONDS) as grace:
                await shell.wait()
                while self._signal(shell, 0):  # noqa: ASYNC110 # only a parent can wait for a process
                    await trio.sleep(_POLL_SECONDS)
            if grace.cancelled_caught:
                self._signal(shell, signal.SIGKILL)
                await shell.wait()

    def _signal(self, shell: trio.Process, number: int) -> bool:
        """Return whether the group still exists. Signal 0 only checks that."""
        try:
            os.killpg(shell.pid, number)
        except ProcessLookupError:
            return False
        except PermissionError as error:  # the remaining processes belong to another user, as after `sudo`
            if number == signal.SIGKILL:
                self._log.warning("failed to kill the processes of --switch", group=shell.pid, error=str(error))
        return True


@asynccontextmanager
async def until_hangup() -> AsyncIterator[None]:
    """Cancel the block on SIGHUP, unless `nohup` has disabled it. A closing terminal often sends it more than once."""
    if sys.platform == "win32" or signal.getsignal(signal.SIGHUP) is signal.SIG_IGN:
        yield
        return

    async def cancel_on(signals: AsyncIterator[int], scope: trio.CancelScope) -> None:
        async for _ in signals:
            scope.cancel()

    with trio.open_signal_receiver(signal.SIGHUP) as signals:
        async with background() as nursery:
            with trio.CancelScope() as scope:
                nursery.start_soon(cancel_on, signals, scope)
                yield
