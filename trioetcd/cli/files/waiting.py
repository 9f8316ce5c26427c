"""Waits for files that another process has locked, as etcdutl does."""

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from math import inf
from typing import Final

import click
import trio

from trioetcd.startup.restore.errors import in_use
from trioetcd.storage.disk.filesystem import DirectoryInUse
from trioetcd.storage.etcd_files.source import SourceInUse

_INTERVAL_SECONDS: Final = 0.05


@contextmanager
def when_free[T](enter: Callable[[], AbstractContextManager[T]], seconds: float) -> Iterator[T]:
    """Enter the context that `enter` returns, retrying for `seconds` (0 for no limit) while its files are locked.

    Raises `DirectoryInUse` or `SourceInUse` on timeout.
    """
    with ExitStack() as stack:
        yield trio.run(_enter, stack, enter, seconds or inf)


async def _enter[T](stack: ExitStack, enter: Callable[[], AbstractContextManager[T]], seconds: float) -> T:
    deadline = trio.current_time() + seconds
    has_warned = False
    while True:
        try:
            return stack.enter_context(enter())
        except (DirectoryInUse, SourceInUse) as error:
            if trio.current_time() >= deadline:
                raise
            if not has_warned:
                reason = in_use(error) if isinstance(error, DirectoryInUse) else str(error)
                limit = "" if seconds == inf else f" up to {seconds:g}s"
                click.echo(f"{reason}; waiting{limit} (--timeout)", err=True)
                has_warned = True
        await trio.sleep(_INTERVAL_SECONDS)
