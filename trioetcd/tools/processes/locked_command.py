"""Runs the command of `lock NAME COMMAND`, so that none of its steps continues without the lock.

    the command exits                 the lock is released; a daemon that it has started keeps running
    a signal arrives, or kills it     all descendants get SIGTERM, and the lock is kept until they have exited
    the lock is lost                  all descendants get SIGTERM, and SIGKILL after 5 s
    this process is killed            the same, from `guard.py`, but before the lease can expire

Ctrl-C, `timeout` and systemd signal the descendants themselves. By the time that this process reacts, a script may have
started its cleanup, which a further signal would abort. Python cannot see who else received a signal, so an idle child,
the witness, shows it by dying.
"""

import os
import signal
import subprocess
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager
from math import inf
from typing import Final

import trio

from trioetcd.client import Lock
from trioetcd.client.blocks import background
from trioetcd.tools.errors import ToolFailed
from trioetcd.tools.processes import stopping
from trioetcd.tools.processes.descendants import Descendants, adopting_orphans
from trioetcd.tools.processes.guard import open_guard, self_reporting
from trioetcd.util.stop_requests import open_stop_requests

_GRACE_SECONDS: Final = 5.0


async def run_locked(command: Sequence[str], lock: Lock, inherited: Mapping[str, str]) -> int | None:
    """Return the command's exit code, or None if it was interrupted. Cancellation means that the lock is lost."""
    hangups = [one for one in signal.Signals if one.name in ("SIGHUP", "SIGQUIT")]
    handled = [one for one in hangups if signal.getsignal(one) != signal.SIG_IGN]  # for nohup
    environment = {**inherited, "ETCD_LOCK_KEY": os.fsdecode(lock.key)}
    if hasattr(lock, "revision"):
        environment["ETCD_LOCK_REV"] = str(lock.revision)
    else:  # that of an outer lock must not pass for a semaphore's
        environment.pop("ETCD_LOCK_REV", None)
    # The lease is renewed after each third of its TTL, so it outlasts a cleanup of another third.
    guarding = open_guard(b"ETCD_LOCK_KEY=" + lock.key, min(_GRACE_SECONDS, lock.lease.ttl_seconds / 3))
    async with _open_witness() as witness, guarding as report, adopting_orphans() as unrelated:
        # The caller cancels on an earlier signal, which kills the witness but cannot reach the command.
        with open_stop_requests(*handled) as signals:
            try:
                # The command inherits this process's descriptors, because `<(...)` passes a pipe as one. As with
                # etcdctl, its input is empty, so that it cannot consume the input of a loop that runs `lock`.
                child = await trio.lowlevel.open_process(
                    [*command],
                    env=environment,
                    stdin=subprocess.DEVNULL,
                    close_fds=False,
                    preexec_fn=self_reporting(report),
                )
            except OSError as error:
                raise ToolFailed(f"{error.filename or command[0]}: {error.strerror or error}") from None
            run = _Run(Descendants(child, unrelated, report), witness)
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
            sent = await stopping.terminate(
                self._tree, lambda one: not shared or one.group != os.getpgrp() or one.ignores(shared)
            )
            self._is_stopping = True
            if left := await stopping.wait_exited(self._tree, _GRACE_SECONDS):
                self._may_kill = True
                stopping.notify(
                    f"keeping the lock until processes {stopping.format_ids(left)} exit; another signal kills them"
                )
                await stopping.wait_exited(self._tree, inf)
        # The script itself may have sent the signal, with `kill 0`, unless it has left the group, as `timeout` does.
        groups = {one.group for one in sent if one.pid == self._tree.child.pid}
        if shared == signal.SIGTERM and groups <= {os.getpgrp()}:
            code = self._tree.child.poll()
        elif self._is_interrupted or shared:
            return None
        return code if code is None or code >= 0 else 128 - code

    async def abort(self) -> None:
        await stopping.stop(self._tree, _GRACE_SECONDS, is_signaled=self._is_stopping)
        self._tree.child.poll()

    async def _listen(self, signals: AsyncIterator[int], running: trio.CancelScope) -> None:
        """Before the notice, further signals are ignored, because `timeout` sends two."""
        async for _ in signals:
            self._is_interrupted = True
            running.cancel()
            if self._may_kill:
                await stopping.kill(self._tree)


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
