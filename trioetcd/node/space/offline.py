"""Runs the member's own defragmentation on the database of a stopped member."""

from collections.abc import Callable
from pathlib import Path

import trio

from trioetcd.log import Logger
from trioetcd.node.consensus.write_behind import WriteBehind
from trioetcd.node.space.defragment import Defragmenter
from trioetcd.storage.disk.filesystem import OsFileSystem
from trioetcd.storage.machine import StateMachine


async def defragment_stopped(machine: StateMachine, directory: Path, log: Logger) -> None:
    """Raises `ApiError` if a step does not fit on the disk of `directory`, and engine errors, in an exception group."""
    filesystem = OsFileSystem()

    async def run_inline(work: Callable[[], None]) -> None:  # no request is waiting for the event loop
        await trio.lowlevel.checkpoint()
        work()

    async def finish_compaction(_revision: int) -> None:
        while machine.store.compaction.run_slice():
            await trio.lowlevel.checkpoint()

    async def free_bytes() -> int | None:
        await trio.lowlevel.checkpoint()
        return filesystem.free_bytes(directory)

    clock = trio.current_time
    write_behind = WriteBehind(machine=machine, run_blocking=run_inline, clock=clock, observe=lambda _: None)
    defragmenter = Defragmenter(
        machine=machine,
        write_behind=write_behind,
        wait_compacted=finish_compaction,
        engine_lock=trio.Lock(),
        run_blocking=run_inline,
        clock=clock,
        observe=lambda _: None,
        log=log,
        free_bytes=free_bytes,
        free_inodes=lambda: filesystem.free_inodes(directory),
    )
    async with trio.open_nursery() as nursery:
        await nursery.start(write_behind.run)
        await defragmenter.defragment()
        nursery.cancel_scope.cancel()
