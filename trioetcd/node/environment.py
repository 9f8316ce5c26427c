"""The member's dependencies on the outside, passed in as objects: disk, network, clocks, randomness, threads.

With the production ones the member runs on a machine; with those of `trioetcd.testing` the same code runs in one
process, on a clock and a disk that a test controls.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass
from pathlib import Path
from random import Random
from typing import Protocol

import trio

from trioetcd.config import Url
from trioetcd.log import Logger
from trioetcd.node.monitoring.profiling import SampleStacks
from trioetcd.storage.engine.folder import EngineFolder
from trioetcd.storage.filesystem import FileSystem
from trioetcd.storage.mvcc.slices import SLICE_SIZE, SliceSize
from trioetcd.storage.wal.segment import SEGMENT_BYTES

RunBlocking = Callable[[Callable[[], None]], Awaitable[None]]
"""Runs a blocking function outside the event loop. Cancellation waits until the function has returned."""


class Network(Protocol):
    """Opens listeners."""

    async def listen(self, urls: Sequence[Url]) -> Sequence[trio.abc.Listener[trio.abc.Stream]]:
        """Listen at every URL; raises `OSError` when an address is taken."""
        ...


class Dialer(Protocol):
    """Opens connections to other members."""

    async def dial(self, url: str) -> trio.abc.Stream:
        """Connect; raises `OSError`, and waits no longer than its caller."""
        ...


def _notify_nobody(state: str) -> None:
    """Default: the process has no supervisor."""


def _is_never() -> bool:
    """Default: processor time is not rationed."""
    return False


async def _resolve_nothing(host: str) -> frozenset[str]:
    """Resolve no host, so that hosts are compared by their names alone."""
    await trio.lowlevel.checkpoint()
    return frozenset({host})


@dataclass(frozen=True, kw_only=True)
class Environment:
    """The outside of one member."""

    filesystem: FileSystem
    engine_folder: EngineFolder
    network: Network
    dialer: Dialer
    random: Random
    secrets: Random
    """Unpredictable randomness, for tokens and the salts of password hashes."""
    wall_seconds: Callable[[], float]
    """The time of day: for request IDs, the clocks of peers, the end of signed tokens; never for replicated state."""
    stopwatch: Callable[[], float]
    """A fine clock to measure durations with; may be called in any thread."""
    run_blocking: RunBlocking
    read_file: Callable[[Path], bytes]
    """Reads a small file of the operator's, such as a key; raises `OSError`."""
    log: Logger
    notify: Callable[[str], None] = _notify_nobody
    """Sends `READY=1` and `STOPPING=1` to the supervisor of the process, as in sd_notify(3)."""
    resolve: Callable[[str], Awaitable[frozenset[str]]] = _resolve_nothing
    """Resolves a host to its addresses; raises `OSError` where there are none."""
    write_audit: Callable[[bytes], None] | None = None
    """Writes a line of the audit log; raises `OSError`. None: there is no such log."""
    peer_network: Network | None = None
    """Opens listeners for other members; None is `network`."""
    sample_stacks: SampleStacks | None = None
    """Profiles this process; None where that cannot be."""
    command_line: tuple[str, ...] = ()
    contains_defects: bool = False
    """An unexpected exception in serving a connection ends that alone, and not the member, which a test wants."""
    is_processor_scarce: Callable[[], bool] = _is_never
    """True if processor time is rationed, so that polling in place of sleeping costs somebody; asked once a second."""
    open_wal_thread: Callable[[], AbstractContextManager[RunBlocking]] | None = None
    """Reserves a thread for WAL writes. If None, they use `run_blocking`."""
    wal_segment_bytes: int = SEGMENT_BYTES
    """The size of a segment of a new log."""
    slice_size: SliceSize = SLICE_SIZE
    """The part of a large request that is done at a time."""
