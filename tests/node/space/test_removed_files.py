"""Files that the engine has deleted are detected every second and closed off the event loop."""

from collections.abc import Callable
from types import SimpleNamespace

import trio
from trio.testing import MockClock

from trioetcd.node.space.removed_files import RemovedFiles


async def test_deleted_files_are_closed_off_the_event_loop(autojump_clock: MockClock) -> None:
    told: list[str] = []
    left = [None, lambda: told.append("closed"), None]

    async def run_blocking(work: Callable[[], None]) -> None:
        told.append("blocking")
        work()

    machine = SimpleNamespace(engine=SimpleNamespace(release_removed=left.pop))
    writer = SimpleNamespace(paused=trio.Lock)
    removed = RemovedFiles(machine=machine, write_behind=writer, run_blocking=run_blocking)  # type: ignore[arg-type] # only its engine is used
    async with trio.open_nursery() as nursery:
        await nursery.start(removed.run)
        await trio.sleep(1.5)
        assert told == []
        await trio.sleep(1)
        assert told == ["blocking", "closed"]
        await trio.sleep(1)
        assert (told, left) == (["blocking", "closed"], [])
        nursery.cancel_scope.cancel()
