"""Logging-related signals, and cleanup of rotated log files.

SIGHUP reopens the log files after external rotation. Without log files, it keeps its default action. SIGUSR1 logs the
task tree.
"""

import signal
from collections.abc import Callable, Sequence
from typing import Final

import trio

from trioetcd.log import Logger
from trioetcd.log.files import LogFile
from trioetcd.storage.disk.durability import make_durable

TIDY_SECONDS: Final = 10.0


async def handle_log_signals(
    *,
    log: Logger,
    files: Sequence[LogFile],
    tasks: Callable[[], bytes],
    task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED,
) -> None:
    """Handle SIGUSR1, and SIGHUP if there are log files, until cancelled."""
    with trio.open_signal_receiver(signal.SIGUSR1, *([signal.SIGHUP] if files else [])) as signals:
        task_status.started()
        async for number in signals:
            if number == signal.SIGUSR1:
                log.warning("task tree", tasks=tasks().decode())
            else:
                _reopen(files, log)


def _reopen(files: Sequence[LogFile], log: Logger) -> None:
    for file in files:
        try:
            file.reopen()
        except OSError as error:
            log.error("cannot reopen a log file; keeping the previous one", file=str(file.path), error=str(error))
        else:
            log.info("received SIGHUP; reopened the log file", file=str(file.path))


async def tend_log_files(files: Sequence[LogFile], log: Logger) -> None:
    """Compress and delete rotated files in a thread until cancelled. Return immediately if rotation is disabled."""
    while any(file.is_rotated for file in files):
        for file in files:
            if file.wants_tidying:
                try:
                    await trio.to_thread.run_sync(file.tidy, make_durable)
                except OSError as error:
                    log.warning("failed to rotate, compress or delete log files", error=str(error))
        await trio.sleep(TIDY_SECONDS)
