"""Stops the descendants of this process if it is killed, as by SIGKILL.

The guard is an idle interpreter in a session of its own, which reads a pipe. The pipe closes when this process dies,
and only then does the guard import anything. PR_SET_PDEATHSIG would reach only the child itself, and only on Linux.

    first line     the Python statements to run at the end of the input
    later lines    the known descendants, as `PID:START ...;`. The last complete line counts.

The guard's command line does not name this package, so a `pkill -f` that is meant for this process spares it.
"""

import os
import signal
import subprocess
import sys
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Final

import trio

import trioetcd
from trioetcd.tools.processes import stopping
from trioetcd.tools.processes.descendants import Process, Survivors

_PROGRAM: Final = """\
import sys, time
action, known = sys.stdin.readline(), ""
for line in sys.stdin:
    known = line[:-2] if line.endswith(";\\n") else known
died_at = time.monotonic()
exec(action)
"""


@asynccontextmanager
async def open_guard(variable: bytes, grace_seconds: float) -> AsyncIterator[Callable[[Sequence[Process]], None]]:
    """If this process dies in the block, send its descendants SIGTERM, and SIGKILL `grace_seconds` after its death.

    Yields a function that replaces the list of known descendants. `variable` identifies the others; see `Survivors`.
    """
    if (guard := await _start()) is None:
        yield lambda _: None
        return
    pipe = guard.stdin
    assert pipe is not None
    path = [*map(str, sys.path), str(Path(trioetcd.__file__).parents[1])]  # the last replaces an import hook of `site`
    action = (
        f"sys.path[:] = {path!a}; from {__name__} import stop_survivors; "
        f"stop_survivors(known, {variable!a}, died_at + {grace_seconds} - time.monotonic())\n"
    )

    def report(processes: Sequence[Process]) -> None:
        line = " ".join(f"{one.pid}:{one.started}" for one in processes)
        with suppress(BlockingIOError, BrokenPipeError):  # systemd signals the guard too, and then stops the service
            os.write(pipe.fileno(), f"\n{line};\n".encode())  # type: ignore[attr-defined] # an `FdStream`

    try:
        with suppress(trio.BrokenResourceError):  # as above
            await pipe.send_all(action.encode())
        yield report
    finally:
        guard.kill()
        with trio.CancelScope(shield=True):
            await guard.wait()
            await pipe.aclose()


def self_reporting(report: Callable[[Sequence[Process]], None]) -> Callable[[], None] | None:
    """Return a `preexec_fn` with which a child reports itself, because its parent may die before it learns the ID.

    The child holds the pipe open until its `exec`, so the guard cannot act before it has read that report.
    """

    def report_self() -> None:
        signal.signal(signal.SIGPIPE, signal.SIG_IGN)  # a guard that has died must not kill the child
        report([Process(os.getpid())])
        signal.signal(signal.SIGPIPE, signal.SIG_DFL)

    return None if sys.platform == "win32" else report_self


async def _start() -> trio.Process | None:
    if os.name != "posix":  # Windows has no table of processes to search
        return None
    try:
        return await trio.lowlevel.open_process(
            [sys.executable, "-S", "-c", _PROGRAM],
            stdin=subprocess.PIPE,
            stdout=subprocess.DEVNULL,
            start_new_session=True,
        )
    except OSError as error:
        stopping.notify(f"Warning: the command will keep running if this process is killed: {error}")
        return None


def stop_survivors(known: str, variable: bytes, grace_seconds: float) -> None:
    """Run in the guard."""
    pairs = (word.split(":") for word in known.split())
    tree = Survivors({int(pid): int(started) for pid, started in pairs}, variable)
    trio.run(stopping.stop, tree, grace_seconds)
