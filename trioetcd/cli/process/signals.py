"""The first SIGTERM or SIGINT shuts the member down gracefully, and a second one exits immediately."""

import os
import signal
from collections.abc import Callable

import trio

from trioetcd.log import Logger
from trioetcd.util.stop_requests import open_stop_requests


async def stop_on_signals(
    stop: Callable[[], None],
    *,
    log: Logger,
    end_process: Callable[[int], object] = os._exit,  # a public function, despite the underscore
    task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED,
) -> None:
    """Call `stop` on the first signal, and exit with 128 + the signal number on the second. Runs until cancelled.

    A SIGTERM that is delivered twice counts once. Calls `started` once the signal handlers are installed.
    """
    stopping = False
    with open_stop_requests() as signals:
        task_status.started()
        async for number in signals:
            name = signal.Signals(number).name
            if stopping:
                log.critical("received a second signal; exiting immediately", signal=name)
                end_process(128 + number)
            else:
                log.info("received signal; shutting down", signal=name)
                stopping = True
                stop()
