"""How the backup commands stop on a signal: promptly, and without leaving decrypted data behind."""

import errno
import shutil
import signal
import tempfile
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from math import inf
from pathlib import Path
from typing import Any, Final

import trio

from trioetcd.client.blocks import background
from trioetcd.util import file_checks

GRACE_SECONDS: Final = 5.0
_SIGNALS: Final = [one for one in signal.Signals if one.name in ("SIGTERM", "SIGINT", "SIGHUP", "SIGQUIT")]


class Threads:
    """Runs the blocking work of `backup run`, which cannot be cancelled.

    Once the job is cancelled, it has `GRACE_SECONDS` to save its last changes. After that, running calls are abandoned
    and new ones fail. The backup is then in the same state as after a crash.
    """

    def __init__(self) -> None:
        self._deadline = inf
        self._calls: set[trio.CancelScope] = set()

    async def supervise(self, job: Callable[[], Awaitable[None]]) -> None:
        async with background() as nursery:
            nursery.start_soon(self._expire_when_cancelled)
            await job()

    async def run(self, work: Callable[[], Any]) -> Any:
        await trio.lowlevel.checkpoint_if_cancelled()
        with trio.CancelScope(deadline=self._deadline, shield=True) as scope:
            self._calls.add(scope)
            try:
                return await trio.to_thread.run_sync(work, abandon_on_cancel=True)
            finally:
                self._calls.remove(scope)
        raise OSError(errno.ETIMEDOUT, f"still unfinished {GRACE_SECONDS:g} s after the backup was asked to stop")

    async def _expire_when_cancelled(self) -> None:
        try:
            await trio.sleep_forever()
        finally:
            self._deadline = trio.current_time() + GRACE_SECONDS
            for scope in self._calls:
                scope.deadline = self._deadline


@contextmanager
def scratch_directory(parent: Path | None) -> Iterator[Path]:
    """Provide a private directory, which is removed even if the signal arrives during its removal."""
    path = Path(tempfile.mkdtemp(dir=parent, prefix="trioetcd-restore-"))
    try:
        try:
            yield path
        finally:
            shutil.rmtree(path)
    finally:
        if file_checks.exists(path):
            shutil.rmtree(path)
