"""Support shared by `trioetcd standby` and `trioetcd backup`."""

import signal
import sys
import time
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from functools import partial
from random import Random
from typing import Any

import click
import trio

from trioetcd.cli.ctl.settings import Duration
from trioetcd.cli.files.errors import explained
from trioetcd.cli.process.signals import stop_on_signals
from trioetcd.client.blocks import background
from trioetcd.config import LogConfig
from trioetcd.log import make_logger, open_sink
from trioetcd.storage.changes import Diverged
from trioetcd.tools.backup.archive import BackupError
from trioetcd.tools.standby.promotion import PromotionFailed
from trioetcd.tools.standby.session import NotStandby
from trioetcd.tools.standby.source import Runtime
from trioetcd.util.terminal import escape_text


class PositiveDuration(Duration):
    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> float:
        seconds = super().convert(value, param, ctx)
        if seconds <= 0:
            self.fail("the duration must be positive", param, ctx)
        return seconds


def real_runtime() -> Runtime:
    sink = open_sink(LogConfig().outputs, buffered=True)
    if (context := click.get_current_context(silent=True)) is not None:
        context.call_on_close(sink.flush)  # the log must precede an error message
    log = make_logger(LogConfig(), sink=sink)
    return Runtime(time.time, trio.to_thread.run_sync, Random(), log)  # noqa: S311 # IDs, not secrets


@asynccontextmanager
async def until_signal(runtime: Runtime) -> AsyncIterator[None]:
    """Cancel the block on SIGINT or SIGTERM, so that it can clean up."""
    async with background() as nursery:
        with trio.CancelScope() as scope:
            await nursery.start(partial(stop_on_signals, scope.cancel, log=runtime.log))
            yield


@contextmanager
def explained_failures() -> Iterator[None]:
    """Report expected failures without a traceback."""
    try:
        with explained():
            yield
    except (BackupError, Diverged, NotStandby, PromotionFailed) as error:
        raise click.ClickException(escape_text(str(error))) from error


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
