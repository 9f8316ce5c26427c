"""Runs the command of `lock NAME COMMAND`, so that none of its steps continues without the lock.

    the command exits                 the lock is released; a daemon that it has started keeps running
    a signal arrives, or kills it     all descendants get SIGTERM, and the lock is kept until they have exited
    the lock is lost                  all descendants get SIGTERM, and SIGKILL after 5 s

Ctrl-C, `timeout` and systemd signal the descendants themselves. By the time that this process reacts, a script may have
started its cleanup, which a further signal would abort. Python cannot see who else received a signal, so an idle child,
the witness, shows it by dying.
"""

from __future__ import annotations

import os
import signal
import subprocess
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from math import inf
from typing import Final

import click
import trio

from trioetcd.cli.ctl.exits import Refusal
from trioetcd.cli.process.descendants import Descendants, Process, adopting_orphans
from trioetcd.cli.process.stop_requests import open_stop_requests
from trioetcd.client.blocks import background

_GRACE_SECONDS: Final = 5.0
_POLL_SECONDS: Final = 0.1
_KILL: Final[int] = getattr(signal, "SIGKILL", signal.SIGTERM)  # Windows has none, and kills on SIGTERM


async def run_locked(command: Sequence[str], environment: Mapping[str, str]) -> int | None:
    """Return the command's exit code, or None if it was interrupted. Cancellation means that the lock is lost."""
    hangups = [one for one in signal.Signals if one.name in ("SIGHUP", "SIGQUIT")]
    handled = [one for one in hangups if signal.getsignal(one) != signal.SIG_IGN]  # for nohup
    async with _open_witness() as witness, adopting_orphans() as unrelated:
        # The caller cancels on an earlier signal, which kills the witness but cannot reach the command.
        with open_stop_requests(*handled) as signals:
            try:
                # The command inherits this process's descriptors, because `<(...)` passes a pipe as one. As with
                # etcdctl, its input is empty, so that it cannot consume the input of a loop that runs `lock`.
                child = await trio.lowlevel.open_process(
                    [*command], env=environment, stdin=subprocess.DEVNULL, close_fds=False
                )
            except OSError as error:
                raise Refusal(f"{error.filename or command[0]}: {error.strerror or error}") from None
            run = _Run(Descendants(child, unrelated), witness)
            try:
                return await run.supervise(signals)
            except BaseException:
                with trio.CancelScope(shield=True):
                    await run.abort()
                raise


class _Run:
    def __init__(self, tree: Descendants, witness: trio.Process | None) -> None:
        self._tree = tree
        self._witness = witness
        self._is_stopping = False
        self._is_interrupted = False
        self._may_kill = False

    async def supervise(self, signals: AsyncIterator[int]) -> int | None:
        async with background() as nursery:
            running = trio.CancelScope()
            nursery.start_soon(self._listen, signals, running)
            nursery.start_soon(self._tree.reap_orphans)
            with running:
                await self._tree.child.wait()
            shared = await _dismiss(self._witness)
            code = self._tree.child.returncode
            if not (self._is_interrupted or shared) and code is not None and code >= 0:
                return code
            sent = await self._terminate(lambda one: not shared or one.group != os.getpgrp() or one.ignores(shared))
            if left := await self._wait(_GRACE_SECONDS):
                self._may_kill = True
                _notify(f"keeping the lock until processes {_ids(left)} exit; another signal kills them")
                await self._wait(inf)
        # The script itself may have sent the signal, with `kill 0`, unless it has left the group, as `timeout` does.
        groups = {one.group for one in sent if one.pid == self._tree.child.pid}
        if shared == signal.SIGTERM and groups <= {os.getpgrp()}:
            code = self._tree.child.poll()
        elif self._is_interrupted or shared:
            return None
        return code if code is None or code >= 0 else 128 - code

    async def abort(self) -> None:
        if not self._is_stopping:
            await self._terminate(lambda _: True)
        if await self._wait(_GRACE_SECONDS):
            await self._kill()
        self._tree.child.poll()

    async def _listen(self, signals: AsyncIterator[int], running: trio.CancelScope) -> None:
        """Before the notice, further signals are ignored, because `timeout` sends two."""
        async for _ in signals:
            self._is_interrupted = True
            running.cancel()
            if self._may_kill:
                await self._kill()

    async def _terminate(self, needs_signal: Callable[[Process], bool]) -> list[Process]:
        """Signal only once, because the processes that start afterwards may be the cleanup. Return the recipients."""
        recipients = [*filter(needs_signal, await self._tree.running())]
        for one in recipients:
            _send(one, signal.SIGTERM)
        self._is_stopping = True
        return recipients

    async def _wait(self, seconds: float) -> list[Process]:
        """Return the processes that still run after `seconds`."""
        deadline = trio.current_time() + seconds
        while (left := await self._tree.running()) and trio.current_time() < deadline:  # noqa: ASYNC110 # no event exists
            await trio.sleep(_POLL_SECONDS)
        return left

    async def _kill(self) -> None:
        """Repeat until none is left, because a process can fork between the search and the signal."""
        deadline = trio.current_time() + _GRACE_SECONDS
        while left := await self._tree.running():
            if not sum(_send(one, _KILL) for one in left) or trio.current_time() > deadline:
                _notify(f"Warning: cannot kill processes {_ids(left)}")
                return
            await trio.sleep(_POLL_SECONDS)


def _notify(message: str) -> None:
    with suppress(OSError):  # the signal may have ended the terminal, or the reader of a pipe
        click.echo(message, err=True)


def _ids(processes: Sequence[Process]) -> str:
    return " ".join(str(one.pid) for one in processes)


def _send(process: Process, number: int) -> bool:
    """Return False if the process belongs to another user, as under sudo."""
    try:
        os.kill(process.pid, number)
    except PermissionError:
        return False
    except ProcessLookupError:  # it has exited since the search
        pass
    return True


@asynccontextmanager
async def _open_witness() -> AsyncIterator[trio.Process | None]:
    try:
        witness = await trio.lowlevel.open_process(["cat"], stdin=subprocess.PIPE, stdout=subprocess.DEVNULL)
    except OSError:  # without one, every signal is passed on
        witness = None
    try:
        yield witness
    finally:
        await _dismiss(witness)


async def _dismiss(witness: trio.Process | None) -> int:
    """End the witness. Return the signal that the whole process group has received, or 0."""
    if witness is None or witness.stdin is None:
        return 0
    with trio.move_on_after(_GRACE_SECONDS, shield=True):
        await witness.stdin.aclose()
        return max(-await witness.wait(), 0)
    return 0
