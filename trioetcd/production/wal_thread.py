"""A thread reserved for WAL writes.

Every write waits for this thread, so it must not queue behind password hashing or compaction. It also avoids most of
the cost of `trio.to_thread.run_sync`, which renames a thread twice per call and needs extra scheduler turns.
"""

import socket
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from queue import SimpleQueue

import outcome
import trio

from trioetcd.node.environment import RunBlocking


@contextmanager
def open_wal_thread() -> Iterator[RunBlocking]:
    """Yield a function that runs blocking work in the thread. Only one task may use it."""
    jobs: SimpleQueue[Callable[[], None] | None] = SimpleQueue()
    results: SimpleQueue[outcome.Outcome[None]] = SimpleQueue()
    done, notify = socket.socketpair()

    def serve() -> None:
        for job in iter(jobs.get, None):
            results.put(outcome.capture(job))
            notify.send(b"\0")

    async def run(job: Callable[[], None]) -> None:
        jobs.put(job)
        try:
            await trio.lowlevel.wait_readable(done)
        except trio.Cancelled:
            with trio.CancelScope(shield=True):  # the WAL must not be closed under the thread
                await trio.lowlevel.wait_readable(done)
        done.recv(1)
        results.get().unwrap()

    thread = threading.Thread(target=serve, name="trioetcd-wal", daemon=True)
    with done, notify:
        thread.start()
        try:
            yield run
        finally:
            jobs.put(None)
            thread.join()
