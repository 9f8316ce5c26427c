"""Runs the script of `standby promote --switch`, which a failed promotion must not leave running."""

import subprocess
from typing import Final

import trio

from trioetcd.tools.processes import stopping
from trioetcd.tools.processes.descendants import Group
from trioetcd.tools.standby.promotion import PromotionFailed

_GRACE_SECONDS: Final = 1.0


class Switch:
    """The `--switch` command. It runs in its own process group, which can outlive the shell."""

    def __init__(self, command: str | None) -> None:
        self._command = command
        self._group: Group | None = None

    async def run(self) -> None:
        """Wait for the shell to exit. Its background processes keep running only if it succeeds."""
        if not self._command:
            return
        shell = await trio.lowlevel.open_process(
            ["/bin/sh", "-c", self._command], stdin=subprocess.DEVNULL, start_new_session=True
        )
        group = self._group = Group(shell)
        try:
            status = await shell.wait()
        finally:
            if shell.returncode != 0:
                await self.stop()
        if status:
            raise PromotionFailed(f"the --switch command exited with status {status}")
        if not group.has_members():
            self._group = None

    async def stop(self) -> None:
        """Stop every process in the group, so that none can switch clients later. This cannot be cancelled."""
        group, self._group = self._group, None
        if group is not None:
            with trio.CancelScope(shield=True):
                await stopping.stop(group, _GRACE_SECONDS)
