"""Process handling for `standby promote`, which must not leave a fence or a running script behind."""

from __future__ import annotations

import os
import signal
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from typing import Final

import trio

from trioetcd.client.blocks import background
from trioetcd.standby.promotion import PromotionFailed

_GRACE_SECONDS: Final = 1.0


async def run_switch(command: str | None) -> None:
    """Run a shell command. Cancellation stops every process in its group, so none can switch clients later."""
    if not command:
        return
    shell = await trio.run_process(
        ["/bin/sh", "-c", command], check=False, start_new_session=True, deliver_cancel=_terminate_group
    )
    if shell.returncode:
        raise PromotionFailed(f"the --switch command exited with status {shell.returncode}")


async def _terminate_group(shell: trio.Process) -> None:
    try:
        with suppress(ProcessLookupError):
            os.killpg(shell.pid, signal.SIGTERM)
        await trio.sleep(_GRACE_SECONDS)  # Trio cancels this as soon as the shell exits
    finally:
        with suppress(ProcessLookupError):
            os.killpg(shell.pid, signal.SIGKILL)


@asynccontextmanager
async def until_hangup() -> AsyncIterator[None]:
    """Cancel the block on SIGHUP, unless `nohup` has disabled it. A closing terminal often sends it more than once."""
    if signal.getsignal(signal.SIGHUP) is signal.SIG_IGN:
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
